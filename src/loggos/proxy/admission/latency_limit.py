"""Limits the unanswered requests at a bottleneck inside replicas, such as a pool of connections in an asynchronous server.

A *replica* is one running copy of a service, and each node has a reverse proxy in front of the replicas. A proxy keeps one such
limit for each service, and one for each *page* (the requests whose paths begin alike). The limit is found from latencies:

1. There is no limit until the `BacklogDetector` has *proven* a queue from rising latencies. While the detector only suspects a
   sudden flood of requests, the limit is the number of requests that have been sent already, and ends with the suspicion.
2. A proven limit is tested for as long as it holds requests back. It alternates between a *high phase* at its value and a *low
   phase* at half of that. If the latency halves too, the requests only wait for each other, and the limit falls. If the latency
   stays, the limit rises. The phases follow the wall clock, so that all proxies make the test together.
3. The limit ends when it has not been needed for a while.

A request is *overtaken* if one that was sent later has been answered. An overtaken request that stays open for long, as a long
poll does, is *parked*: it waits for something else than the bottleneck, and stops counting.

The proxies must test together: one that halved its limit alone would only give its share to the others, and find no queue.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from math import ceil, inf
from typing import Final

from loggos.proxy.admission.backlog_detector import BacklogDetector

LIMIT_MIN: Final = 2  # requests, so that the low phase still allows 1
UNNEEDED_S: Final = 1.5  # A limit ends after this time unused. Long polls could otherwise fill one that a burst has left behind.

# An answer within both of these has bypassed the bottleneck, as through a cache, and is ignored.
BYPASS_S: Final = 0.1
BYPASS_SHARE: Final = 1 / 4  # of the other requests' latency

# The phases of the test.
PHASE_S: Final = 2.0  # the shortest phase
PHASE_LATENCIES: Final = 1.5  # A phase must last for this many latencies,
PHASE_FACTOR: Final = 4  # and is multiplied by this until it does.
SETTLING: Final = 0.4  # the first share of a phase, which is not sampled, because the requests of other pages still adjust to it
# A limit counts as needed for this many phases after it was reached, which spans the low phase after a high phase.
NEEDED_PHASES: Final = 1.5

# How the test changes the limit. The ratio is the low phase's latency divided by the high phase's.
RATIO: Final = 0.6  # At this ratio, half the limit just keeps the bottleneck busy, and the limit stays.
RATIO_MIN: Final = 1 / 2  # Half the limit can at most halve the latency.
SLACK_S: Final = 0.02  # This is added to the low phase's latency, so that a fast service keeps a generous limit.
CHANGE_MAX: Final = 3.0  # the largest factor by which one test raises the limit
SAMPLES_MIN: Final = 4  # The limit changes only if each phase has this many latency samples.
SAMPLES_FOR_HALF_A_STEP: Final = 4  # Few samples are noisy. With this many, half of the change is applied, on a log scale.

# When a request is parked.
PARKED_LATENCIES: Final = 4.0  # It has taken this many times as long as others,
PARKED_S_MIN: Final = 1.0  # and at least this long.
BACKLOG_S: Final = 4.0  # A request that has not been overtaken gets this much more time.

# A young limit rests on few answers, and may be far too low. The replica is evidently working on the overtaken requests, and so
# on a few times as many others. So a young limit is at least OVERTAKEN_FACTOR times the overtaken requests.
YOUNG_S: Final = 2.0
OVERTAKEN_FACTOR: Final = 4


@dataclass(slots=True)
class _Mean:
    """The latencies that were sampled in one phase."""

    count: int = 0
    total_s: float = 0.0

    @property
    def mean_s(self) -> float:
        return self.total_s / self.count


class LatencyLimit:
    """Counts and limits the requests of one proxy to a service, or to one of its pages, until their responses begin."""

    def __init__(self, now_s: float) -> None:
        self.requests: dict[Hashable, float] = {}  # the unanswered requests, with the times at which they were sent
        self.detector = BacklogDetector(self.requests, now_s)
        self.limit = inf  # the number of requests that the present phase allows
        self.is_limited = False
        self.is_proven = False  # the limit rests on more than a suspicion
        self._slow_until_s = -inf  # Until this time requests are known to be slow, so a quick answer has bypassed the bottleneck.
        self._high = 0.0  # the limit in the high phase, before rounding
        self._is_low = False  # whether the present phase is the low phase
        self._settled_s = 0.0  # from when the latency shows the present phase
        self._needed_s = -inf  # when the limit was last reached in a high phase
        self._ends_s = 0.0  # when the limit ends, unless it is reached again
        self._young_until_s = 0.0
        # The requests that filled the limit, each with the samples of its phase. Only their latencies show the limit's effect.
        self._tested: dict[Hashable, _Mean] = {}
        self._low_samples = _Mean()
        self._high_samples = _Mean()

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
        others_are_slow = now_s < self._slow_until_s
        if others_are_slow and latency_s < min(BYPASS_S, BYPASS_SHARE * self.detector.latency_s):
            return
        self._slow_until_s = now_s + PARKED_S_MIN + latency_s
        if samples is not None:
            samples.count += 1
            samples.total_s += latency_s
        first_limit = self.detector.answered(sent_s, now_s)
        if first_limit and not self.is_proven:
            self._begin(first_limit, now_s)

    def dropped(self, request: Hashable, now_s: float) -> None:
        """Stop counting a request that got no answer, if it is counted."""
        sent_s = self.requests.pop(request, None)
        self._tested.pop(request, None)
        if sent_s is None:
            return
        slow_for_s = min(now_s - sent_s, PARKED_S_MIN)
        self._slow_until_s = max(self._slow_until_s, now_s + slow_for_s)
        first_limit = self.detector.dropped(sent_s, now_s)
        if first_limit and not self.is_proven:
            self._begin(first_limit, now_s)

    def join(self, part: LatencyLimit, now_s: float) -> None:
        """Begin a limit for the whole service, because `part`, the limit of one of its pages, has just been proven.

        A detector's *backlog* is the unanswered requests that have not been overtaken. If the service's backlog is smaller than
        the page's, other pages overtake that page and so do not share its bottleneck, and nothing happens. Otherwise the service
        gets the page's limit, scaled by the ratio of the backlogs.
        """
        backlog = self.detector.sent_after(self.detector.front_s)
        part_backlog = part.detector.sent_after(part.detector.front_s)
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
        """Change the limit, and begin its test again."""
        self._high = max(limit, LIMIT_MIN)
        self._low_samples = _Mean()
        self._high_samples = _Mean()
        self._enter(is_low=self._is_low)

    def _enter(self, *, is_low: bool) -> None:
        """Enter a phase. The limit is rounded up to an even number, so that the low phase has exactly half of it."""
        self._is_low = is_low
        half = ceil(self._high / 2)
        self.limit = half if is_low else 2 * half

    def scale(self, factor: float) -> None:
        """Multiply the limit, because replicas were added."""
        if self.is_limited:
            self._set(self._high * factor)

    def tick(self, now_s: float, wall_s: float) -> None:
        """Change the phase, and adapt or end the limit. Call it many times a second while `is_limited`."""
        if now_s < self._young_until_s:
            least = OVERTAKEN_FACTOR * self.detector.overtaken()
            if least > self._high:
                self._set(least)
        if not self.is_proven:
            if not self.detector.flood.suspects(now_s):
                self._end()
            return
        self._forget_parked(now_s)
        if self.is_full and not self._is_low:
            self._needed_s = now_s
        if self.is_full:
            self._ends_s = now_s + UNNEEDED_S
        if now_s > self._ends_s:
            self._end()
            self.detector.expect_return(now_s)
            return
        self._follow_phases(now_s, wall_s)

    def _follow_phases(self, now_s: float, wall_s: float) -> None:
        """Enter the phase that the wall clock asks for. A limit that holds no request back stays in its high phase."""
        phase_s = PHASE_S
        while phase_s < PHASE_LATENCIES * self.detector.latency_s:
            phase_s *= PHASE_FACTOR
        is_needed = now_s - self._needed_s < NEEDED_PHASES * phase_s
        is_time_for_low = wall_s % (2 * phase_s) < phase_s
        is_low = is_needed and is_time_for_low
        if is_low != self._is_low:
            self._settled_s = now_s + SETTLING * phase_s
            self._enter(is_low=is_low)
            self._adapt()

    def _adapt(self) -> None:
        """Raise or lower the limit by comparing the latencies of the two phases, if both have enough samples."""
        low = self._low_samples
        high = self._high_samples
        count = min(low.count, high.count)
        if count < SAMPLES_MIN or not high.total_s:
            return
        ratio = max((low.mean_s + SLACK_S) / high.mean_s, RATIO_MIN)
        # A ratio above RATIO raises the limit, and a ratio below lowers it. Squaring enlarges the step in both directions.
        change = min((ratio / RATIO) ** 2, CHANGE_MAX)
        confidence = count / (count + SAMPLES_FOR_HALF_A_STEP)  # from 0 to 1
        self._set(self._high * change**confidence)

    def _forget_parked(self, now_s: float) -> None:
        """Stop counting old requests, such as long polls."""
        age_s = max(PARKED_S_MIN, PARKED_LATENCIES * self.detector.latency_s)
        parked = []
        for request, sent_s in self.requests.items():
            is_overtaken = sent_s <= self.detector.front_s
            parked_age_s = age_s if is_overtaken else age_s + BACKLOG_S
            if now_s - sent_s < parked_age_s:
                break  # The following requests are younger.
            parked.append(request)
        for request in parked:
            del self.requests[request]
            self._tested.pop(request, None)
