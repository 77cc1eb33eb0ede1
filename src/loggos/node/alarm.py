"""A timer for periodic work whose period depends on the load.

A wake-up of a sleeping process costs far more CPU than the check that it runs. So idle components sleep for long, and an event
that gives them work moves their next check forward.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable


class Alarm:
    """A timer that calls `callback` once, at the earliest of the times that were requested since it last fired."""

    def __init__(self, loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
        self._loop = loop
        self._callback = callback
        self._timer: asyncio.TimerHandle | None = None
        self._due_s = math.inf

    def within(self, ms: int) -> None:
        """Make the timer fire in `ms` milliseconds, unless it is already set to fire sooner."""
        if self._loop.time() + ms / 1000 < self._due_s:
            self.set(ms)

    def set(self, ms: int) -> None:
        """Make the timer fire in `ms` milliseconds, and no sooner."""
        self.cancel()
        self._due_s = self._loop.time() + ms / 1000
        self._timer = self._loop.call_later(ms / 1000, self._fire)

    def cancel(self) -> None:
        """Cancel the timer, if it is set."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._due_s = math.inf

    def _fire(self) -> None:
        self._timer = None
        self._due_s = math.inf
        self._callback()
