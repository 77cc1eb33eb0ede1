"""Decides whether a running task is ready, and whether it hangs. probes.py sends the requests; patience.py allows for load.

All timeouts here run on the task's clock, which leaves out the time for which the task is starved of CPU.

A ready database is *watched* by one check: `primary` on its primary, and `ready` on a standby. The others rest while that passes,
because a crash or a hang would fail it too. They run at once when it fails or is late.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final

from loggos.base.task_clock import TaskClock, task_timeout
from loggos.fleet.agent.check_failures import CheckFailure, text_of
from loggos.fleet.agent.patience import Load, PatientCheck
from loggos.fleet.agent.probes import Check, Checks, Probe

STAYED_UP_S: Final = 1.0  # a service without a check is ready after this time, so that one that fails at once never is
FIRST_PAUSE_S: Final = 0.05  # between the first probes of a start; it grows to UNREADY_PAUSE_S
PAUSE_GROWTH: Final = 1.25
UNREADY_PAUSE_S: Final = 1.0
READY_PAUSE_S: Final = 2.0
COMMAND_PAUSE_S: Final = 10.0  # in its place for a command, which costs far more than a request
PRIMARY_PAUSE_S: Final = 1.0
ELECTION_PAUSE_S: Final = 0.2  # the longest pause of a starting database without a primary, for which its clients wait
ELECTION_S: Final = 20.0  # after a start, for which that pause applies
CALM_PAUSE_S: Final = 6.0  # between the checks that rest
LATE_S: Final = 0.5  # after which a check that has no answer yet ends the rest of the others
FAILURES_MAX: Final = 3  # probes in a row that a task must fail to be unpublished, or to count as hung
FAILING_S_MIN: Final = 3.0  # that the failures of `live` must span; their pauses are longer, unless the task is starved

_TIMER_ERROR_S: Final = 0.01  # a timer can seem to fire this early


def _until_tick_s(period_s: float) -> float:
    """Return the time until the next multiple of a period, at which the checks of all tasks share a wake-up."""
    return period_s - (asyncio.get_running_loop().time() + _TIMER_ERROR_S) % period_s + _TIMER_ERROR_S


def _ready_pause_s(check: Check) -> float:
    return COMMAND_PAUSE_S if check.command else READY_PAUSE_S


class HealthCheck:
    """Follows one start of a task's command, and calls `on_change` when one of its verdicts changes.

    An agent that adopts a task begins with what the log says, so that its restart unpublishes nothing.
    """

    def __init__(
        self,
        probe: Probe,
        ports: Mapping[str, int],
        on_change: Callable[[], None],
        is_ready: bool,
        problem: str,
        clock: TaskClock | None = None,
        *,
        is_database: bool = False,
    ) -> None:
        self._probe = probe
        self._ports = ports
        self._on_change = on_change
        self.clock = clock or TaskClock(asyncio.get_running_loop().time)
        self.is_ready = is_ready
        self.first_ready_s = asyncio.get_running_loop().time() if is_ready else None  # as far as this agent has seen
        self.problem = problem
        self.last_problem = problem  # it stays after a recovery
        self.is_failing = False  # the last probe has failed, which alone does not make it unready
        self.is_primary = False
        self.lapses = 0  # how often it has stopped being ready
        self.hang = ""  # how it has failed its liveness check
        self._patient_checks: list[PatientCheck] = []
        self._is_database = is_database
        self._may_be_promoted = True
        self._election_until_s = asyncio.get_running_loop().time() + ELECTION_S if is_database and not is_ready else 0.0
        self._running = 0  # checks
        self._stirred = asyncio.Event()  # pulses to end the rests

    def is_silent_since(self, time_s: float) -> bool:
        """Return whether the task is excused as busy, but has given no sign of life since this time on its clock."""
        return any(each.silent_since_s is not None and each.silent_since_s < time_s for each in self._patient_checks)

    @property
    def _is_calm(self) -> bool:
        return self._is_database and self.is_ready and not self.is_failing

    @property
    def _awaits_election(self) -> bool:
        return self._may_be_promoted and self.lapses == 0 and asyncio.get_running_loop().time() < self._election_until_s

    def set_may_be_promoted(self, may_be_promoted: bool) -> None:
        """Record whether the service lacks a primary that responds. A standby's checks do not rest then."""
        if may_be_promoted and not self._may_be_promoted:
            self._stir()
        self._may_be_promoted = may_be_promoted

    async def follow_readiness(self, checks: Checks, load: Load) -> None:
        """Check the task until cancelled. Without a check, return once it has stayed up for a moment.

        A timeout does not count against a ready task that is busy. Otherwise an overload would unpublish one replica after the
        other, and a slow service would become an absent one.
        """
        if checks.ready is None:
            await asyncio.sleep(STAYED_UP_S)
            self._set("")
            return
        pause_s = UNREADY_PAUSE_S / 4 if checks.ready.command else FIRST_PAUSE_S
        failures = 0
        with self._patiently(checks.ready, load) as patient:
            while True:
                failure = await (patient.failure() if self.is_ready else self._run(checks.startup or checks.ready))
                problem = text_of(failure)
                if problem and self._is_calm:
                    self._stir()
                self.is_failing = bool(problem)
                failures = failures + 1 if problem else 0
                # Refused connections at the start are not worth an entry on the log. Timeouts are, and take long to add up.
                is_silent = patient.has_run_out or (not self.is_ready and failure is not None and failure.is_timeout)
                is_starting = pause_s < UNREADY_PAUSE_S / 4 and not self.is_ready
                if not problem or is_silent or (failures >= FAILURES_MAX and not is_starting):
                    self._set(problem)
                if not self.is_ready:
                    patient.stop()
                pause_s = UNREADY_PAUSE_S if self.is_ready else min(pause_s * PAUSE_GROWTH, UNREADY_PAUSE_S)
                if not problem:
                    await self._pause(_ready_pause_s(checks.ready), rests=self.is_primary)
                elif self._awaits_election and not self.is_ready:
                    await asyncio.sleep(min(pause_s, ELECTION_PAUSE_S))
                else:
                    await asyncio.sleep(pause_s)

    async def follow_liveness(self, check: Check, start_s: float, load: Load) -> None:
        """Check the task until cancelled. Failures count once it has been both ready and live, or after `start_s`."""
        with suppress(TimeoutError):
            async with task_timeout(start_s, self.clock):
                while not self.is_ready or await self._run(check):  # noqa: ASYNC110 (it polls)
                    await asyncio.sleep(UNREADY_PAUSE_S)
        failures = 0
        failing_since_s = 0.0
        with self._patiently(check, load) as patient:
            while True:
                is_watched = self.is_primary or not self._may_be_promoted
                await (asyncio.sleep(READY_PAUSE_S) if failures else self._pause(_ready_pause_s(check), rests=is_watched))
                problem = text_of(await patient.failure())
                failures = failures + 1 if problem else 0
                if failures == 1:
                    failing_since_s = self.clock.monotonic()
                if problem:
                    self.clock.watch()  # a starved task may also answer with an error, as Patroni does when its loop is late
                keeps_failing = failures >= FAILURES_MAX and self.clock.monotonic() - failing_since_s >= FAILING_S_MIN
                hang = problem if keeps_failing or patient.has_run_out else ""
                if hang != self.hang:
                    self.hang = hang
                    self._on_change()

    async def follow_primary(self, check: Check) -> None:
        """Check until cancelled whether the task is its service's primary."""
        while True:
            is_primary = not await self._run(check)
            if is_primary != self.is_primary:
                self.is_primary = is_primary
                self._stir()
                self._on_change()
            if self._awaits_election and not is_primary:
                await asyncio.sleep(ELECTION_PAUSE_S)
            else:
                await self._pause(PRIMARY_PAUSE_S, rests=not is_primary and not self._may_be_promoted)

    async def _pause(self, period_s: float, *, rests: bool) -> None:
        """Wait for a check's next turn. It rests only if the task is a calm database."""
        if not (rests and self._is_calm):
            await asyncio.sleep(_until_tick_s(period_s))
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_until_tick_s(CALM_PAUSE_S)):
                await self._stirred.wait()

    def _stir(self) -> None:
        self._stirred.set()
        self._stirred.clear()

    @contextmanager
    def _patiently(self, check: Check, load: Load) -> Iterator[PatientCheck]:
        patient = PatientCheck(check, self._run, load, self.clock)
        self._patient_checks.append(patient)
        try:
            yield patient
        finally:
            patient.stop()

    async def _run(self, check: Check) -> CheckFailure | None:
        is_alone = not self._running  # otherwise slow checks would keep starting each other
        late = asyncio.get_running_loop().call_later(LATE_S, self._stir) if self._is_calm and is_alone else None
        self._running += 1
        try:
            return await self._probe.failure(self._ports[check.port], replace(check, clock=self.clock))
        finally:
            self._running -= 1
            if late is not None:
                late.cancel()

    def _set(self, problem: str) -> None:
        if (self.is_ready, self.problem) != (not problem, problem):
            self.lapses += self.is_ready and bool(problem)
            self.is_ready = not problem
            if self.is_ready and self.first_ready_s is None:
                self.first_ready_s = asyncio.get_running_loop().time()
            self.problem = problem
            self.last_problem = problem or self.last_problem
            self._on_change()
