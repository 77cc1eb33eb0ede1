"""Counts the connections that PostgreSQL refuses at a connection limit, for the instance's health check.

PostgreSQL has no statistic for refusals, and only logs each one. So the server's log is passed through this module.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from threading import Event
from typing import IO, Final

WINDOW_S: Final = 10  # The rate is averaged over at least this long.
LINE_BYTES_MAX: Final = 64 << 10  # a longer line is copied in pieces
# This matches, after an optional SQLSTATE, the errors for reserved slots, max_connections, and a role's or a database's limit.
_REFUSAL: Final = re.compile(rb"FATAL:  (\w{5}: )?(remaining connection slots|sorry, too many clients|too many connections for)")
_FATAL: Final = re.compile(rb"(?:FATAL|PANIC):  (?!(?:\w{5}: )?the database system is)(.+)")  # but not for an early client
_DETAIL: Final = re.compile(rb"DETAIL:  (.+)")


class Refusals:
    """Counts refusals in the log. One thread runs `copy_log`, and another calls `rate`."""

    def __init__(self) -> None:
        self.lines = 0  # This counts all log lines, so that other code can notice that the server has logged something.
        self.last_fatal = ""  # PostgreSQL's last fatal error, which says why a start has failed
        # Every log line sets this event, which wakes the health check.
        self.has_logged = Event()
        self.listeners: list[Callable[[], None]] = []  # Each is called for every line, and must not block.
        self._count = 0
        # Each reading is a time and the count at that time. Of the readings that are WINDOW_S old, only the latest is kept.
        self._readings: deque[tuple[float, int]] = deque()

    def copy_log(self, source: IO[bytes], sink: IO[bytes]) -> None:
        """Pass PostgreSQL's log on until it ends, and count the refusals in it."""
        fatal = None  # the match in the previous line
        while line := source.readline(LINE_BYTES_MAX):
            self.lines += 1
            self.has_logged.set()
            for listener in self.listeners:
                listener()
            if _REFUSAL.search(line):
                self._count += 1
            detail = _DETAIL.search(line)
            if fatal and detail:
                self.last_fatal += f": {detail[1].decode(errors='replace')}"
            if fatal := _FATAL.search(line):
                self.last_fatal = fatal[1].decode(errors="replace")
            with suppress(OSError):  # Reading continues even if the sink fails, because PostgreSQL would block on a full pipe.
                sink.write(line)
                sink.flush()

    def rate(self, now_s: float) -> float:
        """Return the recent refusals per second, given a monotonic time."""
        readings = self._readings
        readings.append((now_s, self._count))
        while len(readings) > 1:
            second_s, _ = readings[1]
            if second_s > now_s - WINDOW_S:
                break
            readings.popleft()
        first_s, first_count = readings[0]
        _, last_count = readings[-1]
        return (last_count - first_count) / max(now_s - first_s, WINDOW_S)
