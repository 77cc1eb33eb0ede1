"""The time in which this process ran: what consensus and the watch over the disk go by.

A process that stood still (paused, starved of the processor, one long turn) finds answers waiting that came in time. To count
those seconds against whoever sent them would depose leaders, and accuse disks, for this node's own absence. So the time between
two looks counts up to a bound. Safety hangs on no clock; others that waited meanwhile go by their own.
"""

from __future__ import annotations

from loggos.base.interfaces import Clock
from loggos.base.limits import PAUSE_COUNTED_MS_MAX


class PauseAwareClock:
    """ports.Clock. It moves on when `look` is called, every tick."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_read_s = clock.monotonic()
        self._now_s = self._last_read_s

    def advance(self) -> None:
        read_s = self._clock.monotonic()
        self._now_s += min(read_s - self._last_read_s, PAUSE_COUNTED_MS_MAX / 1000)
        self._last_read_s = read_s

    def monotonic(self) -> float:
        return self._now_s

    def wall_ms(self) -> int:
        return self._clock.wall_ms()
