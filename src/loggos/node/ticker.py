"""The one frequent timer of a control process. It drives the consensus engine and the services' periodic checks.

A wake-up costs far more CPU than a check, and heartbeats wake every node anyway. So an idle leader ticks when its heartbeat is
due, and an idle follower when that arrives. The follower's own timer fires only if the heartbeat is late.
The reasons are in docs/decisions/performance.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from loggos.base.interfaces import Environment
from loggos.base.limits import HEARTBEAT_MS
from loggos.node.alarm import Alarm

TICK_MS: Final = 10  # between two ticks while the replica has work
TICK_MS_MAX: Final = HEARTBEAT_MS + TICK_MS  # well below PAUSE_COUNTED_MS_MAX, so that a sleep never looks like a pause
_EARLY_S: Final = (HEARTBEAT_MS - TICK_MS) / 1000
_HOOKS_LATE_S: Final = (HEARTBEAT_MS + TICK_MS / 2) / 1000


class Ticker:
    """Schedules the calls of `tick`. Each of `hooks` is called with the monotonic time, about every HEARTBEAT_MS."""

    def __init__(self, env: Environment, tick: Callable[[], None]) -> None:
        self._alarm = Alarm(env.loop, tick)
        self.hooks: list[Callable[[float], None]] = []
        self._hooks_ran_s = env.clock.monotonic()
        self.is_idle = False  # the next tick is more than TICK_MS away, so the engine's clock may be behind
        self.early_s = 0.0  # from this time on, a follower that is awake anyway ticks without waiting for the timer

    def hurry(self) -> None:
        """Tick within TICK_MS, because there is work."""
        self.is_idle = False
        self._alarm.within(TICK_MS)

    def ticked(self, now_s: float, idle_ms: int) -> None:
        """Schedule the next tick, which is not needed for `idle_ms`. Run the hooks unless they can wait for it."""
        self.is_idle = idle_ms > TICK_MS
        self.early_s = now_s + _EARLY_S
        sleep_ms = min(idle_ms, TICK_MS_MAX) if self.is_idle else TICK_MS
        self._alarm.set(sleep_ms)
        if now_s + sleep_ms / 1000 > self._hooks_ran_s + _HOOKS_LATE_S:
            self._hooks_ran_s = now_s
            for hook in self.hooks:
                hook(now_s)
