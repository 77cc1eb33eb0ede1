"""Searches for the highest rate of requests at which a replica holds its objective. It does no I/O.

The caller asks for a `Trial`, sends the replica that load, and adds what happened as a `Step`. A step has *held* if few enough of
its requests were bad, and was *easy* if besides few of them had to wait.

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
WAITED_SHARE_MAX: Final = 0.1  # of the requests, which may wait longer than either of those two shares
BOLD_LATENCIES: Final = 1.5  # times the objective's latency, which half of the requests at the cap of another search may exceed
RAMP_REQUESTS: Final = 40  # While the rate grows, a step is long enough for these, within the following bounds.
RAMP_S_MIN: Final = 2.0
RAMP_S_MAX: Final = 5.0
STEP_S: Final = 8.0  # the length of any other step
STEP_LATENCIES: Final = 8  # for a slow service, the shortest step as a multiple of its latency
SETTLE_S: Final = 0.5  # at the start of a step, which is no evidence
WARM_UP_STEPS: Final = 2  # in which a cold replica may still fill its caches; later steps supersede them
CEILING_STEPS: Final = 3  # at the highest possible rate, after which a replica that keeps up gives a lower bound
NEAR_CEILING: Final = 0.85  # of that rate, from which a step counts as one of those
SCAN_RATIO: Final = 1.2  # between the rates that are predicted before a bisection
SLOWEST_SHARE: Final = 0.25  # of the lowest rate that was tried, below which nothing is predicted
PRECISION: Final = 1.005  # the ratio of the two bounds at which the bisection ends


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
        steps_at_ceiling = sum(step.rate >= NEAR_CEILING * self.ceiling for step in self.steps)
        return self.capacity.is_lower_bound and steps_at_ceiling >= CEILING_STEPS

    def next_trial(self) -> Trial:
        """Return the step to take next."""
        last = self.steps[-1].rate
        highest = min(last * (GENTLE_GROWTH if self._is_gentle else GROWTH), self.ceiling)
        is_growing = self._was_easy and last >= HELD_SHARE * max(step.rate for step in self.steps)
        rate = highest if is_growing else min(self._rate_near_capacity(), highest)
        span_s = STEP_S
        if is_growing and rate < self.ceiling:
            span_s = min(max(RAMP_REQUESTS / rate, RAMP_S_MIN), RAMP_S_MAX)
        usual_latency_s = min(self.steps[0].quantile_s(0.5), self._latency_s)
        return Trial(rate, max(span_s, STEP_LATENCIES * usual_latency_s), self.in_flight_max(rate))

    def _rate_near_capacity(self) -> float:
        """Return the predicted capacity, unless that is far below what the last step suggests."""
        last = self.steps[-1]
        if not self._has_held(last):
            lowest = max(last.rate, self.steps[0].rate) / GROWTH
        elif self._was_easy or self.capacity.is_lower_bound:
            # The model is cautious about numbers of requests in flight that it has not seen, and lower rates never show those.
            lowest = last.rate * EXPLORATION
        else:
            lowest = last.rate * HELD_SHARE
        return max(self.capacity.per_s, lowest)

    def in_flight_max(self, rate: float) -> int:
        """Return the cap on the requests in flight at a rate. Unless it is gentle, it lets the search see bad requests."""
        model = QueueModel(self.steps, rate)
        if self._is_gentle:
            allowed_s = self._after_waiting_s(GENTLE_WAITING_SHARE) / exp(model.drift)  # so that it holds in a slow stretch too
            return model.level_max(allowed_s, share=WAITED_SHARE_MAX)
        return model.level_max(BOLD_LATENCIES * self._latency_s, share=0.5) + 2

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
        have_few_waited = waited <= WAITED_SHARE_MAX * len(step.latencies_s) + 1
        self._was_easy = keeps_up and self._has_held(step) and have_few_waited

    def _has_held(self, step: Step) -> bool:
        return step.bad(self._latency_s) <= self._budget * len(step.latencies_s)

    def _holds(self, rate: float) -> bool:
        """Return whether the steps so far predict that the objective holds at a rate."""
        return QueueModel(self.steps, rate).bad_share(self._latency_s) <= self._budget

    def _conclude(self) -> Capacity:
        """Return the capacity that the steps so far predict: scan for a rate that holds, and then bisect.

        The scan goes downwards, because sparse evidence can speak against a low rate although a higher one holds.
        """
        low = high = max(step.rate for step in self.steps)
        while not self._holds(low):
            high = low
            low /= SCAN_RATIO
            if low < SLOWEST_SHARE * min(step.rate for step in self.steps):
                return Capacity(per_s=0.0, is_lower_bound=False, saturated_per_s=QueueModel(self.steps, low).top_per_s)
        is_lower_bound = low == high
        while high > PRECISION * low:
            middle = sqrt(low * high)
            if self._holds(middle):
                low = middle
            else:
                high = middle
        model = QueueModel(self.steps, low)
        return Capacity(low, is_lower_bound, model.top_per_s, model.drift)


def part_of_cap(cap: int, share: float) -> int:
    """Return the cap of a proxy that sends `share` of the requests.

    It is a standard deviation above its mean part. A proxy that held back requests before the replica had `cap` would smooth the
    arrivals, and the replica would seem to take more.
    """
    mean = cap * share
    deviation = sqrt(mean * (1 - share))
    return min(max(round(mean + deviation), 1), cap)
