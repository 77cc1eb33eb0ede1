"""Measures a replica by shifting the visitors' requests to it in steps, as Kraken does (Veeraraghavan et al., OSDI 2016).

Each look at the visitors renews the proxies' leases. proxy/shift.py has what they do by themselves.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import count
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.capacity.measure.gauges import MeasurementError, Visits
from loggos.capacity.measure.limits import own_limit, shared_by_cpu
from loggos.capacity.measure.procedure import LOOK_S, REQUESTS_MIN, Procedure, limit_with
from loggos.capacity.measure.queue_model import BANDS, Step
from loggos.capacity.measure.search import SETTLE_S, STEP_S, Search, part_of_cap
from loggos.fleet.managed.names import PROXY
from loggos.fleet.state.headroom import rate
from loggos.protocols.routes import STICKY_POLICIES
from loggos.protocols.service_watch import Shift

if TYPE_CHECKING:
    from loggos.fleet.specs.goal import Goal
    from loggos.fleet.state.measurements import Measurement
    from loggos.fleet.state.table_rows import Task
    from loggos.fleet.state.tables import FleetTables

RATE_MIN: Final = 5.0  # requests a second to the service; fewer are too little evidence
FIRST_REQUESTS_MIN: Final = 5
LEASE_MS: Final = 3_000
PROXY_MISSES_SHARE: Final = 0.004  # of the requests, beyond the usual, from which a proxy stops shifting
MISSES_SHARE: Final = 0.006  # the same for all proxies; the requests that are still in flight may add to it
SUFFERING_SHARE: Final = 0.02  # of bad requests before the measurement
DELAYED_SHARE: Final = 0.5  # the same for waiting ones; the replicas are then full, and none has room for a shift


class NotLiveError(Exception):
    """The visitors' requests cannot be used. The argument says why, in words that can follow "because"."""


def serving_replicas(tables: FleetTables, service: str) -> list[Task]:
    """Return the replicas that proxies prefer."""
    return [task for task in tables.open_tasks_of(service) if task.is_published and tables.is_visible(task)]


def why_not_live(tables: FleetTables, service: str) -> str:
    """Return why a service's requests cannot be shifted, however many there are, or ""."""
    policies = [tables.spec_of(row).policy for row in map(tables.workloads.get, (service, PROXY)) if row]
    if (policy := next(filter(None, policies), "")) in STICKY_POLICIES:
        return f"its policy {policy} keeps each visitor on one replica"
    if (row := tables.workloads.get(service)) and tables.spec_of(row).is_sticky:
        return "its sticky sessions keep each visitor on one replica"
    return "it has fewer than 2 ready replicas" if len(serving_replicas(tables, service)) < 2 else ""


def why_unfit(usual: Visits, goal: Goal) -> str:
    """Return why the visitors' usual requests cannot show a replica's capacity, or ""."""
    if usual.per_s < RATE_MIN:
        return f"it gets {rate(usual.per_s)}, and {RATE_MIN:g} are needed"
    if usual.bad > 2 and usual.bad_share > max(SUFFERING_SHARE, 1 - goal.availability):
        return f"{100 * usual.bad_share:.0f} % of its requests already miss the objective"
    if usual.delayed > DELAYED_SHARE * usual.requests:
        return f"{min(100 * usual.delayed / usual.requests, 100):.0f} % of its requests already wait in the proxy's queue"
    return ""


class LiveMeasurement:
    """Raises NotLiveError before it has changed anything."""

    def __init__(self, procedure: Procedure) -> None:
        self._procedure = procedure
        self._gauges = procedure.gauges
        self._machine = machine = procedure.context.machine
        self._serials = count()
        self._served = 0  # the requests that have ended at the replica
        usual = procedure.usual
        if why := why_not_live(machine, procedure.row.service) or why_unfit(usual, procedure.goal):
            raise NotLiveError(why)
        replicas = serving_replicas(machine, procedure.row.service)
        self._fair_share = 1 / len(replicas)
        by_zone = Counter[str]()
        for node, requests in self._gauges.by_node.items():
            by_zone[self._zone(node)] += requests
        # Proxies prefer their own zone, so this replica is warm, and the fewest requests cross a zone.
        self._task = max(replicas, key=lambda task: by_zone[self._zone(task.node)])
        self._began = self._gauges.visits
        self._total_per_s = usual.per_s

    def _zone(self, node: int) -> str:
        row = self._machine.nodes.get(node)
        return dict(row.offer.labels).get("zone", "") if row else ""

    async def run(self) -> Measurement:
        """Return the result. Raises NotLiveError or MeasurementError."""
        procedure, gauges, task = self._procedure, self._gauges, self._task
        first = await self._step(0.0, STEP_S, BANDS[-1])
        if not all(map(all, gauges.has_shift.values())):
            raise NotLiveError("a proxy is older, and cannot shift them (`loggos fleet restart proxy` replaces it)")
        if first is None or len(first.latencies_s) < FIRST_REQUESTS_MIN:
            raise NotLiveError("hardly any request reaches its replicas")
        procedure.lines.append(
            f"Shifting the visitors' {rate(self._total_per_s)} to task {task.id} on node {task.node} in steps:"
        )
        procedure.tell_step(first)
        search = Search(procedure.goal, first, self._total_per_s, is_gentle=True)
        cpu, before, served = await gauges.cpu(), gauges.visits, self._served
        while not search.is_done and self._total_per_s >= RATE_MIN / 2:
            search.ceiling = self._total_per_s
            wanted, span_s, cap = search.next_trial()
            if procedure.left_s < 1.5 * span_s + 2 * LOOK_S:
                break
            if step := await self._step(min(max(wanted / self._total_per_s, self._fair_share), 1.0), span_s, cap):
                search.add(step)
                procedure.tell_step(step)
            if self._is_over_budget():
                await self._back_off()
        visits = (await self._look(0.0, 0)).since(before)
        use = await gauges.cpu_since(cpu)
        whole = gauges.visits.since(self._began)
        procedure.lines.append(
            f"The shift has ended. {whole.bad:,} of the visitors' {whole.requests:,} requests were bad, in and between the steps."
        )
        if self._is_over_budget() and sum(len(step.latencies_s) for step in search.steps) < REQUESTS_MIN:
            raise MeasurementError("the visitors' requests missed the objective from the start: measure again when they do not")
        if search.is_done:
            procedure.notes.append("All of the traffic is too little to reach the limit. With --path, requests are generated.")
        served_per_s = max(self._served - served, 1) / visits.at_s
        cores = use.cores.get(task.id, 0.0) / served_per_s
        saturated_per_s = search.capacity.saturated_per_s
        own = own_limit(cores * saturated_per_s, procedure.spec.resources.cpu_limit_milli / 1000, use.busy.get(task.node, 0.0))
        shared = min(shared_by_cpu(self._machine, task.workload, None, use, visits.per_s), default=None)
        limit = limit_with(shared, saturated_per_s, own if task.id in use.cores else "")
        procedure.note_machine(task.node, limit, use)
        return replace(procedure.result(search, cores, limit, shared), is_live=True)

    async def _step(self, share: float, span_s: float, cap: int) -> Step | None:
        """Shift for a while, or until the visitors suffer. Return the step, or None if the replica had no request."""
        procedure, gauges = self._procedure, self._gauges
        before = visits = await self._look(share, cap)
        gauges.shifted[:] = [each for each in gauges.shifted if each.sent_s + each.latency_s > before.at_s]
        lag_s = min(procedure.latency_s, span_s / 2)  # requests that are younger may not have been reported
        while visits.at_s < before.at_s + span_s + lag_s:
            await asyncio.sleep(min(LOOK_S, before.at_s + span_s + lag_s - visits.at_s))
            visits = await self._look(share, cap)
            if share and self._is_over_budget():
                lag_s = 0.0
                break
        self._total_per_s = (self._total_per_s + visits.since(before).per_s) / 2
        step = Step(share * self._total_per_s, gauges.shifted, before.at_s + SETTLE_S, visits.at_s - lag_s, cap)
        if not step.served_per_s or not step.latencies_s:
            return None
        if not share or step.offered_per_s < 0.8 * step.rate:  # a proxy has backed off by itself
            step.rate = step.offered_per_s
        return step

    def _is_over_budget(self) -> bool:
        return self._gauges.visits.since(self._began).exceeds(self._procedure.usual, MISSES_SHARE)

    async def _back_off(self) -> None:
        """Shift nothing until enough good requests have made up for the bad ones."""
        procedure = self._procedure
        procedure.lines.append("Requests have missed the objective. Backing off until good ones have made up for them.")
        await self._look(0.0, 0)
        while self._is_over_budget() and procedure.left_s > STEP_S:
            await asyncio.sleep(LOOK_S)
            await self._look(0.0, 0)

    async def _look(self, share: float, cap: int) -> Visits:
        """Renew the shift. Each proxy gets its part of the cap."""
        procedure, gauges = self._procedure, self._gauges
        serving = serving_replicas(self._machine, self._task.workload)
        if len(serving) < 2 or all((task.id, task.restarts) != (self._task.id, self._task.restarts) for task in serving):
            raise MeasurementError("a replica has stopped being ready: measure again when all are")
        misses_share = PROXY_MISSES_SHARE + procedure.usual.bad_share
        shift = Shift(procedure.row.id, next(self._serials), self._task.id, LEASE_MS, share, 0, procedure.latency_s, misses_share)
        total = sum(gauges.by_node.values())
        shares = {node: own / total / (len(gauges.has_shift.get(node, ())) or 1) for node, own in gauges.by_node.items()}
        parts = {node: part_of_cap(cap, part) for node, part in shares.items()}
        known = len(gauges.shifted)
        visits = await gauges.look({node: replace(shift, in_flight_max=part) for node, part in parts.items()})
        self._served += len(gauges.shifted) - known
        return visits
