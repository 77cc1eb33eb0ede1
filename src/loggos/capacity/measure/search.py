"""Chooses the rates that a measurement tries, and concludes from their steps. It does no I/O.

The rate first grows in short steps, until requests begin to wait. Each further step tries the rate at which queue_model.py
predicts that the objective just holds, so the evidence gathers where it is needed.
"""

from __future__ import annotations

from math import exp, sqrt
from typing import Final, NamedTuple

from loggos.capacity.measure.queue_model import QueueModel, Step
from loggos.fleet.specs.goal import Goal

GROWTH: Final = 2.0  # of the rate from one step to the next, at most
GENTLE_GROWTH: Final = 1.4  # the same, if visitors could suffer
EXPLORATION: Final = 1.1  # the growth after an easy step, although a higher rate was not easy
HELD_SHARE: Final = 0.85  # of a rate that has held, below which the next does not fall, whatever one stall has suggested
WAITING_SHARE: Final = 0.25  # of the time that the objective leaves for waiting; the rate stops growing when that is used
GENTLE_WAITING_SHARE: Final = 0.7  # the same, which a gentle search lets few requests exceed
RAMP_REQUESTS: Final = 40
RAMP_S: Final = (2.0, 5.0)  # the shortest and the longest step while the rate grows
STEP_S: Final = 8.0
STEP_LATENCIES: Final = 8  # for a slow service, the shortest step as a multiple of its latency
SETTLE_S: Final = 0.5  # at the start of a step, which is no evidence
WARM_UP_STEPS: Final = 2  # in which a cold replica may still fill its caches; later steps supersede them
CEILING_STEPS: Final = 3  # at the highest possible rate, after which a replica that keeps up gives a lower bound
SCAN_RATIO: Final = 1.2  # between the rates that are predicted before a bisection
SLOWEST_SHARE: Final = 0.25  # of the lowest rate that was tried, below which nothing is predicted


class Trial(NamedTuple):
    """A step to take. A request that arrives while `in_flight_max` are in flight is not sent to the replica."""

    rate: float
    span_s: float
    in_flight_max: int


class Capacity(NamedTuple):
    """The highest rate that holds the objective, which is 0 if none does, and the rate at which the replica saturates."""

    per_s: float
    is_lower_bound: bool
    saturated_per_s: float
    drift: float = 0.0  # as in `QueueModel`


class Search:
    """The search for one replica's capacity. `first` is a step under a light load, in which some request has ended.

    No trial exceeds `ceiling`, which the caller may change. If `is_gentle`, hardly any request misses the objective.
    `is_cold` says that the replica has just started.
    """

    def __init__(self, goal: Goal, first: Step, ceiling: float, *, is_gentle: bool, is_cold: bool = False) -> None:
        self.ceiling = ceiling
        self.steps = [first]
        self._latency_s = goal.planning_latency_s
        self._budget = 1 - goal.availability
        self._is_gentle = is_gentle
        self._is_cold = is_cold
        self._was_easy = True  # few requests of the last step had to wait
        self.capacity = self._conclude()

    @property
    def is_done(self) -> bool:
        """Whether further steps are of no use, because the replica keeps up with the highest rate that can be tried."""
        return self.capacity.is_lower_bound and sum(step.rate >= 0.85 * self.ceiling for step in self.steps) >= CEILING_STEPS

    def next_trial(self) -> Trial:
        """Return the step to take next."""
        last = self.steps[-1].rate
        highest = min(last * (GENTLE_GROWTH if self._is_gentle else GROWTH), self.ceiling)
        is_growing = self._was_easy and last >= HELD_SHARE * max(step.rate for step in self.steps)
        if not self._has_held(self.steps[-1]):
            lowest = max(last, self.steps[0].rate) / GROWTH
        else:  # the model is cautious about levels that it has not seen, and lower rates would never show it those
            lowest = last * (EXPLORATION if self._was_easy or self.capacity.is_lower_bound else HELD_SHARE)
        rate = highest if is_growing else min(max(self.capacity.per_s, lowest), highest)
        is_short = is_growing and rate < self.ceiling
        span_s = min(max(RAMP_REQUESTS / rate, RAMP_S[0]), RAMP_S[1]) if is_short else STEP_S
        span_s = max(span_s, STEP_LATENCIES * min(self.steps[0].quantile_s(0.5), self._latency_s))
        return Trial(rate, span_s, self.in_flight_max(rate))

    def in_flight_max(self, rate: float) -> int:
        """Return the cap on the requests in flight at a rate. Unless it is gentle, it lets the search see bad requests."""
        model = QueueModel(self.steps, rate)
        if self._is_gentle:
            return model.level_max(self._after_waiting_s(GENTLE_WAITING_SHARE) / exp(model.drift), 0.1)  # also in a slow stretch
        return model.level_max(1.5 * self._latency_s, 0.5) + 2

    def _after_waiting_s(self, share: float) -> float:
        """Return the latency of a request that has used a share of the time which the objective leaves for waiting."""
        unloaded_s = min(self.steps[0].quantile_s(0.9), self._latency_s)
        return unloaded_s + share * (self._latency_s - unloaded_s)

    def add(self, step: Step) -> None:
        """Take a step's evidence."""
        self.steps.append(step)
        if self._is_cold and len(self.steps) > 2 * WARM_UP_STEPS:
            for early in self.steps[:WARM_UP_STEPS]:
                early.is_warm_up = True
        self.capacity = self._conclude()
        waited = step.bad(self._after_waiting_s(WAITING_SHARE))
        keeps_up = step.served_per_s > step.rate / GROWTH
        self._was_easy = keeps_up and self._has_held(step) and waited <= 0.1 * len(step.latencies_s) + 1

    def _has_held(self, step: Step) -> bool:
        return step.bad(self._latency_s) <= self._budget * len(step.latencies_s)

    def _holds(self, rate: float) -> bool:
        return QueueModel(self.steps, rate).bad_share(self._latency_s) <= self._budget

    def _conclude(self) -> Capacity:
        """Search from above, because sparse evidence can speak against a low rate although a higher one holds."""
        low = high = max(step.rate for step in self.steps)
        while not self._holds(low):
            low, high = low / SCAN_RATIO, low
            if low < SLOWEST_SHARE * min(step.rate for step in self.steps):
                return Capacity(0.0, False, QueueModel(self.steps, low).top_per_s)
        is_lower_bound = low == high
        while high > 1.005 * low:
            middle = sqrt(low * high)
            low, high = (middle, high) if self._holds(middle) else (low, middle)
        model = QueueModel(self.steps, low)
        return Capacity(low, is_lower_bound, model.top_per_s, model.drift)


def part_of_cap(cap: int, share: float) -> int:
    """Return the cap of a proxy that sends `share` of the requests.

    It is a standard deviation above its mean part. A proxy that held back requests before the replica had `cap` would smooth the
    arrivals, and the replica would seem to take more.
    """
    return min(max(round(cap * share + sqrt(cap * share * (1 - share))), 1), cap)
