"""Compares the connections that the replicas of a scenario would open with what their databases allow.

Each replica is taken to open as many as it does today, as a pool or a fixed number of workers does, whatever the load.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from loggos.capacity.impact.inputs import ClusterState
from loggos.capacity.impact.results import Impact, Limit
from loggos.capacity.impact.services import Replicas
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.placement.release import extra_replicas

UNIT: Final = "connections"
ADVICE: Final = "Shrink the pools, run fewer replicas, or raise the database's `settings.max_connections`."


def connection_limits(state: ClusterState, services: Mapping[str, Replicas], name: str) -> Iterator[Limit]:
    """Yield the limit of a database's connections, if they were measured."""
    if (use := state.connections.get(name)) is not None:
        used = use.others + sum(each * len(services[user].running) for user, each in _users(state, services, name).items())
        capacity = managed_of(services[name].spec).connections_max(services[name].spec)
        yield Limit(f"connections of {name}", used, capacity, UNIT, grows=False, workload=name)


def rollout_limits(state: ClusterState, services: Mapping[str, Replicas], *, is_loss: bool) -> Iterator[Limit]:
    """Yield the limits that only the extra replicas of a rollout would exceed.

    The scenario's own rollout belongs to no workload, so it fails the scenario. A later one of all users is only shown.
    """
    for name in (name for name in state.connections if name in services and not is_loss):
        (steady,) = connection_limits(state, services, name)
        users = _users(state, services, name)
        extra = {user: each * extra_replicas(services[user].spec, len(services[user].running)) for user, each in users.items()}
        own = steady.used + sum(count for user, count in extra.items() if user in state.rolled)
        later = steady.used + sum(extra.values())
        if steady.used <= steady.capacity < own:
            yield Limit(f"{steady.name} during the rollout", own, steady.capacity, UNIT, grows=False)
        elif steady.used <= steady.capacity < later:
            yield Limit(f"{steady.name} during a later rollout", later, steady.capacity, UNIT, grows=False, workload=name)


def _users(state: ClusterState, services: Mapping[str, Replicas], name: str) -> dict[str, float]:
    """Return the connections of one replica, for each service that was measured and would still use the database."""
    measured = state.connections[name].per_replica
    return {user: each for user, each in measured.items() if user in services and name in services[user].spec.uses}


def connection_warnings(impact: Impact) -> list[str]:
    """Return the sentences about each database whose connections would run out."""
    exceeded = (each for each in impact.limits if each.unit == UNIT and each.share > 1)
    return [f"The {each.name} would run out: {each.used:,.0f} are needed, of {each.capacity:,.0f}. {ADVICE}" for each in exceeded]
