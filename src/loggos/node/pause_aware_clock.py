"""A clock that counts only the time in which this process was running. Consensus and the disk watchdog use it.

After a pause (a stopped process, CPU starvation, one long callback), a process finds replies that arrived in time. Counting the
pause against their senders would depose leaders and blame disks for this node's own absence. So the time between two readings
counts only up to a limit. Safety does not depend on any clock, and the other nodes use their own.
"""

from __future__ import annotations

from typing import Final

from loggos.base.interfaces import Clock

# at most this much of the time between two ticks counts towards timeouts; the rest is this node's own pause, during which replies
# went unread. It is far above a tick (10 ms), so that a busy node still notices silent peers
PAUSE_COUNTED_MS_MAX: Final = 100


class PauseAwareClock:
    """A clock that does not count long pauses of this process. Its monotonic time moves only when `advance` is called."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._last_read_s = clock.monotonic()
        self._now_s = self._last_read_s

    def advance(self) -> float:
        """Add the real time since the last call, capped so that a pause of the process barely counts, and return the time."""
        read_s = self._clock.monotonic()
        self._now_s += min(read_s - self._last_read_s, PAUSE_COUNTED_MS_MAX / 1000)
        self._last_read_s = read_s
        return self._now_s

    def monotonic(self) -> float:
        """Return the monotonic time in seconds, without long pauses of this process, as of the last call of `advance`."""
        return self._now_s

    def wall_ms(self) -> int:
        """Return the unmodified wall-clock time in milliseconds."""
        return self._clock.wall_ms()
