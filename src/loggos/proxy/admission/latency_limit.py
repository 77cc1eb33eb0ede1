"""Limits the requests at a bottleneck that pings do not show, such as a pool of connections inside an asynchronous server.

There is no limit until backlog_detector.py finds a queue. The limit is then tested for as long as it holds requests back: it
alternates between its value and half of that. If the latency halves too, the requests only wait for each other, and the limit
falls. If the latency stays, it rises. The phases follow the wall clock, so that all proxies make the test together. The limit
ends when it has not been needed for a while.

While a flood is only suspected, the limit is the requests that have been sent already. It ends with the suspicion.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from math import ceil, inf
from typing import Final

from loggos.proxy.admission.backlog_detector import BacklogDetector

LIMIT_MIN: Final = 2
BYPASS_S: Final = 0.1  # an answer within this time, and within BYPASS_SHARE of the others' latency, came from a cache or the like
BYPASS_SHARE: Final = 1 / 4
PHASE_S: Final = 2.0  # or a power of PHASE_FACTOR times that, so that it lasts for PHASE_LATENCIES
PHASE_FACTOR: Final = 4
PHASE_LATENCIES: Final = 1.5
SETTLING: Final = 0.4  # of a phase, during which the requests of other pages adjust to it
SAMPLES_MIN: Final = 4  # in each phase
SAMPLES_FOR_HALF_A_STEP: Final = 4  # few samples are noisy, and change the limit less
RATIO: Final = 0.6  # of the two phases' latencies, at which half the limit just keeps the bottleneck busy
SLACK_S: Final = 0.02  # so that a fast service keeps a generous limit
CHANGE_MAX: Final = 3.0
PARKED_LATENCIES: Final = 4.0  # an overtaken request that has taken this many times as long as others waits for something else
PARKED_S_MIN: Final = 1.0
BACKLOG_S: Final = 4.0  # by which a request of the backlog may be older than that
YOUNG_S: Final = 2.0  # for which a limit rests on few answers
OVERTAKEN_FACTOR: Final = 4  # for a young limit. Overtaken requests are being worked on, and so are a few times as many others.
UNNEEDED_S: Final = 1.5  # after which a limit ends. Long polls could otherwise fill the limit that a burst has left behind.


@dataclass(slots=True)
class _Mean:
    count: int = 0
    total_s: float = 0.0


class LatencyLimit:
    """The requests of one proxy to a service, or to one of its pages, until their responses begin."""

    def __init__(self, now_s: float) -> None:
        self.requests: dict[Hashable, float] = {}  # with the times at which they were sent
        self.detector = BacklogDetector(self.requests, now_s)
        self.limit = inf  # in the present phase
        self.is_limited = False
        self.is_proven = False  # the limit rests on more than a suspicion
        self._slow_until_s = -inf  # quick answers are the exception until then
        self._high = 0.0
        self._is_low = False
        self._settled_s = 0.0  # from when the latency shows the present phase
        self._needed_s = -inf  # when the whole limit last held a request back
        self._ends_s = 0.0
        self._young_until_s = 0.0
        self._tested: dict[Hashable, _Mean] = {}  # the requests that filled the limit, with the samples of their phase
        self._low_samples, self._high_samples = _Mean(), _Mean()

    @property
    def is_full(self) -> bool:
        """Whether a further request must wait."""
        return len(self.requests) >= self.limit

    def sent(self, request: Hashable, now_s: float) -> None:
        """Count a request."""
        self.requests[request] = now_s
        if not self.is_limited and self.detector.begins_to_suspect(now_s):
            self._begin(len(self.requests), now_s, is_proven=False)
        if self.is_limited and self.is_full:
            if now_s >= self._settled_s:
                self._tested[request] = self._low_samples if self._is_low else self._high_samples
            if not self._is_low:
                self._needed_s = now_s

    def answered(self, request: Hashable, now_s: float) -> None:
        """Stop counting a request whose response has begun, if it is counted."""
        sent_s = self.requests.pop(request, None)
        if sent_s is None:
            return
        latency_s = now_s - sent_s
        samples = self._tested.pop(request, None) if self._tested else None
        if now_s < self._slow_until_s and latency_s < min(BYPASS_S, BYPASS_SHARE * self.detector.latency_s):
            return
        self._slow_until_s = now_s + PARKED_S_MIN + latency_s
        if samples is not None:
            samples.count += 1
            samples.total_s += latency_s
        found = self.detector.answered(sent_s, now_s)
        if found and not self.is_proven:
            self._begin(found, now_s)

    def dropped(self, request: Hashable, now_s: float) -> None:
        """Stop counting a request that got no answer, if it is counted."""
        sent_s = self.requests.pop(request, None)
        self._tested.pop(request, None)
        if sent_s is None:
            return
        self._slow_until_s = max(self._slow_until_s, now_s + min(now_s - sent_s, PARKED_S_MIN))
        found = self.detector.dropped(sent_s, now_s)
        if found and not self.is_proven:
            self._begin(found, now_s)

    def join(self, part: LatencyLimit, now_s: float) -> None:
        """Begin a limit, too, if a part of these requests has just got one, and the others do not overtake that part."""
        backlog, part_backlog = (each.detector.sent_after(each.detector.front_s) for each in (self, part))
        if not self.is_proven and backlog >= part_backlog > 0:
            self._begin(part._high * backlog / part_backlog, now_s)

    def _begin(self, limit: float, now_s: float, *, is_proven: bool = True) -> None:
        self.is_limited = True
        self.is_proven = is_proven
        self._is_low = False
        self._young_until_s = now_s + YOUNG_S
        self._ends_s = now_s + UNNEEDED_S
        self._set(limit)

    def _end(self) -> None:
        self.is_limited = self.is_proven = False
        self.limit = inf

    def _set(self, limit: float) -> None:
        self._high = max(limit, LIMIT_MIN)
        self._low_samples, self._high_samples = _Mean(), _Mean()
        self._enter(is_low=self._is_low)

    def _enter(self, *, is_low: bool) -> None:
        self._is_low = is_low
        half = ceil(self._high / 2)
        self.limit = half if is_low else 2 * half

    def scale(self, factor: float) -> None:
        """Multiply the limit, because replicas were added."""
        if self.is_limited:
            self._set(self._high * factor)

    def tick(self, now_s: float, wall_s: float) -> None:
        """Change the phase, and adapt or end the limit. Call it many times a second while `is_limited`."""
        if now_s < self._young_until_s and (least := OVERTAKEN_FACTOR * self.detector.overtaken()) > self._high:
            self._set(least)
        if not self.is_proven:
            if not self.detector.flood.suspects(now_s):
                self._end()
            return
        phase_s = PHASE_S
        while phase_s < PHASE_LATENCIES * self.detector.latency_s:
            phase_s *= PHASE_FACTOR
        self._forget_parked(now_s)
        if self.is_full and not self._is_low:
            self._needed_s = now_s
        if self.is_full:
            self._ends_s = now_s + UNNEEDED_S
        if now_s > self._ends_s:
            self._end()
            self.detector.expect_return(now_s)
            return
        is_needed = now_s - self._needed_s < 1.5 * phase_s  # so in the last high phase
        is_low = is_needed and wall_s % (2 * phase_s) < phase_s
        if is_low != self._is_low:
            self._settled_s = now_s + SETTLING * phase_s
            self._enter(is_low=is_low)
            self._adapt()

    def _adapt(self) -> None:
        low, high = self._low_samples, self._high_samples
        count = min(low.count, high.count)
        if count < SAMPLES_MIN or not high.total_s:
            return
        ratio = (low.total_s / low.count + SLACK_S) / (high.total_s / high.count)
        change = min((max(ratio, 1 / 2) / RATIO) ** 2, CHANGE_MAX)
        self._set(self._high * change ** (count / (count + SAMPLES_FOR_HALF_A_STEP)))

    def _forget_parked(self, now_s: float) -> None:
        """Stop counting old requests, such as long polls."""
        age_s = max(PARKED_S_MIN, PARKED_LATENCIES * self.detector.latency_s)
        parked = []
        for request, sent_s in self.requests.items():
            if now_s - sent_s < age_s + (BACKLOG_S if sent_s > self.detector.front_s else 0):
                break
            parked.append(request)
        for request in parked:
            del self.requests[request]
            self._tested.pop(request, None)
