"""Finds the number of replicas (the *count*) with which a service meets its *objective* for latency and errors.

The autoscaler keeps a `LoadWatch` for each service, and feeds it a `Load` for each *sample* of the metrics. Requests reach the
service through the *proxies*, load balancers that queue them while all replicas are busy. A request is *late* if it comes close
to the objective's latency, and *bad* if it is late or fails. A load has an *excess* if requests queue, and clearly more arrive
than are answered. This module does no I/O.

A load test may have *measured* what a replica takes (a `Headroom`), and the limit `shared_per_s` of a backend that all replicas
share. The count then follows the rate of requests that is expected once another replica could have started. With or without a
measurement, the count rises in two cases:

1. In a *surge*, the excess lasts for several *readings*, which are quick polls of the proxies. These show both the arrivals and
what a fully busy replica serves, which gives the count in one step.

2. While the service is *strained*, requests wait, and too many are bad. The demand is then unknown, as with visitors who each
wait for their response, so the count rises by a factor.

Either rise is a *trial*. If the added replicas bring neither more responses nor faster ones, the rise was *futile*: the cause is
elsewhere, as in a database. The count returns to what it was, and is tried again only later, or at another load.

A count of n random requests has a standard deviation of sqrt(n). Comparisons of rates allow for 2 or 3 times that, which is
called *chance*.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import ceil, inf, sqrt
from typing import Final, NamedTuple

from loggos.capacity.autoscaling.loads import BAD_MIN, Load, total
from loggos.capacity.autoscaling.surge import FACTOR_MAX, READING_S, UTILISATION, Surge, SurgeWatch
from loggos.capacity.measure.estimate_steps import quantile
from loggos.fleet.specs.goal import Goal
from loggos.fleet.state.headroom import Headroom
from loggos.fleet.state.table_rows import Task, TaskState

RECENT_S: Final = 20.0  # A decision rests on the samples of this last span of time.
RECENT_S_MIN: Final = 6.0  # A count must have served for this long before its effect is judged.
STEADY_SAMPLES_MIN: Final = 2  # A count must also have served for this many whole samples.
SUFFERING_S: Final = 60  # `is_suffering` counts the missed requests of this last span of time.
START_S: Final = 60.0  # Growth is anticipated this far ahead, which covers noticing it and starting a replica.
RETRY_S: Final = 1_800.0  # the wait before a futile rise is tried again. It doubles with each further one.
RETRY_S_MAX: Final = 48 * RETRY_S  # a day
SAMPLES_KEPT: Final = 360  # the history from which the usual latency is taken
# After an excess begins, a rise by a factor waits for this long, because the readings may be about to give the exact count.
SURGE_KNOWN_S: Final = 3 * READING_S
SHARED_REACHED: Final = 0.8  # From this share of the shared backend's measured limit, no replicas are added for overload.
PLAINLY_BAD: Final = 0.1  # This share of bad requests shows strain even if the latency has not risen.

# When a service is strained.
BUSY_IN_FLIGHT: Final = 0.8  # With fewer requests in flight per replica, errors are not blamed on the load.
USUAL_QUANTILE: Final = 0.25  # This quantile of the samples' median latencies is taken as the latency without a queue.
SLOWED: Final = 1.3  # Requests are taken to wait if their median latency is this many times that usual latency.

# How far the count rises under strain.
RISE_FACTOR: Final = 1.5
STEEP_RISE_FACTOR: Final = 2
STEEP_BAD_SHARE: Final = 0.3  # The steep factor is used if a larger share of the requests is bad.
REPLICAS_PER_REQUEST_MAX: Final = 3  # A rise stops at this many replicas for each request in flight.
# If the requests in flight have fallen below this share of their recent mean, a backlog is being worked off, and no rise is
# needed.
DRAINING: Final = 0.8
GROWN: Final = 1.3  # A futile rise is retried at once if the served rate has grown by this factor.

# How a trial is judged.
TRIAL_RISE_MIN: Final = 1.25  # A trial is judged only once the count has grown by this factor.
# A rise has helped if the responses grow by this share, or by a third of the replicas' growth if that is less.
GAIN_MAX: Final = 0.2
FASTER: Final = 0.8  # A rise has also helped if the median latency falls to this share of the earlier one.
HIDDEN_RISE_MAX: Final = 4  # While most visitors give up, a trial stays open until the count has grown by this factor.

# How far the count falls without strain.
PROVEN_UTILISATION: Final = 0.85  # Replicas are planned at this share of the highest rate that one is known to serve.
REPLICAS_PER_REQUEST: Final = 2  # At most this many replicas stay for each request in flight.
HELPFUL_REPLICAS_PER_REQUEST: Final = 4  # replaces REPLICAS_PER_REQUEST once a rise has helped


class _Trial(NamedTuple):
    """The count and the load before a rise that has yet to be judged."""

    replicas: int
    load: Load


class Futility(NamedTuple):
    """A rise from `before` to `after` replicas that did not help at `load`.

    `retry_s` is the time from which the rise may be tried again.
    """

    before: int
    after: int
    load: Load
    retry_s: float


class LoadWatch:
    """Learns from the requests of one version of a service how many replicas it needs, and whether more of them help."""

    def __init__(self, goal: Goal) -> None:
        self.futility: Futility | None = None
        self._goal = goal
        self._loads: deque[Load] = deque(maxlen=SAMPLES_KEPT)
        self._replicas: set[int] = set()  # the ids of the running tasks that have been ready; an overloaded one may fail a check
        self._steady = 0  # whole samples since the number of those tasks changed
        self._trial: _Trial | None = None
        self._replica_per_s = 0.0  # what a replica has served without strain, or before a rise
        self._surges = SurgeWatch()
        self._surge: Surge | None = None  # the surge for which replicas are starting
        self._excess_s = 0.0  # how long the samples have shown an excess without a break
        self._has_helped = False
        self._retry_s = RETRY_S  # the wait that will follow the next futile rise
        self._now_s = 0.0

    def observe(self, load: Load, tasks: Iterable[Task], now_s: float) -> None:
        """Record a sample, and judge the last rise once the added replicas have served for long enough."""
        self._now_s = now_s
        running = (task for task in tasks if task.state is TaskState.RUNNING)
        replicas = {task.id for task in running if task.is_ready or task.id in self._replicas}
        count = len(replicas)
        self._update_trial(count)
        self._steady = self._steady + 1 if count == len(self._replicas) else 0
        self._loads.append(load)
        has_excess = self._latest().has_excess
        self._excess_s = self._excess_s + load.seconds if has_excess else 0.0
        if count != len(self._replicas) or not (has_excess or self.is_strained):
            self._surge = None
        self._replicas = replicas
        if not count or not self._is_settled():
            return
        recent = self._recent()
        if self._trial is not None and count >= TRIAL_RISE_MIN * self._trial.replicas:
            self._judge(self._trial, recent)
        if not self._is_strained(recent):
            self._replica_per_s = max(self._replica_per_s, recent.served_per_s / count)
            # Once the latency has halved and nothing fails, whatever made the rise futile has passed.
            has_recovered = self.futility is not None and recent.p50_s < self.futility.load.p50_s / 2 and not recent.errors
            if has_recovered:
                self.futility = None

    def _update_trial(self, count: int) -> None:
        """Begin a trial if the replicas have grown to `count` in a surge or under strain. Drop it if they have become fewer."""
        before = len(self._replicas)
        if count < before:
            self._trial = None
        elif count > before > 0 and self._trial is None:
            if self._surge is not None:
                self._trial = _Trial(self._surge.replicas, self._surge.load)
            elif self._is_strained(self._latest()):
                self._trial = _Trial(before, self._latest())

    def needed_for_surge(self, load: Load, replicas: int, measured: Headroom | None) -> tuple[int, Surge] | None:
        """Record a reading at whose end `replicas` served. Return the needed count and the surge, or None to leave the count.

        The count is computed from the highest rate that a replica is known to have served. Replicas that serve less than before
        are waiting for something else, and their lower rate would call for ever more replicas.
        """
        surge = self._surges.observe(load, replicas)
        if surge is None or self.futility is not None:
            return None
        wanted_per_s = surge.arrived_per_s
        if measured is not None and measured.shared_per_s:
            if surge.load.served_per_s >= SHARED_REACHED * measured.shared_per_s:
                return None
            wanted_per_s = min(wanted_per_s, measured.shared_per_s)
        self._replica_per_s = max(self._replica_per_s, surge.replica_per_s, self._before_rise_per_s(replicas))
        self._surge = self._surge or surge
        needed = ceil(wanted_per_s / (UTILISATION * self._replica_per_s))
        return min(needed, FACTOR_MAX * self._surge.replicas), surge

    def _before_rise_per_s(self, replicas: int) -> float:
        """Return what a replica served before a rise to `replicas` that has yet to be judged, or 0."""
        if self._trial is not None:
            return self._trial.load.served_per_s / self._trial.replicas
        before = len(self._replicas)
        return self._latest().served_per_s / before if replicas > before > 0 else 0.0

    @property
    def is_strained(self) -> bool:
        """Whether requests wait, and too many are late or fail."""
        return bool(self._loads) and self._is_strained(self._recent())

    @property
    def is_suffering(self) -> bool:
        """Whether the requests of the last minute missed the objective."""
        if not self._loads:
            return False
        minute = total(self._last(SUFFERING_S))
        return minute.missed >= max(BAD_MIN, (1 - self._goal.availability) * minute.requests)

    def needed(self, replicas: int, measured: Headroom | None) -> int:
        """Return the count that meets the objective. `replicas` is the present count, including those that are starting."""
        # The count that the measurement gives for the expected rate. It is the lower bound in every case below.
        by_rate = None if measured is None else measured.replicas_for(min(self._coming_per_s(), measured.shared_per_s or inf))
        recent = self._recent()
        is_strained = self._is_strained(recent)
        are_starting = len(self._replicas) < replicas
        awaits_effect = (is_strained or self._trial is not None) and not self._is_settled()
        if are_starting or awaits_effect:
            # The count is kept until the last change shows its effect.
            return max(by_rate or 0, replicas)
        if is_strained:
            is_shared = measured is not None and recent.served_per_s >= SHARED_REACHED * (measured.shared_per_s or inf)
            return max(by_rate or 0, replicas if is_shared else self._under_strain(replicas, recent))
        # Most requests fail. Failing is fast, so this load does not show how few replicas would do.
        if recent.errors > recent.requests / 2:
            return max(by_rate or 0, replicas)
        enough = min(replicas, self._without_strain(recent))
        if by_rate is None:
            return enough
        return max(by_rate, enough if self._has_helped else 0)  # A rise that has helped shows that the measurement is too high.

    def _without_strain(self, recent: Load) -> int:
        """Return the count that suffices for a load, by what a replica has served and by the requests in flight."""
        proven = ceil(recent.served_per_s / (PROVEN_UTILISATION * self._replica_per_s)) if self._replica_per_s else 0
        per_request = HELPFUL_REPLICAS_PER_REQUEST if self._has_helped else REPLICAS_PER_REQUEST
        return min(proven, ceil(recent.in_flight * per_request))

    def _under_strain(self, replicas: int, recent: Load) -> int:
        """Return the count for a strained service. It rises by a factor, unless that was futile or the strain is passing."""
        if (futile := self.futility) is not None:
            chance_per_s = 3 * sqrt(recent.requests) / recent.seconds
            has_grown = recent.served_per_s > GROWN * futile.load.served_per_s + chance_per_s
            # The outcome may differ once the wait is over, or the requests in flight have doubled.
            may_differ = self._now_s >= futile.retry_s or recent.in_flight > 2 * futile.load.in_flight
            may_retry = may_differ and replicas <= futile.before
            if not has_grown and not may_retry:
                return min(replicas, futile.before)
        if self._latest().in_flight < DRAINING * recent.in_flight:
            return replicas
        if 0 < self._excess_s <= SURGE_KNOWN_S:
            return replicas
        factor = STEEP_RISE_FACTOR if recent.bad_share > STEEP_BAD_SHARE else RISE_FACTOR
        useful_max = ceil(REPLICAS_PER_REQUEST_MAX * recent.in_flight)
        risen = min(ceil(factor * replicas), useful_max)
        return max(replicas, risen)

    def _judge(self, trial: _Trial, after: Load) -> None:
        """End a trial, as helpful or as futile, by the load `after` the rise. It continues if its effect cannot be seen yet."""
        before = trial.load
        replicas = len(self._replicas)
        chance = 2 / sqrt(max(before.requests, 1))
        gain_min = min(GAIN_MAX, (replicas / trial.replicas - 1) / 3) + chance
        serves_more = after.served_per_s > (1 + gain_min) * before.served_per_s
        fails_no_more = after.errors / after.seconds <= before.errors / before.seconds
        # Faster responses count only without more errors or an excess, because rejecting a request is fast too.
        is_faster = after.p50_s <= FASTER * before.p50_s and fails_no_more and not after.has_excess
        is_relieved = before.bad_share >= PLAINLY_BAD and after.bad_share <= before.bad_share / 2
        have_most_left = after.abandoned > after.requests / 2
        if serves_more or is_faster or is_relieved:
            self.futility = None
            self._has_helped = True
            self._replica_per_s = before.served_per_s / trial.replicas
        elif have_most_left and replicas < HIDDEN_RISE_MAX * trial.replicas and not after.has_excess:
            return  # The replicas work for visitors who have left, which hides their effect.
        elif self._is_strained(after):
            self.futility = Futility(trial.replicas, replicas, after, retry_s=self._now_s + self._retry_s)
            self._retry_s = min(2 * self._retry_s, RETRY_S_MAX)
        self._trial = None

    def _is_strained(self, load: Load) -> bool:
        """Return whether a load has more bad requests than the objective allows, and a queue is their likely cause."""
        tolerated = max(BAD_MIN, (1 - self._goal.availability) * load.requests)
        if load.late + load.errors < tolerated:
            return False
        # Errors of replicas that are neither slow nor busy have another cause than the load.
        if load.late < BAD_MIN and load.in_flight < BUSY_IN_FLIGHT * len(self._replicas):
            return False
        usual_s = quantile((sample.p50_s for sample in self._loads if sample.p50_s), USUAL_QUANTILE)
        return load.bad_share >= PLAINLY_BAD or load.p50_s >= SLOWED * usual_s

    def _is_settled(self) -> bool:
        """Return whether the present count has served for long enough to show its effect."""
        return self._steady >= STEADY_SAMPLES_MIN and self._steady * self._loads[-1].seconds >= RECENT_S_MIN

    def _last(self, seconds: float) -> list[Load]:
        """Return the samples that cover the last `seconds`."""
        return list(self._loads)[-ceil(seconds / self._loads[-1].seconds) :]

    def _recent(self, share: float = 1.0) -> Load:
        """Return the total of the latest `share` of the recent samples at the present count."""
        sample_s = self._loads[-1].seconds
        recent_s = max(RECENT_S, 2 * sample_s)
        steady_s = max(self._steady, 1) * sample_s
        return total(self._last(share * min(recent_s, steady_s)))

    def _latest(self) -> Load:
        """Return the total of the later half of the recent samples."""
        return self._recent(share=0.5)

    def _coming_per_s(self) -> float:
        """Return the rate that is expected in START_S if its recent rise continues, but at most 1.5 times the present rate."""
        latest = total(self._last(RECENT_S / 2))
        now_per_s = _wanted_per_s(latest)
        mean_per_s = _wanted_per_s(total(self._last(START_S)))
        chance_per_s = 2 * sqrt(latest.requests) / latest.seconds
        rise_per_s = max(now_per_s - mean_per_s - chance_per_s, 0)
        # The mean of the last START_S lags by half of that time, so the rise over a whole START_S is twice the difference.
        return now_per_s + min(2 * rise_per_s, now_per_s / 2)


def _wanted_per_s(load: Load) -> float:
    """Return the rate of requests to plan for.

    Requests that the replicas failed are left out, because errors invite retries. Those that a proxy refused are among `errors`
    too, but are real demand, and are added back.
    """
    return (load.requests - load.errors + load.refused) / load.seconds
