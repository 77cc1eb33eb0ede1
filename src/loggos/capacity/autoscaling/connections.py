"""Keeps the autoscaler from adding replicas of a service whose connections a database would refuse.

Each replica is assumed to open as many connections as the present ones do. A *rollout*, which deploys another version, starts
extra replicas before it stops old ones. Their connections count too, or the next deployment would fail. A service that already
has too many replicas is not scaled down.

A `DatabaseView` has a database's present connections, in total (`activity`) and by the service that holds them (`connections`).
The autoscaler's `rule` gives a service `demand / target` replicas, between a minimum and a maximum.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import ceil
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from loggos.capacity.autoscaling.decisions import Demand, Unknown
from loggos.fleet.agent.databases import database_views
from loggos.fleet.placement.release import extra_replicas

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.managed.views import DatabaseView
    from loggos.fleet.specs.workloads import Autoscale
    from loggos.fleet.state.commands import Scale
    from loggos.fleet.state.table_rows import Workload
    from loggos.fleet.state.tables import FleetTables


class Ceiling(NamedTuple):
    """The most replicas of a service for which a database has connections, and why."""

    replicas: int
    database: str
    reason: str


def ceilings(
    fleet: FleetTables, workload: Workload, views: Iterable[DatabaseView], planned: Mapping[str, int]
) -> Iterator[Ceiling]:
    """Yield a ceiling for each database to which a service has connections, if that database has reported its limit.

    `planned` has the numbers of replicas that the autoscaler is about to give to services, by name.
    """
    for view in views:
        per_replica = next((user.per_replica for user in view.connections if user.service == workload.name), 0)
        activity = view.activity
        if not per_replica or activity is None or activity.connections is None or activity.connections_max is None:
            continue
        of_other_clients = max(activity.connections - sum(user.count for user in view.connections), 0)
        needed = of_other_clients + _needed_by_services(fleet, view, planned)
        more = max((activity.connections_max - needed) // per_replica, 0)
        reason = (
            f"a further replica would exhaust the connections of {view.name}: each opens {per_replica}, and with a rollout's "
            f"extra replicas, {needed + more * per_replica} of {activity.connections_max} are needed already"
        )
        yield Ceiling(workload.replicas + more, view.name, reason)


def _needed_by_services(fleet: FleetTables, view: DatabaseView, planned: Mapping[str, int]) -> int:
    """Return the connections that all running services would open to a database during a rollout of each."""
    needed = 0
    for user in view.connections:
        service = fleet.workloads.get(user.service)
        if service and not service.is_stopped:
            # More replicas than are wanted may still be connected, such as those that are stopping.
            connected_replicas = ceil(user.count / max(user.per_replica, 1))
            replicas = max(planned.get(service.name, 0), service.replicas, connected_replicas)
            needed += user.per_replica * (replicas + extra_replicas(fleet.spec_of(service), replicas))
    return needed


class ConnectionBudget:
    """Remembers the connections of the databases that autoscaled services use."""

    def __init__(self, context: Agent) -> None:
        self._context = context
        self._views: dict[str, DatabaseView] = {}

    async def refresh(self, workloads: Iterable[Workload]) -> None:
        """Read the connections of these services' databases. A database that is too busy to report keeps its last values."""
        used = {name for workload in workloads for name in self._context.machine.spec_of(workload).uses}
        fresh = await database_views(self._context, sorted(used))
        self._views = {name: view for name, view in self._views.items() if name in used}
        self._views |= {name: view for name, view in fresh.items() if view.connections}

    def narrowed(self, workload: Workload, rule: Autoscale, commands: Sequence[Scale]) -> Autoscale:
        """Return a service's rule with the `max` that its databases allow, once `commands` have scaled other services."""
        ceiling = self._lowest(workload, {command.name: command.replicas for command in commands})
        if ceiling is None or ceiling.replicas >= rule.replicas_max:
            return rule
        return replace(rule, replicas_max=max(ceiling.replicas, rule.replicas_min))

    def limit(self, workload: Workload, rule: Autoscale, demand: Demand) -> Unknown | None:
        """Return a reason and advice if a lack of connections denies a service the replicas that it needs, or else None."""
        ceiling = self._lowest(workload, {})
        # Rounding first keeps a floating-point error from adding a replica.
        needed = min(ceil(round(demand.total / rule.target, 6)), rule.replicas_max)
        if ceiling is None or needed <= ceiling.replicas:
            return None
        return Unknown(ceiling.reason, f"Shrink the service's pool, or raise `settings.max_connections` of {ceiling.database}.")

    def _lowest(self, workload: Workload, planned: Mapping[str, int]) -> Ceiling | None:
        return min(ceilings(self._context.machine, workload, self._views.values(), planned), default=None)
