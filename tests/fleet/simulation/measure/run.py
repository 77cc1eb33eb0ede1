"""One simulated seed of measurements: with the visitors' requests if it is odd, and otherwise with a spare.

Several measurements each meet a mishap: one of the fleet's faults, the end of their command, or a change of the service. Whatever
they have set up must go away. The last one is left alone, and must find the replica's capacity.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from dataclasses import replace as replaced
from functools import reduce
from math import inf
from typing import Any, Final, cast

from msgspec.structs import replace

from loggos.base.errors import LoggosError
from loggos.base.state_machine import CommandRejectedError
from loggos.capacity.measure.api import CLIENT_SILENCE_S
from loggos.capacity.measure.endpoints import Measure, OfMeasurement, Progress
from loggos.capacity.measure.live import LEASE_MS
from loggos.fleet.runner.interface import SESSION_SILENCE_MS
from loggos.fleet.specs.workloads import Objective
from loggos.fleet.state.commands import Scale, Stop
from loggos.fleet.state.measurements import Measurement
from loggos.node.api import ApiError
from loggos.protocols.service_watch import Traffic
from loggos.sim.checkers.history import Violation
from tests.fleet.simulation.measure.node import HEARD_S, WEB, MeasuringFleet, ShiftingProxy
from tests.fleet.simulation.node import OpenAgent, SimMachine
from tests.fleet.simulation.proxy import CALLER
from tests.fleet.simulation.run import LASTING_S, Run
from tests.fleet.simulation.runner import Process
from tests.fleet.simulation.user import API

SPEC: Final = replace(API, name=WEB, count=3, routes=("web.test",), objective=Objective(latency_ms=1_000))
CAPACITY_PER_S: Final = 10.2  # of such a queue: see "M/D/1, lenient" in tests/capacity/measure/queues.py
CHANGES: Final = ("command", "interrupt", "rollout", "scale", "removal")
MISHAPS: Final = (*Run.FAULTS, *CHANGES)
MISHAPS_PER_SEED: Final = 2
SHIFT_S_MAX: Final = 2 * LEASE_MS / 1000 + 2  # after the end: an agent's lease, a proxy's, and the drift of their clocks
SPARE_S_MAX: Final = SESSION_SILENCE_MS / 1000 + 6


@dataclass
class _Attempt:
    """`over_s` is from when nothing of it should be left."""

    id: str
    site: SimMachine
    api: OpenAgent
    revision: int
    over_s: float = inf
    has_row: bool = False


@dataclass
class MeasureRun(Run):
    SERVICE = MeasuringFleet

    per_s: float = 0.0  # the visitors of each proxy, if the seed does not decide that

    def begin(self) -> None:
        super().begin()
        self._stop_proxies()
        self._is_live = bool(self.seed % 2)
        self._paths = () if self._is_live else ("/",)
        self._attempts: dict[str, _Attempt] = {}
        self._stored: Measurement | None = None
        self.ledger.on_change = self._check_log
        sites = list(self.sites.values())
        for site in sites:
            self.proxies[site.node] = ShiftingProxy(site, sites, self.per_s or (5.5 if self._is_live else 0.5), self._check_visit)
            self.boot(site)

    async def _play(self) -> None:
        self.begin()
        watching = asyncio.ensure_future(self._watch_spares())
        await self._settle("starting")
        await self.user.apply(SPEC)
        await self._settle("placing")
        for number in range(MISHAPS_PER_SEED):
            if not self.violations:
                await self._measure_with(MISHAPS[(self.seed // 2 * MISHAPS_PER_SEED + number) % len(MISHAPS)])
        if not self.violations:
            await self._measure_in_peace()
            await self.end()
            self.cluster.compare_states()
        watching.cancel()
        self._stop_proxies()

    # --- the user ---------------------------------------------------------------------------------------------------------------

    async def _call(self, attempt: _Attempt, route: str, arguments: OfMeasurement) -> Any:
        async def handle() -> Any:
            try:
                return await attempt.api.routes[route].handler(CALLER, arguments) or True
            except (ApiError, LoggosError, CommandRejectedError) as error:
                return Progress([], failure=str(error))

        return None if attempt.api.process.incarnation.dead else await attempt.api.call(handle, 12)

    def _attempt(self) -> _Attempt:
        site = self.draws.choice(list(self.sites.values()))
        assert site.api is not None
        attempt = _Attempt(f"{len(self._attempts):08x}", site, site.api, self.ledger.machine.workloads[WEB].revision)
        self._attempts[attempt.id] = attempt
        return attempt

    async def _command(self, attempt: _Attempt, duration_s: float) -> Progress | None:
        """Do what `loggos plan measure` does."""
        progress = await self._call(attempt, "measure.start", Measure(WEB, attempt.id, 0, self._paths, duration_s))
        lines = 0
        while progress is True or (progress and not progress.failure and not progress.result):
            if progress := await self._call(attempt, "measure.follow", OfMeasurement(WEB, attempt.id, lines)):
                lines += len(progress.lines)
                for line in progress.lines:
                    self._log_step(line)
        self._log_step(f"the command ends with {progress}")
        self._end_by(attempt, CLIENT_SILENCE_S + 1)
        return progress  # type: ignore[no-any-return]

    async def _measure_with(self, mishap: Any) -> None:
        attempt = self._attempt()
        command = asyncio.ensure_future(self._command(attempt, 60))
        await asyncio.sleep(self.draws.uniform(*self.draws.choice([(0, 0.05), (5, 6.5), (14, 25), (14, 25), (25, 50)])))
        if mishap in CHANGES:
            await self._change(mishap, attempt, command)
        else:
            leaders = [site for site in self.sites.values() if self.cluster.leads(site.host)]
            spares = [self.sites[process.node] for process in self._spares()]
            site = self.draws.choice(
                [attempt.site, attempt.site, *leaders, *spares, self.draws.choice(list(self.sites.values()))]
            )
            self._inject(mishap, site, self.draws.uniform(*self.draws.choice((*LASTING_S, (40, 45)))))
        await asyncio.wait([command])
        await self._settle(f"the measurement {attempt.id}", self._leftovers)
        if mishap in ("scale", "removal"):
            await self.user.apply(SPEC)
            await self._settle("an update")

    async def _change(self, what: str, attempt: _Attempt, command: asyncio.Future[Any]) -> None:
        self._log_step(f"mishap: {what}")
        if what in ("command", "interrupt"):
            command.cancel()
            self._end_by(attempt, CLIENT_SILENCE_S + 1)
        if what == "interrupt":
            other = self.sites[attempt.site.node % len(self.sites) + 1].api  # the client may have moved on
            await self._call(replaced(attempt, api=other), "measure.stop", OfMeasurement(WEB, attempt.id))
            if attempt.has_row and self.ledger.machine.measuring:
                self._note([Violation("stop", "Ctrl-C has not ended the measurement")])
        elif what == "rollout":
            await self.user.apply(SPEC)
        elif what != "command":
            await self.user.propose(Scale(WEB, 1) if what == "scale" else Stop(WEB, is_removed=True))

    async def _measure_in_peace(self) -> None:
        await asyncio.sleep(15)  # for rebalancing, and for the proxies to return to their agents
        await self._settle("resting")
        before = self._visits()
        progress = await self._command(self._attempt(), 100)
        visits = self._visits().since(before)
        if (visits.quantile_s(0.99) or 0) > 1.1:  # the bucket of 1 s ends at 1.05 s
            self._note([Violation("visitors", f"over 1 % of the visitors were late during {progress}")])
        result = progress.result if progress else None
        if result is None or result.is_live != self._is_live or abs(result.requests_per_s / CAPACITY_PER_S - 1) > 0.25:
            self._note([Violation("result", f"an undisturbed measurement ended with {progress}")])
        await self._settle("the last measurement", self._leftovers)

    # --- checks -----------------------------------------------------------------------------------------------------------------

    def _end_by(self, attempt: _Attempt, within_s: float) -> None:
        attempt.over_s = min(attempt.over_s, self.env.loop.time() + within_s)

    def _visits(self) -> Traffic:
        now_s = self.env.loop.time()
        return reduce(Traffic.plus, (cast(ShiftingProxy, proxy).meter.traffic(now_s) for proxy in self.proxies.values()))

    def _spares(self) -> list[Process]:
        return [process for process in self.checker.alive() if process.launch.is_session]

    def _leftovers(self) -> Iterator[str]:
        machine = self.ledger.machine
        yield from (f"{row} is left" for row in machine.measuring)
        yield from (f"{row.name} is left" for row in machine.workloads if row.name != WEB)
        yield from (f"{process.launch.name} still runs" for process in self._spares())
        if WEB in machine.measurements and WEB not in machine.workloads:
            yield "a result has outlived its service"

    def _check_visit(self, process: Process, shifted_by: str) -> None:
        if process.launch.is_session:
            self._note([Violation("visitor", f"{process.launch.name} got a visitor")])
        if shifted_by and self.env.loop.time() > self._attempts[shifted_by].over_s + SHIFT_S_MAX and not self.violations:
            self._note([Violation("shift", f"a proxy still shifts for the measurement {shifted_by}")])

    def _check_log(self) -> None:
        machine = self.ledger.machine
        workload, row, stored = machine.workloads.get(WEB), machine.measuring.get(WEB), machine.measurements.get(WEB)
        for attempt in self._attempts.values():
            is_listed = row is not None and row.id == attempt.id
            if (attempt.has_row and not is_listed) or workload is None or workload.revision != attempt.revision:
                self._end_by(attempt, 1)
            attempt.has_row = is_listed
        if stored is not None and stored != self._stored:
            began_with = list(self._attempts.values())[-1].revision
            if workload is None or not stored.revision == workload.revision == began_with:
                self._note([Violation("revision", f"{stored} began with revision {began_with}, and was stored for {workload}")])
        self._stored = stored

    async def _watch_spares(self) -> None:
        """Also do what a session's shim does about a silent client."""
        while True:
            await asyncio.sleep(0.5)
            now_s = self.env.loop.time()
            for attempt in self._attempts.values():
                if attempt.api.process.incarnation.dead:
                    self._end_by(attempt, 0)
            for process in self._spares():
                if now_s - HEARD_S.setdefault(process, now_s) > SESSION_SILENCE_MS / 1000:
                    self.sites[process.node].runner.fail(process)
                if now_s > self._attempts[process.launch.name.split("-")[2]].over_s + SPARE_S_MAX and not self.violations:
                    self._note([Violation("spare", f"{process.launch.name} has outlived its measurement")])
