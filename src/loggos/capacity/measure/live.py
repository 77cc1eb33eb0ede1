"""Measures a replica's capacity by shifting real traffic to it in steps, as Kraken does (Veeraraghavan et al., OSDI 2016).

The capacity is the highest rate at which the replica meets the service's *objective* for latency and availability. *Visitors* are
the real users, whose requests Loggos's reverse proxies distribute among the replicas. A request is *bad* if it fails or is too
slow for the objective. *Usual* values are those from just before the measurement.

In each *step*, the proxies send a *share* of all requests to the replica, with a *cap* on how many may be in flight there. A
search (search.py) chooses the steps. If too many requests are bad, shifting pauses until good ones have made up for them.

The instruction to the proxies, a *shift*, is a lease. Each *look*, which reads the proxies' counts, renews it. So the proxies
stop shifting if the measurement dies. Each proxy also stops by itself if it sees too many bad requests.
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

RATE_MIN: Final = 5.0  # A service with fewer requests a second gives too little evidence.
FIRST_REQUESTS_MIN: Final = 5  # The replica must get this many requests in the first step, which shifts nothing.
LEASE_MS: Final = 3_000  # A proxy keeps shifting for this long after the last look.
PROXY_MISSES_SHARE: Final = 0.004  # A proxy stops shifting when its share of bad requests is this much above the usual.
# Shifting pauses when the share of bad requests at all proxies together is this much above the usual. The requests that are still
# in flight then may raise the share further.
MISSES_SHARE: Final = 0.006
SUFFERING_SHARE: Final = 0.02  # A measurement does not start if over this share of the requests is already bad.
# A measurement does not start if over this share of the requests already waits in the proxies' queues. All replicas are then
# full, and none can take more.
DELAYED_SHARE: Final = 0.5
CHANCE_BAD_MAX: Final = 2  # Up to this many bad requests are put down to chance, whatever their share.
BACKED_OFF_SHARE: Final = 0.8  # If the replica got less than this share of a step's rate, a proxy has stopped shifting.


class NotLiveError(Exception):
    """The visitors' requests cannot be used. The argument says why, in words that can follow "because"."""


def serving_replicas(tables: FleetTables, service: str) -> list[Task]:
    """Return the replicas to which the proxies send requests: those that are ready, on a node whose reports are up to date."""
    return [task for task in tables.open_tasks_of(service) if task.is_published and tables.is_visible(task)]


def why_not_live(tables: FleetTables, service: str) -> str:
    """Return why the service's configuration or replicas rule out shifting its requests, or "" if they do not."""
    policies = [tables.spec_of(row).policy for row in map(tables.workloads.get, (service, PROXY)) if row]
    policy = next(filter(None, policies), "")  # the service's own, or else the proxy's
    if policy in STICKY_POLICIES:
        return f"its policy {policy} keeps each visitor on one replica"
    workload = tables.workloads.get(service)
    if workload and tables.spec_of(workload).is_sticky:
        return "its sticky sessions keep each visitor on one replica"
    return "it has fewer than 2 ready replicas" if len(serving_replicas(tables, service)) < 2 else ""


def why_unfit(usual: Visits, goal: Goal) -> str:
    """Return why the visitors' usual requests cannot show a replica's capacity, or ""."""
    if usual.per_s < RATE_MIN:
        return f"it gets {rate(usual.per_s)}, and {RATE_MIN:g} are needed"
    if usual.bad > CHANCE_BAD_MAX and usual.bad_share > max(SUFFERING_SHARE, 1 - goal.availability):
        return f"{100 * usual.bad_share:.0f} % of its requests already miss the objective"
    if usual.delayed > DELAYED_SHARE * usual.requests:
        return f"{min(100 * usual.delayed / usual.requests, 100):.0f} % of its requests already wait in the proxy's queue"
    return ""


class LiveMeasurement:
    """One measurement with the visitors' requests. It raises NotLiveError only before it has shifted any."""

    def __init__(self, procedure: Procedure) -> None:
        self._procedure = procedure
        self._gauges = procedure.gauges
        self._machine = machine = procedure.context.machine
        self._serials = count()  # numbers the shifts, so that a proxy recognises each renewal of the lease
        self._served = 0  # the requests that have ended at the replica
        usual = procedure.usual
        if why := why_not_live(machine, procedure.row.service) or why_unfit(usual, procedure.goal):
            raise NotLiveError(why)
        replicas = serving_replicas(machine, procedure.row.service)
        self._fair_share = 1 / len(replicas)  # the share of the requests that the replica gets without a shift
        by_zone = Counter[str]()
        for node, requests in self._gauges.by_node.items():
            by_zone[self._zone(node)] += requests
        # Measure a replica in the zone with the most requests. Proxies prefer replicas in their own zone, so this replica is
        # warm, and the fewest requests are shifted across zones.
        self._task = max(replicas, key=lambda task: by_zone[self._zone(task.node)])
        self._began = self._gauges.visits
        self._total_per_s = usual.per_s  # the rate of all visitors' requests, which each step updates

    def _zone(self, node: int) -> str:
        row = self._machine.nodes.get(node)
        return dict(row.offer.labels).get("zone", "") if row else ""

    async def run(self) -> Measurement:
        """Return the result. Raises NotLiveError or MeasurementError."""
        procedure = self._procedure
        gauges = self._gauges
        task = self._task
        # Only observe, with the highest cap that the model supports.
        first = await self._step(share=0.0, span_s=STEP_S, cap=BANDS[-1])
        if not all(all(of_node) for of_node in gauges.has_shift.values()):
            raise NotLiveError("a proxy is older, and cannot shift them (`loggos fleet restart proxy` replaces it)")
        if first is None or len(first.latencies_s) < FIRST_REQUESTS_MIN:
            raise NotLiveError("hardly any request reaches its replicas")
        procedure.lines.append(
            f"Shifting the visitors' {rate(self._total_per_s)} to task {task.id} on node {task.node} in steps:"
        )
        procedure.tell_step(first)
        search = Search(procedure.goal, first, self._total_per_s, is_gentle=True)
        cpu = await gauges.cpu()
        before = gauges.visits
        served = self._served
        await self._search(search)
        visits = (await self._look(share=0.0, cap=0)).since(before)
        use = await gauges.cpu_since(cpu)
        whole = gauges.visits.since(self._began)
        procedure.lines.append(
            f"The shift has ended. {whole.bad:,} of the visitors' {whole.requests:,} requests were bad, in and between the steps."
        )
        if self._is_over_budget() and sum(len(step.latencies_s) for step in search.steps) < REQUESTS_MIN:
            raise MeasurementError("the visitors' requests missed the objective from the start: measure again when they do not")
        # A search is done only if the replica has kept up with the highest possible rate.
        if search.is_done:
            procedure.notes.append("All of the traffic is too little to reach the limit. With --path, requests are generated.")
        served_per_s = max(self._served - served, 1) / visits.at_s
        cores_per_request = use.cores.get(task.id, 0.0) / served_per_s
        saturated_per_s = search.capacity.saturated_per_s
        replica_limit = own_limit(
            cores_per_request * saturated_per_s, procedure.spec.resources.cpu_limit_milli / 1000, use.busy.get(task.node, 0.0)
        )
        shared = min(shared_by_cpu(self._machine, task.workload, None, use, visits.per_s), default=None)
        limit = limit_with(shared, saturated_per_s, replica_limit if task.id in use.cores else "")
        procedure.note_machine(task.node, limit, use)
        return replace(procedure.result(search, cores_per_request, limit, shared), is_live=True)

    async def _search(self, search: Search) -> None:
        """Run the steps that the search asks for, until it is done, the time is up, or the visitors have become too few."""
        procedure = self._procedure
        while not search.is_done and self._total_per_s >= RATE_MIN / 2:
            search.ceiling = self._total_per_s
            wanted_per_s, span_s, cap = search.next_trial()
            longest_s = 1.5 * span_s  # A step waits up to half of its time again for its last requests.
            # Keep time for the final readings too.
            if procedure.left_s < longest_s + 2 * LOOK_S:
                break
            share = max(wanted_per_s / self._total_per_s, self._fair_share)
            if step := await self._step(min(share, 1.0), span_s, cap):
                search.add(step)
                procedure.tell_step(step)
            if self._is_over_budget():
                await self._back_off()

    async def _step(self, share: float, span_s: float, cap: int) -> Step | None:
        """Shift for a while, or until the visitors suffer. Return the step, or None if the replica had no request."""
        procedure = self._procedure
        gauges = self._gauges
        before = visits = await self._look(share, cap)
        # Drop the requests that ended before this step.
        gauges.shifted[:] = [request for request in gauges.shifted if request.sent_s + request.latency_s > before.at_s]
        lag_s = min(procedure.latency_s, span_s / 2)  # A request is reported at its end, so wait this long for the last ones.
        while visits.at_s < before.at_s + span_s + lag_s:
            await asyncio.sleep(min(LOOK_S, before.at_s + span_s + lag_s - visits.at_s))
            visits = await self._look(share, cap)
            if share and self._is_over_budget():
                lag_s = 0.0
                break
        # Smooth the visitors' rate by averaging it with the rate in this step.
        self._total_per_s = (self._total_per_s + visits.since(before).per_s) / 2
        step = Step(share * self._total_per_s, gauges.shifted, before.at_s + SETTLE_S, visits.at_s - lag_s, cap)
        if not step.served_per_s or not step.latencies_s:
            return None
        # If nothing was shifted, or less than was asked for, record the rate that the replica really got.
        if not share or step.offered_per_s < BACKED_OFF_SHARE * step.rate:
            step.rate = step.offered_per_s
        return step

    def _is_over_budget(self) -> bool:
        """Return whether more requests have missed the objective since the start than a measurement may cost."""
        return self._gauges.visits.since(self._began).exceeds(self._procedure.usual, MISSES_SHARE)

    async def _back_off(self) -> None:
        """Shift nothing until enough good requests have made up for the bad ones."""
        procedure = self._procedure
        procedure.lines.append("Requests have missed the objective. Backing off until good ones have made up for them.")
        await self._look(share=0.0, cap=0)
        while self._is_over_budget() and procedure.left_s > STEP_S:
            await asyncio.sleep(LOOK_S)
            await self._look(share=0.0, cap=0)

    async def _look(self, share: float, cap: int) -> Visits:
        """Renew the shift, and return the visitors' counts. Each proxy gets a part of the cap, by its share of the requests."""
        procedure = self._procedure
        gauges = self._gauges
        serving = serving_replicas(self._machine, self._task.workload)
        still_serves = any(task.id == self._task.id and task.restarts == self._task.restarts for task in serving)
        if len(serving) < 2 or not still_serves:
            raise MeasurementError("a replica has stopped being ready: measure again when all are")
        misses_share = PROXY_MISSES_SHARE + procedure.usual.bad_share
        shift = Shift(procedure.row.id, next(self._serials), self._task.id, LEASE_MS, share, 0, procedure.latency_s, misses_share)
        total = sum(gauges.by_node.values())
        parts = {}
        for node, requests in gauges.by_node.items():
            proxies = len(gauges.has_shift.get(node, ())) or 1
            parts[node] = part_of_cap(cap, requests / total / proxies)
        known = len(gauges.shifted)
        visits = await gauges.look({node: replace(shift, in_flight_max=part) for node, part in parts.items()})
        self._served += len(gauges.shifted) - known
        return visits
