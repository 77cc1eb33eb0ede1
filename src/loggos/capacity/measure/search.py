"""Searches for the highest rate of requests at which a replica meets its objective, for `loggos plan measure`. It does no I/O.

The *objective* is a latency, and the share of requests that must succeed within it. Any other request is *bad*. The caller asks
for a `Trial`, sends the replica that load, and adds what happened as a `Step`. A step has *held* if few enough of its requests
were bad. It was *easy* if, in addition, few of them had to wait.

The rate first grows in short steps, until requests begin to wait. Each further step tries the rate at which a queueing model
(`QueueModel`) predicts that the objective just holds, so the evidence gathers where it is needed.

A search is *gentle* if real users could be affected. It then grows more slowly, and sets a low *cap* on the requests in flight.
The *waiting allowance* is the objective's latency minus the latency of the unloaded replica.
"""

from __future__ import annotations

from math import exp, sqrt
from typing import Final, NamedTuple

from loggos.capacity.measure.queue_model import QueueModel, Step
from loggos.fleet.specs.goal import Goal

GROWTH: Final = 2.0  # The rate grows by at most this factor from one step to the next.
GENTLE_GROWTH: Final = 1.4  # replaces GROWTH in a gentle search
EXPLORATION: Final = 1.1  # After an easy step the rate grows by at least this factor, even if a higher rate was not easy.
HELD_SHARE: Final = 0.85  # After a step that has held, the next has at least this share of its rate, despite any one stall.
WAITING_SHARE: Final = 0.25  # A request counts as having waited if it used over this share of the waiting allowance.
GENTLE_WAITING_SHARE: Final = 0.7  # A gentle search's cap keeps most requests within this share of the waiting allowance.
WAITED_SHARE_MAX: Final = 0.1  # This share of the requests may exceed WAITING_SHARE, or GENTLE_WAITING_SHARE.
# A search that is not gentle sets its cap so high that half of the requests at the cap take this multiple of the objective's
# latency.
BOLD_LATENCIES: Final = 1.5
RAMP_REQUESTS: Final = 40  # While the rate grows, a step lasts long enough for this many requests, within the next two bounds.
RAMP_S_MIN: Final = 2.0
RAMP_S_MAX: Final = 5.0
STEP_S: Final = 8.0  # the length of a step once the rate has stopped growing
STEP_LATENCIES: Final = 8  # A step lasts at least this many times the usual latency, which matters for a slow service.
SETTLE_S: Final = 0.5  # The requests in this time at the start of a step are not used as evidence.
WARM_UP_STEPS: Final = 2  # A replica that has just started may still fill its caches during this many steps.
# The search ends with a lower bound once the replica has kept up in this many steps at the *ceiling*, the highest rate that can
# be tried.
CEILING_STEPS: Final = 3
NEAR_CEILING: Final = 0.85  # A step counts as being at the ceiling from this share of that rate.
SCAN_RATIO: Final = 1.2  # The scan for a rate that holds divides the rate by this factor each time.
SLOWEST_SHARE: Final = 0.25  # The scan gives up below this share of the lowest rate that was tried.
PRECISION: Final = 1.005  # the ratio of the two bounds at which the bisection ends


class Trial(NamedTuple):
    """A step to take. A request that arrives while `in_flight_max` are in flight is not sent to the replica."""

    rate: float
    span_s: float
    in_flight_max: int


class Capacity(NamedTuple):
    """The highest rate that holds the objective, which is 0 if none does, and the rate at which the replica saturates."""

    per_s: float
    is_lower_bound: bool  # The objective holds at the highest rate that was tried, so the true capacity may be higher.
    saturated_per_s: float
    drift: float = 0.0  # how much the replica's speed varied between steps, as the standard deviation of its logarithm


class Search:
    """The search for one replica's capacity. `first` is a step under a light load, in which some request has ended.

    No trial exceeds `ceiling`, which the caller may change. If `is_gentle`, hardly any request misses the objective.
    `is_cold` says that the replica has just started.
    """

    def __init__(self, goal: Goal, first: Step, ceiling: float, *, is_gentle: bool, is_cold: bool = False) -> None:
        self.ceiling = ceiling
        self.steps = [first]
        self._latency_s = goal.planning_latency_s
        self._budget = 1 - goal.availability  # the share of the requests that may be bad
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
        # The rate keeps growing while the last step was easy, and near the highest rate so far.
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
        # The margin of 2 lets the queue grow a little beyond what the model predicts.
        return model.level_max(BOLD_LATENCIES * self._latency_s, share=0.5) + 2

    def _after_waiting_s(self, share: float) -> float:
        """Return the latency of a request that has used `share` of the waiting allowance.

        The first step's p90 counts as unloaded.
        """
        unloaded_s = min(self.steps[0].quantile_s(0.9), self._latency_s)
        return unloaded_s + share * (self._latency_s - unloaded_s)

    def add(self, step: Step) -> None:
        """Take a step's evidence."""
        self.steps.append(step)
        # Discount the warm-up steps once the later steps outnumber them.
        if self._is_cold and len(self.steps) > 2 * WARM_UP_STEPS:
            for early in self.steps[:WARM_UP_STEPS]:
                early.is_warm_up = True
        self.capacity = self._conclude()
        waited = step.bad(self._after_waiting_s(WAITING_SHARE))
        keeps_up = step.served_per_s > step.rate / GROWTH  # The replica has served over half of the offered rate.
        have_few_waited = waited <= WAITED_SHARE_MAX * len(step.latencies_s) + 1  # One stray request is always tolerated.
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
    """Return one reverse proxy's part of `cap`, if several proxies send the load and this one sends `share` of the requests.

    The part is one binomial standard deviation above the proxy's mean part. A proxy that held back requests before the replica
    had `cap` in flight would smooth the arrivals, and the replica would seem to take more.
    """
    mean = cap * share
    deviation = sqrt(mean * (1 - share))
    return min(max(round(mean + deviation), 1), cap)
