"""The route that returns one service's headroom. It needs the right to view only that service."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.capacity.measure.endpoints import SERVICE_HEADROOM, OfService
from loggos.capacity.measure.estimate import behaviour_of, headroom_of
from loggos.capacity.measure.estimate_steps import METRICS, Step, steps_of
from loggos.capacity.measure.limits import used_services
from loggos.fleet.agent.calls import Routes
from loggos.fleet.api.workload_rows import find_rows
from loggos.fleet.history.api import HistoryApi
from loggos.fleet.history.endpoints import History, Query
from loggos.fleet.state.headroom import Headroom
from loggos.fleet.state.table_rows import Revision
from loggos.node.api import ApiError, Call, route_table, serve

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

RECENT_SAMPLES: Final = 1_000  # a little less than the finest resolution keeps
WEEK_S: Final = 7 * 86_400 - 3_600  # within what is kept in steps of 5 minutes
WEEK_STEP_S: Final = 900


class HeadroomApi:
    """Serves `routes`."""

    def __init__(self, context: Agent, history: HistoryApi) -> None:
        self._context = context
        self._history = history
        self.routes: Routes = route_table(serve(SERVICE_HEADROOM, self._headroom))

    async def _headroom(self, call: Call, arguments: OfService) -> Headroom:
        context = self._context
        rows = find_rows(context.machine, call, arguments.name)
        if not rows.spec.routes:
            raise ApiError(f"{rows.name} has no route, so the proxy counts no requests for it: name a service with a route")
        replicas = sum(task.is_published for task in rows.live_tasks) if rows.spec.is_on_every_node else rows.workload.replicas
        query = Query("service", (rows.name,), METRICS, since_s=RECENT_SAMPLES * context.section.sample_s)
        recent = await self._history.query(call, query)
        week = await self._history.query(call, replace(query, since_s=WEEK_S, step_s=WEEK_STEP_S))
        steps = [one for one in _steps(week) if one.time_s + one.seconds <= recent.start_s] + _steps(recent)
        measurement = context.machine.measurements.get(rows.name)
        measured = rows.revisions.get(measurement.revision) if measurement else None
        revision = _first_alike(list(rows.revisions.values()), rows.revisions[rows.workload.revision])
        found = await context.env.loop.run_in_executor(
            None, headroom_of, revision, replicas, steps, measurement, measured.spec if measured else None
        )
        lacking = "".join(f" The requests through node {node} are not counted: {why}." for node, why in recent.missing.items())
        for used in used_services(context.machine, rows.name):  # requests that wait for it look like a queue
            if found.is_saturated and not any(task.is_published for task in context.machine.open_tasks_of(used)):
                why = f"It uses {used}, which has no ready replica, so its requests say nothing about its capacity."
                return Headroom(service=rows.name, basis="unknown", replicas=replicas, load_per_s=found.load_per_s, evidence=why)
        return replace(found, evidence=found.evidence + lacking)


def _steps(history: History) -> list[Step]:
    return steps_of({one.metric: one.points for one in history.series}, history.step_s)


def _first_alike(revisions: list[Revision], current: Revision) -> Revision:
    """Return `current` with the time since which replicas have behaved like its own, so that a new count loses no history."""
    for earlier in sorted((one for one in revisions if one.number < current.number), key=lambda one: -one.number):
        if behaviour_of(earlier.spec) != behaviour_of(current.spec):
            break
        current = replace(current, wall_ms=earlier.wall_ms)
    return current
