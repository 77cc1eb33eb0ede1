"""Simulated processes, and the clocks of hosts. An *incarnation* is one run of a process, from its start to its end.

Every callback carries its incarnation in its `contextvars` context. The callbacks of a dead incarnation never run, not even
`finally` blocks. Those of a paused incarnation are held back, in order, until it resumes. Callbacks without an incarnation belong
to the simulator (the network, the disks, the scenario) and always run.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from loggos.sim.environment.loop import SimHandle


class HostClock:
    """The wall clock and the monotonic clock of one simulated host. It implements `interfaces.Clock`.

    The wall clock may jump and both clocks may drift, but the monotonic clock never goes back.
    """

    def __init__(self, time: Callable[[], float], epoch_ms: int) -> None:
        self._now = time
        self._epoch_ms = epoch_ms
        self.rate = 1.0
        self._since = self._now()
        self._base = self._since
        self._jumped_ms = 0

    def monotonic(self) -> float:
        return self._base + (self._now() - self._since) * self.rate

    def wall_ms(self) -> int:
        return self._epoch_ms + self._jumped_ms + int(self.monotonic() * 1000)

    def jump(self, milliseconds: int) -> None:
        """Move the wall clock forward or back."""
        self._jumped_ms += milliseconds

    def drift(self, rate: float) -> None:
        """Make the host's wall clock and monotonic clock run `rate` times as fast as the simulation's time from now on."""
        assert rate > 0, rate
        self._base, self._since = self.monotonic(), self._now()
        self.rate = rate


class ProcessIncarnation:
    """One run of a simulated process, from its start to its exit or crash. A restart creates another instance.

    `number` identifies it within the simulation. `process` is the process's name, which for a host's main process is the host's
    name. `failed(task, error)` is called when one of its tasks or callbacks raises.
    """

    __slots__ = ("clock", "dead", "failed", "held", "host", "number", "paused", "process")

    def __init__(
        self, host: str, process: str, number: int, clock: HostClock, failed: Callable[[str, BaseException], None]
    ) -> None:
        self.host = host
        self.process = process
        self.number = number
        self.clock = clock
        self.failed = failed
        self.dead = False
        self.paused = False
        self.held: list[SimHandle] = []

    def context(self) -> Context:
        """Return a `contextvars.Context` that marks callbacks as this process's, so that they stop when it dies or is paused."""
        context = copy_context()
        context.run(current_incarnation.set, self)
        return context


current_incarnation: ContextVar[ProcessIncarnation | None] = ContextVar("current_incarnation", default=None)


def environment_context() -> Context:
    """Return a `contextvars.Context` for the simulator's own callbacks, which run even if hosts crash or are paused."""
    context = copy_context()
    context.run(current_incarnation.set, None)
    return context
