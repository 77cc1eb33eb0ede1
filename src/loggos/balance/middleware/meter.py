"""Measures a server's own load: the requests in flight, and the expected latency of the next request.

Each latency is recorded under the number of other requests that were in flight at its arrival. The estimate is the median of the
recent samples for the current number, or for the nearest number that has any. So it follows a change of load immediately, whereas
a moving average would lag. Memory is bounded by METER_LEVELS_MAX × METER_SAMPLES_MAX.

Source: Wydrowski et al., "Load is not what you should balance: Introducing Prequal" (NSDI 2024), section 4.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple

from loggos.balance.types import LoadReport

METER_WINDOW_S: Final = 10.0  # older latency samples do not reflect a server's present speed
METER_SAMPLES_MAX: Final = 16  # samples per concurrency level: enough for a median that is stable but still adapts
METER_LEVELS_MAX: Final = 256  # concurrency levels that are tracked; with the samples, 4,096 pairs of floats


class RequestTicket(NamedTuple):
    """What the load meter remembers about a request in flight: when it arrived, and how many others were in flight then."""

    level: int  # the number of other requests in flight at its arrival
    started_s: float

    def without(self, waited_s: float, now_s: float) -> RequestTicket:
        """Return a copy of this record of a request with its start time moved `waited_s` seconds later, at most to `now_s`.

        Time that the server spent waiting for a slow client thus does not count as the server's latency.
        """
        return self._replace(started_s=min(self.started_s + waited_s, now_s))


class LatencySample(NamedTuple):
    """The latency of one completed request."""

    ended_s: float
    latency_s: float


class LoadMeter:
    """Measures a server's load. Call `started` and `finished` around every request, and `report` at any time.

    Latency samples expire after `window_s` seconds, and at most `samples` are kept for each number of requests in flight. Times
    are seconds of one monotonic clock. The meter is not thread-safe.
    """

    def __init__(self, *, window_s: float = METER_WINDOW_S, samples: int = METER_SAMPLES_MAX) -> None:
        assert window_s > 0 and samples > 0
        self._window_s = window_s
        self._samples = samples
        self._levels: dict[int, deque[LatencySample]] = {}
        self._in_flight = 0
        self._latest: LatencySample | None = None

    @property
    def in_flight(self) -> int:
        """The number of requests in flight."""
        return self._in_flight

    def started(self, now_s: float) -> RequestTicket:
        """Record the arrival of a request. Return a ticket, which must be passed to `finished` exactly once."""
        ticket = RequestTicket(min(self._in_flight, METER_LEVELS_MAX), now_s)
        self._in_flight += 1
        return ticket

    def finished(self, ticket: RequestTicket, now_s: float) -> None:
        """Stop counting a request as in flight, and record its latency. `ticket` is what `started` returned for that request."""
        assert self._in_flight > 0, "a request ended that never started"
        self._in_flight -= 1
        self._latest = LatencySample(now_s, now_s - ticket.started_s)
        level = self._levels.get(ticket.level)
        if level is None:
            level = self._levels[ticket.level] = deque(maxlen=self._samples)
        level.append(self._latest)

    def report(self, now_s: float, *, besides: int = 0) -> LoadReport:
        """Return the current load. Its `latency_s` is 0.0 until a request has completed.

        `besides` requests are not counted. Pass 1 to exclude the request whose response carries the report.
        """
        in_flight = max(self._in_flight - besides, 0)
        return LoadReport(in_flight, self._latency_s(in_flight, now_s))

    def _latency_s(self, in_flight: int, now_s: float) -> float:
        oldest_s = now_s - self._window_s
        for number in [number for number, level in self._levels.items() if level[-1].ended_s < oldest_s]:
            del self._levels[number]
        if not self._levels:
            return self._latest.latency_s if self._latest is not None else 0.0
        nearest = min(self._levels, key=lambda number: (abs(number - in_flight), -number))  # a tie goes to the higher level
        recent = sorted(sample.latency_s for sample in self._levels[nearest] if sample.ended_s >= oldest_s)
        middle = len(recent) // 2
        return recent[middle] if len(recent) % 2 else (recent[middle - 1] + recent[middle]) / 2
