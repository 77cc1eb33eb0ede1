"""Keeps the autoscaler from adding replicas whose connections a database would refuse.

The extra replicas of a rollout count too, or the next release would fail. A count that is too high already is not lowered.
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
    """Yield a ceiling for each database that a service has connections to. `planned` are counts that are about to be set."""
    for view in views:
        own = next((each.per_replica for each in view.connections if each.service == workload.name), 0)
        activity = view.activity
        if not own or activity is None or activity.connections is None or activity.connections_max is None:
            continue
        needed = max(activity.connections - sum(each.count for each in view.connections), 0)
        for each in view.connections:
            if (user := fleet.workloads.get(each.service)) and not user.is_stopped:
                replicas = max(planned.get(user.name, 0), user.replicas, ceil(each.count / max(each.per_replica, 1)))
                needed += each.per_replica * (replicas + extra_replicas(fleet.spec_of(user), replicas))
        more = max((activity.connections_max - needed) // own, 0)
        reason = (
            f"a further replica would exhaust the connections of {view.name}: each opens {own}, and with a rollout's extra "
            f"replicas, {needed + more * own} of {activity.connections_max} are needed already"
        )
        yield Ceiling(workload.replicas + more, view.name, reason)


class ConnectionBudget:
    """Remembers the connections of the databases that autoscaled services use."""

    def __init__(self, context: Agent) -> None:
        self._context = context
        self._views: dict[str, DatabaseView] = {}

    async def refresh(self, workloads: Iterable[Workload]) -> None:
        """Read the databases of these services. The last figures stay in force for one that is too busy to report."""
        used = {name for each in workloads for name in self._context.machine.spec_of(each).uses}
        fresh = await database_views(self._context, sorted(used))
        self._views = {name: view for name, view in self._views.items() if name in used}
        self._views |= {name: view for name, view in fresh.items() if view.connections}

    def narrowed(self, workload: Workload, rule: Autoscale, commands: Sequence[Scale]) -> Autoscale:
        """Return a service's rule with the `max` that its databases allow, once `commands` have scaled other services."""
        ceiling = self._lowest(workload, {each.name: each.replicas for each in commands})
        if ceiling is None or ceiling.replicas >= rule.replicas_max:
            return rule
        return replace(rule, replicas_max=max(ceiling.replicas, rule.replicas_min))

    def limit(self, workload: Workload, rule: Autoscale, demand: Demand) -> Unknown | None:
        """Return why a service does not get the replicas that it needs, if that is for lack of connections."""
        ceiling = self._lowest(workload, {})
        needed = min(ceil(round(demand.total / rule.target, 6)), rule.replicas_max)
        if ceiling is None or needed <= ceiling.replicas:
            return None
        return Unknown(ceiling.reason, f"Shrink the service's pool, or raise `settings.max_connections` of {ceiling.database}.")

    def _lowest(self, workload: Workload, planned: Mapping[str, int]) -> Ceiling | None:
        return min(ceilings(self._context.machine, workload, self._views.values(), planned), default=None)
