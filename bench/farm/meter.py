"""The load meter of a simulated server: requests in flight, and the expected latency of the next request.

The estimate matches the middleware's `LoadMeter`, except that samples do not expire. It is the median latency of recent requests
that arrived at the current concurrency, or else at the nearest one with samples, preferring the higher. Samples are kept sorted,
because a simulation asks for the median millions of times. A test compares the two meters.

Source: Wydrowski et al., "Load is not what you should balance: Introducing Prequal" (NSDI 2024), section 4.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from typing import Any, Protocol

from loggos.balance.middleware.meter import METER_LEVELS_MAX, METER_SAMPLES_MAX
from loggos.balance.types import LoadReport


class Meter(Protocol):
    """The interface of a server's load meter."""

    def started(self, now_s: float) -> Any:
        """Record the arrival of a request. Return a ticket, which must be passed to `finished` exactly once."""
        ...

    def finished(self, ticket: Any, now_s: float) -> None:
        """Record that a request to a simulated server has completed or failed. `ticket` is what `started` returned for it."""
        ...

    def report(self, now_s: float) -> LoadReport:
        """Return the simulated server's load: its requests in flight, and the expected latency of the next request."""
        ...


class _Level:
    """The latest latencies of the requests that arrived while a given number of others were in flight, and their median."""

    __slots__ = ("in_order", "latest", "median_s")

    def __init__(self) -> None:
        self.latest: deque[float] = deque()
        self.in_order: list[float] = []
        self.median_s = 0.0

    def add(self, latency_s: float) -> None:
        in_order = self.in_order
        if len(in_order) == METER_SAMPLES_MAX:
            del in_order[bisect_left(in_order, self.latest.popleft())]
        self.latest.append(latency_s)
        insort(in_order, latency_s)
        middle = len(in_order) // 2
        self.median_s = in_order[middle] if len(in_order) % 2 else (in_order[middle - 1] + in_order[middle]) / 2


class SimulatedMeter:
    """Measures a simulated server's requests in flight and expected latency, for its load reports."""

    __slots__ = ("_in_flight", "_levels")

    def __init__(self) -> None:
        self._in_flight = 0
        self._levels: dict[int, _Level] = {}

    def started(self, now_s: float) -> tuple[int, float]:
        level = self._in_flight
        self._in_flight = level + 1
        return level, now_s

    def finished(self, ticket: tuple[int, float], now_s: float) -> None:
        assert self._in_flight > 0, "a request ended that never started"
        self._in_flight -= 1
        number, started_s = ticket
        number = min(number, METER_LEVELS_MAX)
        level = self._levels.get(number)
        if level is None:
            level = self._levels[number] = _Level()
        level.add(now_s - started_s)

    def report(self, now_s: float) -> LoadReport:
        in_flight = self._in_flight
        levels = self._levels
        level = levels.get(in_flight)
        if level is None:
            if not levels:
                return LoadReport(in_flight, 0.0)
            level = levels[min(levels, key=lambda number: (abs(number - in_flight), -number))]
        return LoadReport(in_flight, level.median_s)
