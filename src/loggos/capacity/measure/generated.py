"""Measures the capacity of a service by sending generated requests to a *spare*: an extra replica that gets no real traffic.

The capacity is the highest rate at which one replica meets the service's *objective* for latency and availability. The node's
agent, which manages its tasks, runs the measurement for `loggos plan measure` and generates the load itself.

1. The spare is started and warmed up.
2. A search (search.py) sends it requests at several rates, in *steps*, until it knows the highest rate within the objective.
3. The spare is saturated, to see what it and its *backends* (the services that it `uses`, such as a database) run out of.
4. If the spare mostly waits instead of using CPU, and has a backend, a second spare (the *twin*) is saturated beside it.

A twin that adds no throughput shows that both spares wait for the same thing.

The real users, called *visitors*, are watched throughout, since their replicas may share a backend with the spare. They *suffer*
if more of their requests than usual fail or are too slow. The load then *backs off*: the step ends, and lower rates follow.
"""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, closing
from math import ceil, inf
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from loggos.capacity.measure.gauges import MeasurementError
from loggos.capacity.measure.limits import (
    CpuUse,
    Shared,
    has_filled_machine,
    own_limit,
    shared_by_cpu,
    unlike_cost_s,
    used_services,
)
from loggos.capacity.measure.procedure import LOOK_S, Procedure, duration, limit_with
from loggos.capacity.measure.queue_model import Step
from loggos.capacity.measure.search import SETTLE_S, Search, Trial
from loggos.capacity.measure.spare import Sent, Spare, first_response, generate, spare_spec
from loggos.fleet.agent.calls import commit
from loggos.fleet.agent.probes import Check
from loggos.fleet.state.commands import AddSpare
from loggos.fleet.state.headroom import rate
from loggos.fleet.state.table_rows import Task

if TYPE_CHECKING:
    from loggos.capacity.measure.host import Getter, Host
    from loggos.fleet.state.measurements import Measurement

RATE_MAX: Final = 1_000.0  # the most requests a second that are generated; this leaves the agent over half of its time
LATENESS_S_MAX: Final = 0.02  # If the median request is sent later than this, the generator cannot keep up.
WARM_UP_S: Final = 4.0
WARM_UP_IN_FLIGHT: Final = 4  # concurrent requests of the warm-up, so that several workers and connections get warm
WARM_UP_PER_S: Final = RATE_MAX / 10  # the highest rate of the warm-up
LIGHT_IN_FLIGHT: Final = 0.3  # The first step aims at this mean number of requests in flight, so that hardly any waits.
FIRST_PER_S_MAX: Final = RATE_MAX / 20  # the highest rate with which the first step begins
FIRST_IN_FLIGHT_MAX: Final = 16  # the most concurrent requests in the first step
FIRST_REQUESTS: Final = 20  # The first step lasts long enough for this many requests, within the next two bounds.
FIRST_S_MIN: Final = 4.0
FIRST_S_MAX: Final = 12.0
SATURATION_REQUESTS: Final = 200  # A saturation lasts long enough for this many requests, within the next two bounds.
SATURATION_S_MIN: Final = 5.0
SATURATION_S_MAX: Final = 12.0
GENERATOR_MARGIN: Final = 1.2  # To saturate spares, the generator must be able to send this multiple of their throughput.
BACK_OFF_SHARE: Final = 0.8  # After a back-off, the search stays below this share of the rate that caused it.
SUFFERING_SHARE: Final = 0.01  # The visitors suffer if their share of bad requests in a step rises by this much.
BACK_OFFS_MAX: Final = 3  # The search ends once the visitors have suffered this many times.
TWIN_GAIN_MIN: Final = 1.5  # two spares that serve less than this multiple of one share a bottleneck


class _Target(NamedTuple):
    spare: Spare
    task: Task
    address: str


class _Saturation(NamedTuple):
    """The rate that was served, and the CPU that was used meanwhile."""

    per_s: float
    use: CpuUse


class GeneratedMeasurement:
    """One measurement, which sends GETs of `paths`.

    `procedure` has the time that is left, the readings of the visitors and of the CPU, and the lines that the user is shown.
    """

    def __init__(self, procedure: Procedure, host: Host, paths: tuple[str, ...]) -> None:
        self._procedure = procedure
        self._context = procedure.context
        self._host = host
        self._paths = paths
        self._getters: list[Getter] = []  # an HTTP client for each path
        self._closing = ExitStack()
        self._keepers: list[asyncio.Task[None]] = []  # Each keeps one spare running.
        self._why_capped = f"the generator sends at most {rate(RATE_MAX)}"  # why the search could not try a higher rate
        self._back_offs = 0

    async def run(self) -> Measurement:
        """Return the result. Raises MeasurementError, or an error of committing a spare; either may be in an ExceptionGroup."""
        with self._closing:
            async with asyncio.TaskGroup() as keeping:
                result = await self._measure(keeping)
                for keeper in self._keepers:
                    keeper.cancel()
        return replace(result, paths=self._paths)

    async def _measure(self, keeping: asyncio.TaskGroup) -> Measurement:
        """Carry out the four stages in the module's docstring. `keeping` holds the tasks that keep the spares running."""
        procedure = self._procedure
        gauges = procedure.gauges
        left_at_start_s = procedure.left_s
        target = await self._start(keeping)
        # Keep time for the saturation after the search, and for the readings around it, which come every LOOK_S.
        reserved_s = SATURATION_S_MIN + 4 * LOOK_S
        if procedure.spec.uses:  # A twin may have to start, which takes as long as the first spare did, and be saturated too.
            reserved_s += left_at_start_s - procedure.left_s + 2 * SATURATION_S_MIN

        procedure.lines.append(f"Sending it GET {', '.join(self._paths)} at random times:")
        cpu = await gauges.cpu()
        left_at_search_s = procedure.left_s
        search = await self._search(target, min(reserved_s, procedure.left_s / 2))
        use = await gauges.cpu_since(cpu)
        served = sum(step.served_per_s * step.span_s for step in search.steps)
        during_search = _Saturation(served / (left_at_search_s - procedure.left_s), use)

        # Saturate only if the search has found a limit, and the visitors have not suffered.
        may_saturate = search.capacity.per_s and not search.capacity.is_lower_bound and not self._back_offs
        alone = await self._saturate([target], search) if may_saturate else None
        seen = alone or during_search
        saturated_per_s = alone.per_s if alone else search.capacity.saturated_per_s
        cores_per_request = seen.use.cores.get(target.task.id, 0.0) / seen.per_s
        limit_cores = procedure.spec.resources.cpu_limit_milli / 1000
        replica_limit = own_limit(cores_per_request * saturated_per_s, limit_cores, seen.use.busy.get(target.task.node, 0.0))

        backends = list(shared_by_cpu(self._context.machine, procedure.row.service, procedure.usual_cpu, seen.use, seen.per_s))
        only_waits = limit_with(min(backends, default=None), saturated_per_s, replica_limit) == "waiting"
        if alone and procedure.spec.uses and only_waits:
            backends += await self._try_twin(keeping, target, search, alone, backends)
        shared = min(backends, default=None)  # the one that saturates first
        limit = limit_with(shared, saturated_per_s, replica_limit if target.task.id in seen.use.cores else "")

        if search.capacity.is_lower_bound:
            # The search has ended either at the highest rate that it was allowed to try, or for lack of time.
            is_capped = search.is_done or self._back_offs or search.ceiling < RATE_MAX
            why = self._why_capped if is_capped else "the time was up, so use a longer --duration"
            procedure.notes.append(f"The replica's limit was not reached: {why}.")
        procedure.note_machine(target.task.node, limit, use)
        self._compare_with_visitors(cores_per_request)
        if shared:  # The backend has also served the visitors meanwhile, so their rate is a part of its capacity.
            shared = shared._replace(per_s=shared.per_s + procedure.usual.per_s)
        return procedure.result(search, cores_per_request, limit, shared)

    def _compare_with_visitors(self, cores_per_request: float) -> None:
        """Add a note if the visitors' requests take much more or less CPU than the generated ones."""
        procedure = self._procedure
        replicas = self._context.machine.open_tasks_of(procedure.row.service)
        cores = sum(procedure.usual_cpu.cores.get(task.id, 0.0) for task in replicas)
        if theirs := unlike_cost_s(cores * procedure.usual.at_s, procedure.usual.requests, cores_per_request):
            procedure.notes.append(
                f"A visitor's request takes about {duration(theirs)} of CPU, and one of these {duration(cores_per_request)}. "
                "The result may not hold for the visitors: name the pages that they use with --path."
            )

    # --- spares -----------------------------------------------------------------------------------------------------------------

    async def _start(self, keeping: asyncio.TaskGroup) -> _Target:
        """Start a spare, which a task of `keeping` keeps running, and return it once it is warm."""
        procedure = self._procedure
        context = self._context
        row = procedure.row
        suffix = f"-measure-{row.id}-2" if self._keepers else f"-measure-{row.id}"
        spec = spare_spec(context.machine, procedure.spec, suffix)
        procedure.lines.append(f"Starting {spec.name}, a replica without visitors.")
        if spec.resources != procedure.spec.resources and not self._keepers:
            procedure.notes.append("No node could reserve its `cpu`, so the measured replica had less weight than the others.")
        await commit(context, AddSpare(row.service, row.id, spec))
        spare = Spare(context, spec.name)
        self._keepers.append(keeping.create_task(spare.keep(is_needed=not self._keepers)))
        target = _Target(spare, *await spare.started())
        checks = procedure.checks
        assert checks.front_page is not None
        # Wait for the service's readiness check only if that is an HTTP path on the spare's main port.
        if checks.ready is not None and checks.ready.target.startswith("/") and not checks.ready.port:
            await self._await_ready(self._getter(checks.ready.target, checks.ready), target.address)
        if not self._getters:
            self._getters = [await self._checked(path, checks.front_page, target.address) for path in self._paths]
        in_flight = 1 if self._may_disturb_visitors else WARM_UP_IN_FLIGHT
        await self._send(target, Trial(WARM_UP_PER_S, WARM_UP_S, in_flight))
        return target

    @property
    def _may_disturb_visitors(self) -> bool:
        """Whether there are visitors, whose replicas share a backend with the spare."""
        return bool(self._procedure.usual.requests and self._procedure.spec.uses)

    def _getter(self, path: str, check: Check) -> Getter:
        """Return an HTTP client for a path.

        It sends the headers that a reverse proxy would add for the host and scheme of `check`.
        """
        headers = {"x-forwarded-proto": check.scheme} | ({"x-forwarded-host": check.host} if check.host else {})
        return self._closing.enter_context(closing(self._host.getter(path, check.host, headers)))

    async def _await_ready(self, getter: Getter, address: str) -> None:
        """Poll the readiness check until it passes. Raises MeasurementError after the time that the service has for its start."""
        end_s = self._procedure.left_s - self._procedure.spec.timing.start_ms / 1000
        while True:
            try:
                await first_response(getter, address, "of the readiness check")
                return
            except MeasurementError:
                if self._procedure.left_s < end_s:
                    raise MeasurementError("the replica without visitors did not pass its check `ready` in time") from None
            await asyncio.sleep(LOOK_S)

    async def _checked(self, path: str, check: Check, address: str) -> Getter:
        """Return the client for a path. A redirect to HTTPS is followed, as behind a balancer that ends TLS."""
        for scheme in check.scheme, "https":
            getter = self._getter(path, Check(path, check.host, scheme))
            location = await first_response(getter, address, path)
            if location != f"https://{check.host or address}{path}":
                if location:
                    self._procedure.notes.append(f"GET {path} only redirects to {location}, which was not measured.")
                return getter
        raise MeasurementError(f"GET {path} only redirects to HTTPS: let the service trust the header X-Forwarded-Proto")

    # --- steps ------------------------------------------------------------------------------------------------------------------

    async def _light_step(self, target: _Target) -> Step:
        """Return a first step, at a rate at which requests hardly ever wait. Raises MeasurementError if the visitors suffer."""
        clock = self._context.env.clock
        began_s = clock.monotonic()
        for getter, path in zip(self._getters, self._paths, strict=True):
            await first_response(getter, target.address, path)
        took_s = max(clock.monotonic() - began_s, 1e-3)
        light_per_s = min(LIGHT_IN_FLIGHT * len(self._paths) / took_s, FIRST_PER_S_MAX)  # by Little's law
        first = None
        while first is None or not first.served_per_s:
            span_s = min(max(FIRST_REQUESTS / light_per_s, FIRST_S_MIN), FIRST_S_MAX)
            first = await self._step([target], Trial(light_per_s, span_s, FIRST_IN_FLIGHT_MAX))
            light_per_s *= 0.5 if first is None else 2  # Halve the rate after a back-off. Double it in case no request has ended.
            if self._back_offs >= BACK_OFFS_MAX:
                raise MeasurementError("the visitors suffer even from a light load: measure again when they are fewer")
        return first

    async def _search(self, target: _Target, reserved_s: float) -> Search:
        """Try rates until the search is done, or only `reserved_s` is left."""
        procedure = self._procedure
        first = await self._light_step(target)
        procedure.tell_step(first)
        search = Search(procedure.goal, first, RATE_MAX, is_gentle=self._may_disturb_visitors, is_cold=True)
        while not search.is_done and self._back_offs < BACK_OFFS_MAX:
            trial = search.next_trial()
            kept_s = 2 * LOOK_S if search.capacity.is_lower_bound else reserved_s  # only a known limit is saturated afterwards
            # A step may wait for its last requests until their timeout, which is 3 times the objective's latency.
            if procedure.left_s < trial.span_s + 3 * procedure.latency_s + kept_s:
                break
            if step := await self._step([target], trial):
                search.add(step)
                procedure.tell_step(step)
            else:
                search.ceiling = BACK_OFF_SHARE * trial.rate
        return search

    async def _saturate(self, targets: list[_Target], search: Search) -> _Saturation | None:
        """Keep each spare just busy, and return what the spares serve together.

        Return None if too little time is left, the load had to back off, or the generator is too slow to saturate them.
        """
        procedure = self._procedure
        per_s = search.capacity.saturated_per_s
        wanted_s = max(SATURATION_REQUESTS / per_s, SATURATION_S_MIN)
        span_s = min(wanted_s, SATURATION_S_MAX, procedure.left_s - 4 * LOOK_S)
        if span_s < SATURATION_S_MIN / 2:
            return None
        unqueued_s = min(search.steps[0].quantile_s(0.5), procedure.latency_s)
        # By Little's law, throughput times unqueued latency is the number of workers. Half as many again, and 2 more, keep every
        # worker busy with only a short queue.
        in_flight = ceil(1.5 * per_s * unqueued_s) + 2

        async def use_meanwhile() -> CpuUse:
            """Return the use of CPU in the middle of the step, without SETTLE_S at either end."""
            await asyncio.sleep(SETTLE_S)
            cpu = await procedure.gauges.cpu()
            await asyncio.sleep(span_s - 2 * SETTLE_S)
            return await procedure.gauges.cpu_since(cpu)

        async with asyncio.TaskGroup() as group:
            use = group.create_task(use_meanwhile())
            # Twice the throughput is offered, so that the cap `in_flight` determines the load.
            step = await self._step(targets, Trial(min(2 * per_s, RATE_MAX / len(targets)), span_s, in_flight))
        served_per_s = (len(step.latencies_s) - step.latencies_s.count(inf)) / step.span_s if step else 0.0
        if not served_per_s or GENERATOR_MARGIN * per_s * len(targets) > RATE_MAX:
            return None
        who = "One replica serves" if len(targets) == 1 else "Two replicas together serve"
        procedure.lines.append(f"{who} {rate(served_per_s)} when saturated.")
        return _Saturation(served_per_s, use.result())

    async def _try_twin(
        self, keeping: asyncio.TaskGroup, target: _Target, search: Search, alone: _Saturation, by_cpu: list[Shared]
    ) -> list[Shared]:
        """Saturate a second spare beside `target`, to find a bottleneck that both share.

        `alone` is what one spare served, and `by_cpu` has the backends whose CPU grew with the load. Return a list with the
        backend that is blamed. The list is empty if the twin adds enough throughput, or if the trial is inconclusive.
        """
        procedure = self._procedure
        both = None
        try:
            async with asyncio.timeout(procedure.left_s - SATURATION_S_MIN):
                twin = await self._start(keeping)
            served = await self._saturate([target, twin], search)
            both = served if twin.spare.task else None  # Reading `task` raises MeasurementError if the twin has ended.
        except (MeasurementError, TimeoutError) as error:
            procedure.lines.append(f"A second replica cannot be tried: {str(error) or 'the time is up'}.")
        if both is not None and both.per_s >= TWIN_GAIN_MIN * alone.per_s:
            return []
        if both is None or has_filled_machine(procedure.usual_cpu, both.use, target.task.node):
            procedure.notes.append("It is unknown whether the replicas wait for a lock in a service that they use.")
            return []
        used = used_services(self._context.machine, procedure.row.service)
        if len(used) > 1:
            procedure.notes.append(f"The replicas wait for the same thing, which may be in any of {', '.join(used)}.")
        return [Shared(max(both.per_s, alone.per_s), min(by_cpu).name if by_cpu else used[0])]

    async def _step(self, targets: list[_Target], trial: Trial) -> Step | None:
        """Send each spare a trial's requests. Return None if the visitors suffer, or the generator cannot keep up."""
        procedure = self._procedure
        before = await procedure.gauges.look()
        async with asyncio.TaskGroup() as group:
            sending = [group.create_task(self._send(target, trial)) for target in targets]
            while True:
                _, pending = await asyncio.wait(sending, timeout=LOOK_S)
                if not pending:
                    break
                if (await procedure.gauges.look()).since(before).exceeds(procedure.usual, SUFFERING_SHARE):
                    for sender in sending:
                        sender.cancel()
                    break
        if any(sender.cancelled() for sender in sending):
            self._back_offs += 1
            self._why_capped = "the visitors on the other replicas began to suffer"
        elif max(sender.result().lateness_s for sender in sending) > LATENESS_S_MAX:
            self._why_capped = f"the generator on node {self._context.config.id} could not keep up"
        else:
            from_s = sending[0].result().from_s
            requests = [request for sender in sending for request in sender.result().requests]
            return Step(trial.rate, requests, from_s + SETTLE_S, from_s + trial.span_s, trial.in_flight_max)
        procedure.lines.append(f"Backing off from {rate(trial.rate * len(targets))}: {self._why_capped}.")
        await asyncio.sleep(min(2 * procedure.latency_s, 2 * LOOK_S))  # for the queues to empty
        return None

    async def _send(self, target: _Target, trial: Trial) -> Sent:
        """Send one spare a trial's requests.

        A request times out after 3 times the objective's latency, but not within 2 LOOK_S.
        """
        return await generate(self._context, self._getters, target.address, trial, max(3 * self._procedure.latency_s, 2 * LOOK_S))
