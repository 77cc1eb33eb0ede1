"""Follows a routed service's requests, and finds the replicas that hold its objective. This module is pure.

With a measurement, the count follows the rate of requests, as it will be once another replica has started. With or without one,
it rises in two cases:

- In a *surge* (surge.py), the proxies count both the arrivals and what a full replica serves. That gives the count in one step.
- While the service is *strained*, requests wait, and too many of them fail or come close to the objective's latency. The demand
  is then unknown, as with visitors who each wait for their response, so the count rises by a factor.

Either rise is an experiment. If the added replicas bring neither more responses nor faster ones, then the cause is elsewhere, as
in a database or a slow dependency. The count returns to what it was, and is tried again only later, or at another load.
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

RECENT_S: Final = 20.0  # of samples on which a decision rests
RECENT_S_MIN: Final = 6.0
START_S: Final = 60.0  # for which growth is anticipated: until it is noticed, and a replica is ready
RETRY_S: Final = 1_800.0  # after replicas did not help; it doubles each time
SAMPLES_KEPT: Final = 360
SURGE_KNOWN_S: Final = 3 * READING_S  # for which a rise by a factor waits, because a surge may be about to give the count
SHARED_REACHED: Final = 0.8  # of the measured limit of what the replicas share
PLAINLY_BAD: Final = 0.1  # a share of bad requests that needs no other sign of a queue


class Futility(NamedTuple):
    """A rise from `before` to `after` replicas that did not help at `load`."""

    before: int
    after: int
    load: Load
    retry_s: float


class LoadWatch:
    """What one revision of a service has shown about its replicas, whichever signal scales them."""

    def __init__(self, goal: Goal) -> None:
        self.futility: Futility | None = None
        self._goal = goal
        self._loads: deque[Load] = deque(maxlen=SAMPLES_KEPT)
        self._replicas: set[int] = set()  # that have been ready; an overloaded one may fail its check
        self._steady = 0  # whole samples since their number changed
        self._trial: tuple[int, Load] | None = None  # the count and the load before a rise that has yet to be judged
        self._replica_per_s = 0.0  # what a replica has served without strain, or before a rise
        self._surges = SurgeWatch()
        self._surge: Surge | None = None  # for which replicas are starting
        self._excess_s = 0.0  # for which the samples have shown an excess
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
        elif count > len(self._replicas) > 0 and self._trial is None:
            if self._surge is not None:
                self._trial = self._surge.replicas, self._surge.load
            elif self._is_strained(self._recent(0.5)):
                self._trial = len(self._replicas), self._recent(0.5)
        self._steady = self._steady + 1 if count == len(self._replicas) else 0
        self._loads.append(load)
        has_excess = self._recent(0.5).has_excess
        self._excess_s = self._excess_s + load.seconds if has_excess else 0.0
        if count != len(self._replicas) or not (has_excess or self.is_strained):
            self._surge = None
        self._replicas = replicas
        if not count or not self._is_settled():
            return
        recent = self._recent()
        if self._trial is not None and count >= 1.25 * self._trial[0]:
            self._judge(*self._trial, recent)
        if not self._is_strained(recent):
            self._replica_per_s = max(self._replica_per_s, recent.served_per_s / count)
            if self.futility is not None and recent.p50_s < self.futility.load.p50_s / 2 and not recent.errors:
                self.futility = None

    def needed_for_surge(self, load: Load, replicas: int, measured: Headroom | None) -> tuple[int, Surge] | None:
        """Record a reading at whose end `replicas` served. If it shows a surge, return the count for it, and the surge.

        Replicas that serve less than they did before are waiting for something else, so the earlier rate counts. For the same
        reason, added replicas that do not help cause no further rise.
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
        return min(ceil(wanted_per_s / (UTILISATION * self._replica_per_s)), FACTOR_MAX * self._surge.replicas), surge

    def _before_rise_per_s(self, replicas: int) -> float:
        """Return what a replica served before a rise to `replicas` that has yet to be judged, or 0."""
        if self._trial is not None:
            return self._trial[1].served_per_s / self._trial[0]
        return self._recent(0.5).served_per_s / len(self._replicas) if replicas > len(self._replicas) > 0 else 0.0

    @property
    def is_strained(self) -> bool:
        """Whether requests wait, and too many are late or fail."""
        return bool(self._loads) and self._is_strained(self._recent())

    @property
    def is_suffering(self) -> bool:
        """Whether the requests of the last minute missed the objective."""
        if not self._loads:
            return False
        minute = total(self._last(60))
        return minute.missed >= max(BAD_MIN, (1 - self._goal.availability) * minute.requests)

    def needed(self, replicas: int, measured: Headroom | None) -> int:
        """Return the count that holds the objective, if `replicas` are wanted at present."""
        by_rate = None if measured is None else measured.replicas_for(min(self._coming_per_s(), measured.shared_per_s or inf))
        recent = self._recent()
        is_strained = self._is_strained(recent)
        if len(self._replicas) < replicas or ((is_strained or self._trial) and not self._is_settled()):
            return max(by_rate or 0, replicas)  # until the last change shows its effect
        if is_strained:
            is_shared = measured is not None and recent.served_per_s >= SHARED_REACHED * (measured.shared_per_s or inf)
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
        if 0 < self._excess_s <= SURGE_KNOWN_S:
            return replicas
        factor = 2 if recent.bad_share > 0.3 else 1.5
        return max(replicas, min(ceil(factor * replicas), ceil(3 * recent.in_flight)))

    def _judge(self, count: int, before: Load, after: Load) -> None:
        replicas = len(self._replicas)
        gain = min(0.2, (replicas / count - 1) / 3) + 2 / sqrt(max(before.requests, 1))
        fails_no_more = after.errors / after.seconds <= before.errors / before.seconds
        is_faster = after.p50_s <= 0.8 * before.p50_s and fails_no_more and not after.has_excess  # shedding is fast too
        is_relieved = before.bad_share >= PLAINLY_BAD and after.bad_share <= before.bad_share / 2
        if after.served_per_s > (1 + gain) * before.served_per_s or is_faster or is_relieved:
            self.futility = None
            self._has_helped = True
            self._replica_per_s = before.served_per_s / count
        elif after.abandoned > after.requests / 2 and replicas < 4 * count and not after.has_excess:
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
        return total(self._last(share * min(max(RECENT_S, 2 * sample_s), max(self._steady, 1) * sample_s)))

    def _coming_per_s(self) -> float:
        """Return the rate that is expected in START_S. It leaves out the replicas' errors, which invite more requests."""
        latest, longer = total(self._last(RECENT_S / 2)), total(self._last(START_S))
        now, mean = ((one.requests - one.errors + one.refused) / one.seconds for one in (latest, longer))
        rise = max(now - mean - 2 * sqrt(latest.requests) / latest.seconds, 0)
        return now + min(2 * rise, now / 2)  # the mean of the last START_S lags by half of that time
