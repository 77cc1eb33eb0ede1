"""Tells an overload from a burst. A burst, however large, ends by itself, and none of its requests is refused.

| the queue                                             | the order    | requests that were passed over |
|-------------------------------------------------------|--------------|--------------------------------|
| is being worked off, or the replicas have paused      | oldest first | wait                           |
| has grown for two intervals, or its visitors give up  | newest first | wait                           |
| has grown steeply for a second                        | newest first | wait                           |
| has more than ever before a bottleneck in replicas    | newest first | wait                           |
| has grown for four, or for two while many give up     | newest first | are refused                    |

A queue counts as growing only while the replicas answer, and only if it grows by more than chance explains.
Either state lasts until no request has been lost for CALM_S.
"""

from __future__ import annotations

from collections import deque
from itertools import pairwise
from math import inf, sqrt
from typing import Final, NamedTuple

SAMPLE_S: Final = 0.25
INTERVALS_S: Final = (1, 2, 6)  # the longer ones are for few or slow requests, and for slight overloads
INTERVALS_TO_REORDER: Final = 2
INTERVALS_TO_REFUSE: Final = 4  # a burst that takes a moment to arrive touches two or three
DEVIATIONS: Final = 2.5  # by which the excess must surpass what chance gives a service that is just busy
EVEN_SHARE: Final = 0.1  # of the largest growth in an interval, below which another interval's is mere chance
STEEP: Final = 4  # times the requests that were passed on. One second of such growth suffices for reordering.
STEEP_GROWTH_MIN: Final = 45
WAIT_S_MIN: Final = 1.0  # of the oldest request
BOTTLENECK_WAIT_S: Final = 0.7  # of the oldest request, after which it is passed over if it must also wait in the replica
LENGTH_MIN: Final = 50  # for refusing. A shorter queue that nobody leaves may be all that a pool of patient clients sends.
GAVE_UP_S: Final = 0.25  # a visitor who leaves earlier has changed their mind
LEAVERS_MIN: Final = 3
MANY_LEAVERS: Final = 10
PATIENCE_S_MIN: Final = 1.5
PATIENCE_S_MAX: Final = 3.0
CALM_S: Final = 3.0
FADING_S: Final = 15.0  # after which earlier latencies count half


class _Counts(NamedTuple):
    arrived: int
    passed: int
    answered: int
    at_replicas: int


def _growth(start: _Counts, end: _Counts) -> int:
    """Return by how much the queue has grown, without the requests that wait in it instead of at the replicas."""
    return (end.arrived - start.arrived) - (end.passed - start.passed) - max(start.at_replicas - end.at_replicas, 0)


class Overload:
    """The state of one queue. The caller counts the requests that have `arrived` in it, and those that it has `passed` on."""

    def __init__(self) -> None:
        self.arrived = 0
        self.passed = 0
        self.serves_newest = False
        self.refuses = False
        self._samples: deque[_Counts] = deque(maxlen=int(INTERVALS_TO_REFUSE * max(INTERVALS_S) / SAMPLE_S) + 1)
        self._sampled_s = -inf
        self._leavers = 0
        self._most = 0  # unanswered requests since a bottleneck was found. A pool of patient clients soon reaches its maximum.
        self._lost_s = -inf
        self._answered = 0
        self._latencies_s = 0.0  # their sum
        self._squares = 0.0
        self._fades_s = -inf

    def answered(self, latency_s: float, now_s: float) -> None:
        """Count an answer of a replica. A latency of 0 stands for one that says nothing about the request's own work."""
        self._answered += 1
        if now_s >= self._fades_s:
            self._fades_s = now_s + FADING_S
            self._latencies_s /= 2
            self._squares /= 2
        self._latencies_s += latency_s
        self._squares += latency_s * latency_s

    def _pause_s(self) -> float:
        """Return the latency of the request that a busy worker is likely to have. So long may a healthy service fall behind."""
        return self._squares / self._latencies_s if self._latencies_s else 0.0

    def left(self, waited_s: float, now_s: float) -> None:
        """Count a request whose visitor has left."""
        if waited_s >= GAVE_UP_S:
            self._leavers += 1
            self._lost_s = now_s
            self.serves_newest |= self._leavers >= LEAVERS_MIN

    @property
    def patience_s(self) -> float:
        """The wait after which a request that was passed over is refused. Slow requests free their places less often."""
        return min(max(self._pause_s(), PATIENCE_S_MIN), PATIENCE_S_MAX)

    def refused(self, now_s: float) -> None:
        """Note that requests were refused."""
        self._lost_s = now_s

    def tick(self, now_s: float, length: int, at_replicas: int, oldest_wait_s: float, has_bottleneck: bool) -> None:
        """Update the state. A service `has_bottleneck` if a queue has grown inside its replicas."""
        if now_s - self._lost_s > CALM_S:
            self.serves_newest = self.refuses = False
            self._leavers = 0
        if now_s - self._sampled_s > CALM_S:  # the queue has been empty
            self._samples.clear()
            self._sampled_s = now_s - SAMPLE_S
        while now_s >= self._sampled_s + SAMPLE_S:
            self._sampled_s += SAMPLE_S
            self._samples.append(_Counts(self.arrived, self.passed, self._answered, at_replicas))
        if has_bottleneck and oldest_wait_s > BOTTLENECK_WAIT_S and length + at_replicas > self._most:
            self.serves_newest = True
            self._lost_s = now_s
        self._most = max(self._most, length + at_replicas) if has_bottleneck else 0
        if self.refuses or oldest_wait_s < WAIT_S_MIN:
            return
        intervals_s = [each for each in INTERVALS_S if each >= min(self._pause_s(), max(INTERVALS_S))]
        if length >= LENGTH_MIN or self._leavers >= LEAVERS_MIN:
            self.refuses = any(self._has_grown(each, INTERVALS_TO_REFUSE) for each in intervals_s)
        if self._leavers >= MANY_LEAVERS:
            self.refuses |= any(self._has_grown(each, INTERVALS_TO_REORDER) for each in INTERVALS_S)
        if self.refuses or self._is_steep() or any(self._has_grown(each, INTERVALS_TO_REORDER) for each in intervals_s):
            self.serves_newest = True
            self._lost_s = now_s

    def _is_steep(self) -> bool:
        """Return whether, throughout the last second, the queue has got several times the requests that it has passed on."""
        samples = list(self._samples)[-int(1 / SAMPLE_S) - 1 :]
        first, last = samples[0], samples[-1]
        growths = [_growth(start, end) for start, end in pairwise(samples)]
        is_large = sum(growths) >= max(STEEP * (last.passed - first.passed), STEEP_GROWTH_MIN)
        return is_large and last.answered > first.answered and min(growths) > EVEN_SHARE * max(growths)

    def _has_grown(self, interval_s: float, intervals: int) -> bool:
        """Return whether the queue has got more requests than it has passed on in each of the last intervals.

        A pause of the replicas for half an interval is another cause.
        """
        stride = int(interval_s / SAMPLE_S)
        samples = list(reversed(self._samples))[: intervals * stride + 1]
        ends = samples[::stride]
        has_paused = any(end.answered == start.answered for end, start in zip(samples, samples[stride // 2 :], strict=False))
        if len(ends) <= intervals or has_paused:
            return False
        growths = [_growth(start, end) for end, start in pairwise(ends)]
        if min(growths) <= max(EVEN_SHARE * max(growths), 0):
            return False
        return _growth(ends[-1], ends[0]) >= DEVIATIONS * sqrt(ends[0].passed - ends[-1].passed + 1)
