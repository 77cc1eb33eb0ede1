"""Measures a spare (spare.py) with generated requests.

After the search the spare is saturated, to see what it and the services that it uses run out of. If it only waits, and uses a
service, a second spare is saturated beside it: one that adds no throughput shows that they wait for the same thing.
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

RATE_MAX: Final = 1_000.0  # requests a second, which leave the agent over half of its time
LATENESS_S_MAX: Final = 0.02  # of the median request; a later generator cannot keep up
WARM_UP_S: Final = 4.0
WARM_UP_IN_FLIGHT: Final = 4  # so that several workers and connections get warm
LIGHT_IN_FLIGHT: Final = 0.3  # on average, in the first step
FIRST_S: Final = (4.0, 12.0)  # the shortest and the longest step under a light load
SATURATION_S: Final = (5.0, 12.0)
SATURATION_REQUESTS: Final = 200
SUFFERING_SHARE: Final = 0.01  # of the visitors' requests within a step, beyond the usual
BACK_OFFS_MAX: Final = 3
TWIN_GAIN_MIN: Final = 1.5  # two spares that serve less than this multiple of one share a bottleneck


class _Target(NamedTuple):
    spare: Spare
    task: Task
    address: str


class _Saturation(NamedTuple):
    per_s: float
    use: CpuUse


class GeneratedMeasurement:
    """Sends GETs of `paths`."""

    def __init__(self, procedure: Procedure, host: Host, paths: tuple[str, ...]) -> None:
        self._procedure = procedure
        self._context = procedure.context
        self._host = host
        self._paths = paths
        self._getters: list[Getter] = []
        self._closing = ExitStack()
        self._keepers: list[asyncio.Task[None]] = []
        self._why_capped = f"the generator sends at most {rate(RATE_MAX)}"
        self._back_offs = 0

    async def run(self) -> Measurement:
        """Return the result. Raises what `commit` raises, or MeasurementError, either of which may be in a group."""
        with self._closing:
            async with asyncio.TaskGroup() as keeping:
                result = await self._measure(keeping)
                for keeper in self._keepers:
                    keeper.cancel()
        return replace(result, paths=self._paths)

    async def _measure(self, keeping: asyncio.TaskGroup) -> Measurement:
        procedure, gauges = self._procedure, self._procedure.gauges
        began_s = procedure.left_s
        target = await self._start(keeping)
        reserved_s = SATURATION_S[0] + 4 * LOOK_S
        if procedure.spec.uses:
            reserved_s += began_s - procedure.left_s + 2 * SATURATION_S[0]
        procedure.lines.append(f"Sending it GET {', '.join(self._paths)} at random times:")
        cpu, began_s = await gauges.cpu(), procedure.left_s
        search = await self._search(target, min(reserved_s, procedure.left_s / 2))
        use = await gauges.cpu_since(cpu)
        seen = _Saturation(sum(step.served_per_s * step.span_s for step in search.steps) / (began_s - procedure.left_s), use)
        may_saturate = search.capacity.per_s and not search.capacity.is_lower_bound and not self._back_offs
        alone = await self._saturate([target], search) if may_saturate else None
        seen = alone or seen
        saturated_per_s = alone.per_s if alone else search.capacity.saturated_per_s
        cores = seen.use.cores.get(target.task.id, 0.0) / seen.per_s
        limit_cores = procedure.spec.resources.cpu_limit_milli / 1000
        own = own_limit(cores * saturated_per_s, limit_cores, seen.use.busy.get(target.task.node, 0.0))
        found = list(shared_by_cpu(self._context.machine, procedure.row.service, procedure.usual_cpu, seen.use, seen.per_s))
        if alone and procedure.spec.uses and limit_with(min(found, default=None), saturated_per_s, own) == "waiting":
            found += await self._try_twin(keeping, target, search, alone, found)
        shared = min(found, default=None)
        limit = limit_with(shared, saturated_per_s, own if target.task.id in seen.use.cores else "")
        if search.capacity.is_lower_bound:
            is_capped = search.is_done or self._back_offs or search.ceiling < RATE_MAX
            why = self._why_capped if is_capped else "the time was up, so use a longer --duration"
            procedure.notes.append(f"The replica's limit was not reached: {why}.")
        procedure.note_machine(target.task.node, limit, use)
        self._compare_with_visitors(cores)
        return procedure.result(search, cores, limit, shared and shared._replace(per_s=shared.per_s + procedure.usual.per_s))

    def _compare_with_visitors(self, cores_per_request: float) -> None:
        """Say so if the visitors' requests take much more or less CPU than the paths, whose result is then not theirs."""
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
        procedure, context, row = self._procedure, self._context, self._procedure.row
        spec = spare_spec(context.machine, procedure.spec, f"-measure-{row.id}" + "-2" * bool(self._keepers))
        procedure.lines.append(f"Starting {spec.name}, a replica without visitors.")
        if spec.resources != procedure.spec.resources and not self._keepers:
            procedure.notes.append("No node could reserve its `cpu`, so the measured replica had less weight than the others.")
        await commit(context, AddSpare(row.service, row.id, spec))
        spare = Spare(context, spec.name)
        self._keepers.append(keeping.create_task(spare.keep(is_needed=not self._keepers)))
        target = _Target(spare, *await spare.started())
        checks = procedure.checks
        assert checks.front_page is not None
        if checks.ready is not None and checks.ready.target.startswith("/") and not checks.ready.port:
            await self._await_ready(self._getter(checks.ready.target, checks.ready), target.address)
        if not self._getters:
            self._getters = [await self._checked(path, checks.front_page, target.address) for path in self._paths]
        in_flight = 1 if procedure.usual.requests and procedure.spec.uses else WARM_UP_IN_FLIGHT
        await self._send(target, Trial(RATE_MAX / 10, WARM_UP_S, in_flight))
        return target

    def _getter(self, path: str, check: Check) -> Getter:
        headers = {"x-forwarded-proto": check.scheme} | ({"x-forwarded-host": check.host} if check.host else {})
        return self._closing.enter_context(closing(self._host.getter(path, check.host, headers)))

    async def _await_ready(self, getter: Getter, address: str) -> None:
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

    async def _search(self, target: _Target, reserved_s: float) -> Search:
        procedure = self._procedure
        clock = self._context.env.clock
        began_s = clock.monotonic()
        for getter, path in zip(self._getters, self._paths, strict=True):
            await first_response(getter, target.address, path)
        light_per_s = min(LIGHT_IN_FLIGHT * len(self._paths) / max(clock.monotonic() - began_s, 1e-3), RATE_MAX / 20)
        first = None
        while first is None or not first.served_per_s:
            first = await self._step([target], Trial(light_per_s, min(max(20 / light_per_s, FIRST_S[0]), FIRST_S[1]), 16))
            light_per_s *= 0.5 if first is None else 2
            if self._back_offs >= BACK_OFFS_MAX:
                raise MeasurementError("the visitors suffer even from a light load: measure again when they are fewer")
        procedure.tell_step(first)
        is_gentle = bool(procedure.usual.requests and procedure.spec.uses)
        search = Search(procedure.goal, first, RATE_MAX, is_gentle=is_gentle, is_cold=True)
        while not search.is_done and self._back_offs < BACK_OFFS_MAX:
            trial = search.next_trial()
            kept_s = 2 * LOOK_S if search.capacity.is_lower_bound else reserved_s  # only a known limit is saturated afterwards
            if procedure.left_s < trial.span_s + 3 * procedure.latency_s + kept_s:
                break
            if step := await self._step([target], trial):
                search.add(step)
                procedure.tell_step(step)
            else:
                search.ceiling = 0.8 * trial.rate
        return search

    async def _saturate(self, targets: list[_Target], search: Search) -> _Saturation | None:
        """Keep each spare just busy. Return what they serve together, or None if that is not possible."""
        procedure = self._procedure
        per_s = search.capacity.saturated_per_s
        span_s = min(max(SATURATION_REQUESTS / per_s, SATURATION_S[0]), SATURATION_S[1], procedure.left_s - 4 * LOOK_S)
        if span_s < SATURATION_S[0] / 2:
            return None
        in_flight = ceil(1.5 * per_s * min(search.steps[0].quantile_s(0.5), procedure.latency_s)) + 2

        async def use_meanwhile() -> CpuUse:
            await asyncio.sleep(SETTLE_S)
            cpu = await procedure.gauges.cpu()
            await asyncio.sleep(span_s - 2 * SETTLE_S)
            return await procedure.gauges.cpu_since(cpu)

        async with asyncio.TaskGroup() as group:
            use = group.create_task(use_meanwhile())
            step = await self._step(targets, Trial(min(2 * per_s, RATE_MAX / len(targets)), span_s, in_flight))
        served_per_s = (len(step.latencies_s) - step.latencies_s.count(inf)) / step.span_s if step else 0.0
        if not served_per_s or 1.2 * per_s * len(targets) > RATE_MAX:
            return None
        who = "One replica serves" if len(targets) == 1 else "Two replicas together serve"
        procedure.lines.append(f"{who} {rate(served_per_s)} when saturated.")
        return _Saturation(served_per_s, use.result())

    async def _try_twin(
        self, keeping: asyncio.TaskGroup, target: _Target, search: Search, alone: _Saturation, by_cpu: list[Shared]
    ) -> list[Shared]:
        """Return the used service at which two spares saturate together, if they do."""
        procedure = self._procedure
        both = None
        try:
            async with asyncio.timeout(procedure.left_s - SATURATION_S[0]):
                twin = await self._start(keeping)
            served = await self._saturate([target, twin], search)
            both = served if twin.spare.task else None  # which raises if it has ended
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
            while (await asyncio.wait(sending, timeout=LOOK_S))[1]:
                if (await procedure.gauges.look()).since(before).exceeds(procedure.usual, SUFFERING_SHARE):
                    for each in sending:
                        each.cancel()
                    break
        if any(each.cancelled() for each in sending):
            self._back_offs += 1
            self._why_capped = "the visitors on the other replicas began to suffer"
        elif max(each.result().lateness_s for each in sending) > LATENESS_S_MAX:
            self._why_capped = f"the generator on node {self._context.config.id} could not keep up"
        else:
            from_s = sending[0].result().from_s
            requests = [request for each in sending for request in each.result().requests]
            return Step(trial.rate, requests, from_s + SETTLE_S, from_s + trial.span_s, trial.in_flight_max)
        procedure.lines.append(f"Backing off from {rate(trial.rate * len(targets))}: {self._why_capped}.")
        await asyncio.sleep(min(2 * procedure.latency_s, 2 * LOOK_S))  # for the queues to empty
        return None

    async def _send(self, target: _Target, trial: Trial) -> Sent:
        return await generate(self._context, self._getters, target.address, trial, max(3 * self._procedure.latency_s, 2 * LOOK_S))
