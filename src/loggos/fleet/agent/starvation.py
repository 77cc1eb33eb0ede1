"""Measures how long one task is starved of CPU, for its checks and for the deadlines of its start.

The controller enforces those deadlines, and reads only the log. So while starvation has used up part of one, the task's `health`
ends with STARVED, and the controller waits. The mark is removed when the deadline has passed on the task's own clock.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from loggos.base.interfaces import Environment
from loggos.lib.task_clock import SAMPLE_S, TaskClock

STARVED_S_MIN: Final = 1.0  # less is not worth an entry on the log
MARK_AFTER_SHARE: Final = 0.5  # of a deadline; most starts are over by then, and the rest is for the report to arrive

ReadTaskStarvation = Callable[[int], Awaitable[float | None]]  # as `RunnerClient.starved_s`


class StarvationWatch:
    """Calls `on_change` when `is_excused` changes. Without `read`, the task's clock is the real one. Call `stop` when done."""

    def __init__(self, env: Environment, task: int, read: ReadTaskStarvation | None, on_change: Callable[[], None]) -> None:
        self.clock = TaskClock(env.clock.monotonic)
        self.is_excused = False  # the deadline in the controller must wait
        self._env = env
        self._on_change = on_change
        self._limit_ms = 0
        self._timing: asyncio.Task[None] | None = None
        self._measuring: asyncio.Task[None] | None = None
        if read:
            self._measuring = env.spawner.spawn(self.clock.follow(partial(read, task)), f"starvation-{task}")

    def set_deadline(self, limit_ms: int) -> None:
        """Begin to follow a deadline of this length, unless that is under way. With 0, the task has none."""
        if limit_ms == self._limit_ms or self._measuring is None:
            return
        if self._timing is not None:
            self._timing.cancel()
        self._limit_ms = limit_ms
        self.is_excused = False
        self._timing = self._env.spawner.spawn(self._follow_deadline(limit_ms / 1000), "start-deadline") if limit_ms else None

    def stop(self) -> None:
        """End the measurements."""
        self.set_deadline(0)
        if self._measuring is not None:
            self._measuring.cancel()

    async def _follow_deadline(self, limit_s: float) -> None:
        clock = self.clock
        began_s = clock.monotonic()
        starved_before_s = clock.starved_s
        while (own_s := clock.monotonic() - began_s) < limit_s:
            starved_s = clock.starved_s - starved_before_s
            real_s = own_s + starved_s
            self._excuse(starved_s >= STARVED_S_MIN and real_s >= MARK_AFTER_SHARE * limit_s)
            clock.watch()
            await asyncio.sleep(SAMPLE_S)
        self._excuse(False)

    def _excuse(self, is_excused: bool) -> None:
        if is_excused != self.is_excused:
            self.is_excused = is_excused
            self._on_change()
