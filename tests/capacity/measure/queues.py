"""Simulated replicas for the search. `python -m tests.capacity.measure.queues [SEEDS]` prints its accuracy on each."""

from __future__ import annotations

import heapq
import random
import statistics
import sys
from collections.abc import Iterator
from typing import NamedTuple

from loggos.capacity.measure.queue_model import Request, Step
from loggos.capacity.measure.search import SETTLE_S, Search, part_of_cap
from loggos.fleet.specs.goal import Goal

Shares = tuple[float, ...]
Arrivals = list[tuple[float, float, int]]  # when, the work, and the proxy
ONE, THREE = (1.0,), (0.55, 0.3, 0.15)
SEARCH_S = 110.0  # what a default measurement has for its search
PERIOD_S = 0.1
DRIFT_S = 8.0


class Quota:
    """The kernel's limit on the CPU of one worker."""

    def __init__(self, share: float) -> None:
        self._share = share
        self._period_end_s = self._left_s = 0.0

    def end_of(self, at_s: float, work_s: float) -> float:
        """Return when work ends that may start at `at_s`."""
        while self._share < 1 and work_s > 0:
            if at_s >= self._period_end_s or self._left_s <= 0:
                at_s = max(at_s, self._period_end_s)
                self._period_end_s = (int(at_s / PERIOD_S + 1e-6) + 1) * PERIOD_S
                self._left_s = self._share * PERIOD_S
            ran_s = min(work_s, self._left_s, self._period_end_s - at_s)
            at_s, work_s, self._left_s = at_s + ran_s, work_s - ran_s, self._left_s - ran_s
        return at_s + work_s


class Queue(NamedTuple):
    """`workers` serve in order of arrival, or with 0 all requests share one processor. `delay_s` needs no worker."""

    workers: int
    service_s: float
    variation: float  # the squared coefficient of variation of the service time: 0 is constant, and 1 exponential
    latency_s: float  # of the objective
    availability: float = 0.99
    delay_s: float = 0.0
    room: int = 1 << 30  # requests in flight, beyond which it answers 503 at once
    quota: float = 1.0  # the `cpu_limit` of a single worker, which stops it for the rest of each period
    drift: float = 0.0  # the standard deviation of the logarithm of the machine's speed, which changes every DRIFT_S

    @property
    def goal(self) -> Goal:
        return Goal(self.availability, self.latency_s)

    @property
    def saturated_per_s(self) -> float:
        return self.quota * max(self.workers, 1) / self.service_s

    def serve(self, rate: float, span_s: float, dice: random.Random, cap: int = 1 << 30, shares: Shares = ONE) -> list[Request]:
        """Return the requests of Poisson arrivals, without those beyond the cap. `shares` are those of the proxies."""
        arrivals = []
        at_s = dice.expovariate(rate)
        slowness, change_s = 1.0, 0.0
        while at_s < span_s:
            if self.drift and at_s >= change_s:
                slowness, change_s = dice.lognormvariate(0, self.drift), at_s + DRIFT_S
            work = dice.gammavariate(1 / self.variation, self.variation) if self.variation else 1.0
            proxy = dice.choices(range(len(shares)), shares)[0] if shares[1:] else 0
            arrivals.append((at_s, work * slowness * self.service_s, proxy))
            at_s += dice.expovariate(rate)
        return list((self._in_order if self.workers else self._shared)(arrivals, [part_of_cap(cap, each) for each in shares]))

    def _in_order(self, arrivals: Arrivals, room: list[int]) -> Iterator[Request]:
        free_s = [0.0] * self.workers
        ends: list[tuple[float, int]] = []
        quota = Quota(self.quota)
        for at_s, work_s, proxy in arrivals:
            while ends and ends[0][0] <= at_s:
                room[heapq.heappop(ends)[1]] += 1
            if room[proxy] and len(ends) >= self.room:
                yield Request(at_s, 0.001, False)
            elif room[proxy]:
                room[proxy] -= 1
                done_s = quota.end_of(max(at_s, free_s[0]), work_s)
                heapq.heapreplace(free_s, done_s)
                heapq.heappush(ends, (done_s + self.delay_s, proxy))
                yield Request(at_s, done_s + self.delay_s - at_s)

    def _shared(self, arrivals: Arrivals, room: list[int]) -> Iterator[Request]:
        now_s = received_s = 0.0  # the second is the service that a request which never ends would have had
        running: list[tuple[float, float, int]] = []
        for at_s, work_s, proxy in [*arrivals, (1e12, 0.0, 0)]:
            while running and (end_s := now_s + (running[0][0] - received_s) * len(running)) <= at_s:
                now_s = end_s
                received_s, sent_s, sender = heapq.heappop(running)
                room[sender] += 1
                yield Request(sent_s, now_s - sent_s)
            received_s += (at_s - now_s) / len(running) if running else 0
            now_s = at_s
            if room[proxy]:
                room[proxy] -= 1
                heapq.heappush(running, (received_s + work_s, at_s, proxy))

    def true_capacity(self, requests: int = 100_000) -> float:
        """Return the highest rate that holds the objective, by bisection over long runs."""
        low, high = 0.0, self.saturated_per_s
        for _ in range(8):
            rate = (low + high) / 2
            served = self.serve(rate, requests / rate, random.Random(0))
            good = sum(each.is_ok and each.latency_s <= self.latency_s for each in served)
            low, high = (rate, high) if good >= self.availability * len(served) else (low, rate)
        return (low + high) / 2

    def search(self, seed: int, first_rate: float, ceiling: float, *, is_gentle: bool, shares: Shares = ONE) -> Search:
        """Return a finished search."""
        dice = random.Random(seed)
        first = Step(first_rate, self.serve(first_rate, 8, dice), 0, 8)
        search = Search(self.goal, first, ceiling, is_gentle=is_gentle, is_cold=not is_gentle)
        left_s = SEARCH_S
        while left_s > 0 and not search.is_done:
            rate, span_s, in_flight_max = search.next_trial()
            search.add(Step(rate, self.serve(rate, span_s, dice, in_flight_max, shares), SETTLE_S, span_s, in_flight_max))
            left_s -= span_s
        return search


# With what `true_capacity` returns.
QUEUES = {
    "M/D/1, tight": (Queue(1, 0.04, 0, 0.2), 14.0),
    "M/D/1": (Queue(1, 0.025, 0, 0.3), 32.4),
    "M/D/1, lenient": (Queue(1, 0.08, 0, 1.0), 10.2),
    "M/D/1, fast": (Queue(1, 0.003, 0, 1.0), 332.7),
    "M/D/4": (Queue(4, 0.1, 0, 0.3), 30.7),
    "M/D/4, 99.9 %": (Queue(4, 0.05, 0.05, 0.3, 0.999), 68.0),
    "M/D/32": (Queue(32, 0.2, 0.01, 0.3), 139.1),
    "M/M/1": (Queue(1, 0.02, 1, 0.3), 34.7),
    "M/M/1, 99.9 %": (Queue(1, 0.01, 1, 0.3, 0.999), 76.4),
    "M/M/8": (Queue(8, 0.05, 1, 0.5), 151.6),
    "M/G/2, 95 %": (Queue(2, 0.03, 3, 0.5, 0.95), 54.3),
    "a lock": (Queue(1, 0.01, 0.1, 0.25, delay_s=0.1), 83.0),
    "a short backlog": (Queue(4, 0.05, 0.5, 1.0, room=10), 56.7),
    "shared, constant": (Queue(0, 0.015, 0, 0.3), 53.3),
    "shared, exponential": (Queue(0, 0.01, 1, 0.5), 85.7),
    "a quota": (Queue(1, 0.003, 0.1, 0.3, quota=0.25), 76.3),
    "a drifting speed": (Queue(1, 0.012, 0.1, 0.3, drift=0.15), 60.1),
    "a quota, drifting": (Queue(1, 0.003, 0.1, 0.3, quota=0.25, drift=0.2), 54.5),
}


def bad_share(search: Search, queue: Queue) -> float:
    return sum(step.bad(queue.latency_s) for step in search.steps) / sum(len(step.latencies_s) for step in search.steps)


def main(seeds: int) -> None:
    print("For a spare, and live through one and three proxies: the median error, the worst, and the most bad requests.")
    for name, (queue, true) in QUEUES.items():
        line = f"{name:20}{true:6.1f}"
        for is_gentle, shares in (False, ONE), (True, ONE), (True, THREE):
            first_rate = 0.4 * true if is_gentle else 0.25 / (queue.service_s + queue.delay_s)
            searches = [queue.search(seed, first_rate, 1000, is_gentle=is_gentle, shares=shares) for seed in range(seeds)]
            errors = [search.capacity.per_s / true - 1 for search in searches]
            bad = max(bad_share(search, queue) for search in searches)
            line += f"{statistics.median(errors):+12.1%}{max(errors, key=abs):+8.1%}{bad:7.2%}"
        print(line)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 20)
