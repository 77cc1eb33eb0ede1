"""Follows a routed service's requests, and finds the replicas that hold its objective. This module is pure.

With a measurement, the count follows the rate of requests, as it will be once another replica has started. With or without one,
it rises while the service is *strained*: requests wait, and too many of them fail or come close to the objective's latency.

Such a rise is an experiment. If the added replicas bring neither more responses nor faster ones, then the cause is elsewhere, as
in a database or a slow dependency. The count returns to what it was, and is tried again only later, or at another load.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from math import ceil, inf, log2, sqrt
from typing import Final, NamedTuple

from loggos.fleet.history.merge import merge_samples
from loggos.fleet.history.series import Key, Sample
from loggos.fleet.measure.estimate_steps import quantile
from loggos.fleet.specs.goal import Goal
from loggos.fleet.state.headroom import Headroom
from loggos.fleet.state.table_rows import Task, TaskState
from loggos.protocols.service_watch import BUCKETS_PER_DOUBLING

EARLY: Final = 0.7  # of the objective's latency, so that replicas start before it is missed
RECENT_S: Final = 20.0  # of samples on which a decision rests
RECENT_S_MIN: Final = 6.0
START_S: Final = 60.0  # for which growth is anticipated: until it is noticed, and a replica is ready
RETRY_S: Final = 1_800.0  # after replicas did not help; it doubles each time
SAMPLES_KEPT: Final = 360
BAD_MIN: Final = 3  # requests; fewer are chance
PLAINLY_BAD: Final = 0.1  # a share of bad requests that needs no other sign of a queue


class Load(NamedTuple):
    """The requests that ended within some time. `late` ones took over EARLY, and `missed` ones count against the objective."""

    seconds: float
    requests: float
    errors: float
    abandoned: float
    late: float
    missed: float
    in_flight: float
    p50_s: float

    @property
    def served_per_s(self) -> float:
        """The rate of responses without an error."""
        return max(self.requests - self.errors - self.abandoned, 0) / self.seconds

    @property
    def bad_share(self) -> float:
        """The share of the requests that were late or failed."""
        return min((self.late + self.errors) / (self.requests or 1), 1)


class Futility(NamedTuple):
    """A rise from `before` to `after` replicas that did not help at `load`."""

    before: int
    after: int
    load: Load
    retry_s: float


def load_of(name: str, samples: Sequence[Sample], goal: Goal, sample_s: float) -> Load:
    """Return a service's load in the nodes' latest samples."""
    values = merge_samples(samples)
    requests, errors, abandoned, slow, in_flight, p50_s = (
        values.get(Key("service", name, metric), 0.0)
        for metric in ("requests", "errors", "abandoned", "slow", "in_flight", "latency_p50")
    )
    edge = BUCKETS_PER_DOUBLING * log2(EARLY * goal.planning_latency_s * 1e6)
    late = sum(count for sample in samples for bucket, count in sample.latency.get(name, {}).items() if bucket > edge + 1)
    missed = errors + (slow + abandoned if goal.latency_s else 0)
    return Load(sample_s, requests * sample_s, errors * sample_s, abandoned * sample_s, late, missed * sample_s, in_flight, p50_s)


def _total(loads: Sequence[Load]) -> Load:
    sums = Load(*map(sum, zip(*loads, strict=True)))
    return sums._replace(in_flight=sums.in_flight / len(loads), p50_s=quantile((one.p50_s for one in loads), 0.5))


class LoadWatch:
    """What one revision of a service has shown about its replicas, whichever signal scales them."""

    def __init__(self, goal: Goal) -> None:
        self.futility: Futility | None = None
        self._goal = goal
        self._loads: deque[Load] = deque(maxlen=SAMPLES_KEPT)
        self._replicas: set[int] = set()  # that have been ready; an overloaded one may fail its check
        self._steady = 0  # whole samples since their number changed
        self._trial: tuple[int, Load] | None = None  # the count and the load before a rise that has yet to be judged
        self._replica_per_s = 0.0  # what a replica has served without strain
        self._has_helped = False
        self._retry_s = RETRY_S
        self._now_s = 0.0

    def observe(self, load: Load, tasks: Iterable[Task], now_s: float) -> None:
        """Record a sample, and judge the last rise once the added replicas have served for long enough."""
        self._now_s = now_s
        running = (task for task in tasks if task.state is TaskState.RUNNING)
        replicas = {task.id for task in running if task.is_ready or task.id in self._replicas}
        count = len(replicas)
        if count < len(self._replicas):
            self._trial = None
        elif count > len(self._replicas) > 0 and self._trial is None and self._is_strained(before := self._recent(0.5)):
            self._trial = len(self._replicas), before
        self._steady = self._steady + 1 if count == len(self._replicas) else 0
        self._replicas = replicas
        self._loads.append(load)
        if not count or not self._is_settled():
            return
        recent = self._recent()
        if self._trial is not None and count >= 1.25 * self._trial[0]:
            self._judge(*self._trial, recent)
        if not self._is_strained(recent):
            self._replica_per_s = max(self._replica_per_s, recent.served_per_s / count)
            if self.futility is not None and recent.p50_s < self.futility.load.p50_s / 2 and not recent.errors:
                self.futility = None

    @property
    def is_strained(self) -> bool:
        """Whether requests wait, and too many are late or fail."""
        return bool(self._loads) and self._is_strained(self._recent())

    @property
    def is_suffering(self) -> bool:
        """Whether the requests of the last minute missed the objective."""
        if not self._loads:
            return False
        minute = _total(self._last(60))
        return minute.missed >= max(BAD_MIN, (1 - self._goal.availability) * minute.requests)

    def needed(self, replicas: int, measured: Headroom | None) -> int:
        """Return the count that holds the objective, if `replicas` are wanted at present."""
        by_rate = None if measured is None else measured.replicas_for(min(self._coming_per_s(), measured.shared_per_s or inf))
        recent = self._recent()
        is_strained = self._is_strained(recent)
        if len(self._replicas) < replicas or ((is_strained or self._trial) and not self._is_settled()):
            return max(by_rate or 0, replicas)  # until the last change shows its effect
        if is_strained:
            is_shared = measured is not None and recent.served_per_s >= 0.8 * (measured.shared_per_s or inf)
            return max(by_rate or 0, replicas if is_shared else self._under_strain(replicas, recent))
        if recent.errors > recent.requests / 2:  # failing is fast, and says nothing about what serving will need
            return max(by_rate or 0, replicas)
        proven = ceil(recent.served_per_s / (0.85 * self._replica_per_s)) if self._replica_per_s else 0
        enough = min(replicas, proven, ceil(recent.in_flight * (4 if self._has_helped else 2)))
        return enough if by_rate is None else max(by_rate, enough * self._has_helped)

    def _under_strain(self, replicas: int, recent: Load) -> int:
        if (futile := self.futility) is not None:
            has_grown = recent.served_per_s > 1.3 * futile.load.served_per_s + 3 * sqrt(recent.requests) / recent.seconds
            may_differ = self._now_s >= futile.retry_s or recent.in_flight > 2 * futile.load.in_flight
            if not has_grown and not (may_differ and replicas <= futile.before):
                return min(replicas, futile.before)
        if self._recent(0.5).in_flight < 0.8 * recent.in_flight:  # a backlog is being worked off
            return replicas
        factor = 2 if recent.bad_share > 0.3 else 1.5
        return max(replicas, min(ceil(factor * replicas), ceil(3 * recent.in_flight)))

    def _judge(self, count: int, before: Load, after: Load) -> None:
        replicas = len(self._replicas)
        gain = min(0.2, (replicas / count - 1) / 3) + 2 / sqrt(max(before.requests, 1))
        is_faster = after.p50_s <= 0.8 * before.p50_s and after.errors / after.seconds <= before.errors / before.seconds
        is_relieved = before.bad_share >= PLAINLY_BAD and after.bad_share <= before.bad_share / 2
        if after.served_per_s > (1 + gain) * before.served_per_s or is_faster or is_relieved:
            self.futility = None
            self._has_helped = True
            self._replica_per_s = before.served_per_s / count
        elif after.abandoned > after.requests / 2 and replicas < 4 * count:
            return  # The replicas work for visitors who have left, which hides their effect.
        elif self._is_strained(after):
            self.futility = Futility(count, replicas, after, self._now_s + self._retry_s)
            self._retry_s = min(2 * self._retry_s, 48 * RETRY_S)
        self._trial = None

    def _is_strained(self, load: Load) -> bool:
        if load.late + load.errors < max(BAD_MIN, (1 - self._goal.availability) * load.requests):
            return False
        if load.late < BAD_MIN and load.in_flight < 0.8 * len(self._replicas):  # errors of replicas that are partly idle
            return False
        usual_s = quantile((one.p50_s for one in self._loads if one.p50_s), 0.25)
        return load.bad_share >= PLAINLY_BAD or load.p50_s >= 1.3 * usual_s

    def _is_settled(self) -> bool:
        return self._steady >= 2 and self._steady * self._loads[-1].seconds >= RECENT_S_MIN

    def _last(self, seconds: float) -> list[Load]:
        return list(self._loads)[-ceil(seconds / self._loads[-1].seconds) :]

    def _recent(self, share: float = 1.0) -> Load:
        """Return the total of the latest `share` of the recent samples at the present count."""
        sample_s = self._loads[-1].seconds
        return _total(self._last(share * min(max(RECENT_S, 2 * sample_s), max(self._steady, 1) * sample_s)))

    def _coming_per_s(self) -> float:
        """Return the rate that is expected in START_S. Errors are left out, since failing fast invites more requests."""
        latest, longer = _total(self._last(RECENT_S / 2)), _total(self._last(START_S))
        now, mean = ((one.requests - one.errors) / one.seconds for one in (latest, longer))
        rise = max(now - mean - 2 * sqrt(latest.requests) / latest.seconds, 0)
        return now + min(2 * rise, now / 2)  # the mean of the last START_S lags by half of that time
