"""Gathers what the what-if engine needs to know about a cluster."""

from __future__ import annotations

from collections.abc import Callable
from statistics import median_low
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.base.errors import LoggosError
from loggos.capacity.impact.inputs import ClusterState, ConnectionUse, Holdings, Miss, Use
from loggos.capacity.planning.entrances import read_entrances
from loggos.capacity.planning.headroom import headrooms
from loggos.capacity.planning.outside_use import taken_from_offers
from loggos.capacity.planning.usage import LATEST_S, RECENT_S, Usage, database_users, read_usage, services_of
from loggos.fleet.history.series import REPLICA_CONNECTIONS, Key

if TYPE_CHECKING:
    from loggos.client.admin_api import AdminClient
    from loggos.client.fleet.api import FleetClient

COVERED_MIN_S: Final = 60  # of an hour; in less, the start of a replica would pass for its use
LATEST_MIN_S: Final = 20  # of samples; their median leaves out a start
OWN_CONNECTIONS: Final = 4  # to a database: two of Patroni, the probe's, and that of its test commit


def read_state(fleet: FleetClient, admin: Callable[[], AdminClient]) -> ClusterState:
    """Read a cluster's state. Raises what `FleetClient.call` raises."""
    return state_of(read_usage(fleet), read_holdings(admin))


def read_holdings(admin: Callable[[], AdminClient]) -> Holdings | None:
    """Return where the data is, or None if the nodes are older, have no admin port, or do not let the user describe them."""
    try:
        return msgspec.convert(admin().call("members/holdings"), Holdings)
    except (LoggosError, OSError):
        return None


def state_of(usage: Usage, holdings: Holdings | None = None) -> ClusterState:
    """Return the state of a cluster, with each service's use in its busiest hour of the last week, or in the latest minutes."""
    inputs = usage.inputs
    use = {}
    for name in services_of(inputs.tables):
        cpu, memory, replicas, in_flight = (_use(usage, name, metric) for metric in ("cpu", "memory", "replicas", "in_flight"))
        if cpu:
            own_mib = max((used / max(replicas[at], 1) / (1 << 20) for at, used in memory.items() if replicas.get(at)), default=0)
            most = round(max(replicas.values(), default=0))
            use[name] = Use(1000 * max(cpu.values()), own_mib, max(in_flight.values(), default=0), most)
    batch_milli = 1000 * _of_all_tasks(usage, "task_cpu") - sum(each.cpu_milli for each in use.values())
    batch_mib = _of_all_tasks(usage, "task_memory") / (1 << 20) - sum(each.memory_mib * each.replicas for each in use.values())
    members = holdings.members if holdings is not None else inputs.members
    misses = {each.service: Miss(each.summary, bool(each.burn)) for each in usage.standings if each.state == "missed"}
    batch = Use(max(batch_milli, 0), max(batch_mib, 0))
    state = ClusterState(inputs.tables, members, holdings, use, batch, headrooms(usage), misses)
    state = msgspec.structs.replace(state, taken=taken_from_offers(usage), connections=_connections(usage))
    scarce = tuple(each for each in usage.resources.resources if each.is_lasting)
    return msgspec.structs.replace(state, is_current=inputs.is_current, missing=tuple(usage.missing), scarce=scarce)


def with_entrances(state: ClusterState) -> ClusterState:
    """Return the state with where its routes' hosts lead. This asks DNS, for a bounded time."""
    return msgspec.structs.replace(state, entrances=read_entrances(state.tables))


def _connections(usage: Usage) -> dict[str, ConnectionUse]:
    """Return the use of each database's connections, if those of a service were measured."""
    found = {}
    for name, users in database_users(usage.inputs.tables).items():
        total = _use(usage, name, "connections")
        others = dict(total)
        per_replica = {}
        for user in users:
            replicas = _use(usage, user, "replicas")
            measured = _use(usage, user, REPLICA_CONNECTIONS)
            # The metric is that of the database to which a replica has the most connections, which may be another.
            own = {at: min(count, total[at] / max(replicas.get(at, 0), 1)) for at, count in measured.items() if at in total}
            for at, count in own.items():
                others[at] -= count * replicas.get(at, 0)
            if own:
                per_replica[user] = max(own.values())
        if per_replica:
            found[name] = ConnectionUse(per_replica, max(median_low(others.values()), OWN_CONNECTIONS))
    return found


def _hours(usage: Usage, key: Key) -> dict[int, float]:
    recent = (point for point in usage.hourly.get(key, ()) if point.time_s >= usage.inputs.now_s - RECENT_S)
    return {point.time_s: point.mean for point in recent if point.covered_s >= COVERED_MIN_S}


def _use(usage: Usage, name: str, metric: str) -> dict[int, float]:
    """Return a service's hourly means, and its latest use. The mean of the present hour hides a service that began late in it."""
    now_s = usage.inputs.now_s
    ready = {point.time_s for point in usage.recent.get(Key("service", name, "replicas"), ()) if point.mean}
    points = usage.recent.get(Key("service", name, metric), ())
    latest = [point.mean for point in points if point.time_s in ready and point.time_s >= now_s - LATEST_S]
    hours = _hours(usage, Key("service", name, metric))
    return hours | {now_s: median_low(latest)} if len(latest) * usage.sample_s >= LATEST_MIN_S else hours


def _of_all_tasks(usage: Usage, metric: str) -> float:
    by_node = [_hours(usage, key) for key in usage.hourly if (key.scope, key.metric) == ("node", metric)]
    return max((sum(each.get(time_s, 0) for each in by_node) for one in by_node for time_s in one), default=0)
