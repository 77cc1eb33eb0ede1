"""Measures decisions per second for every load balancing policy, in one process.

    python -m bench.micro.balance [--seconds 0.3] [--rounds 5]

A decision is `pick`, `started` and `finished`, with any probes answered immediately. The script prints thousands of decisions
per CPU second (best of several rounds) for 10, 100 and 1,000 endpoints, with as many requests in flight as there are
endpoints. The last column is the time of `update` when one endpoint joins 999. Rows marked "weights" use weights from 1 to 5.
The last row is a complete balancer: p2c with outlier ejection, circuit breakers, a retry budget, hedging and a concurrency
limit.
"""

from __future__ import annotations

import argparse
import time
from collections import deque
from collections.abc import Callable
from random import Random

from loggos.balance.balancer import Balancer
from loggos.balance.filters.breakers import Breakers
from loggos.balance.filters.outliers import OutlierEjection
from loggos.balance.guards.concurrency import GradientLimit
from loggos.balance.guards.hedging import Hedging
from loggos.balance.guards.retry_budget import RetryBudget
from loggos.balance.policies import POLICIES, make
from loggos.balance.types import Endpoint, LoadReport, Policy

COUNTS = (10, 100, 1_000)
BATCH = 200  # decisions between clock readings
GAP_S = 1e-4  # simulated time between requests
VARIANTS: dict[str, tuple[str, dict[str, object], bool]] = {
    **{name: (name, {}, False) for name in POLICIES},
    "p2c, reported": ("p2c", {"load": "reported"}, False),
    "p2c, weights": ("p2c", {}, True),
    "least_request, weights": ("least_request", {}, True),
    "maglev, c=1.25": ("maglev", {"c": 1.25}, False),
    "rendezvous, weights": ("rendezvous", {}, True),
}


def endpoints(count: int, weighted: bool) -> tuple[Endpoint, ...]:
    """Return `count` endpoints, with weights from 1 to 5 if `weighted`."""
    return tuple(
        Endpoint(f"10.0.{number // 250}.{number % 250}:80", 1.0 + number % 5 if weighted else 1.0) for number in range(count)
    )


class PolicyDriver:
    """Feeds one load balancing policy with simulated requests, keeping a constant number in flight."""

    def __init__(self, policy: Policy, candidates: tuple[Endpoint, ...]) -> None:
        self.policy = policy
        self.candidates = candidates
        self.keys = [b"/users/%d" % number for number in range(997)]
        self.reports = [LoadReport(number % 7, 0.001 * (1 + number % 11)) for number in range(77)]
        self.in_flight: deque[tuple[str, float]] = deque()
        self.sent = 0
        policy.update(candidates, 0.0)
        for _ in range(len(candidates)):
            self.send()

    def send(self) -> None:
        """Let the policy pick an endpoint for one request, and answer the probes that it asks for."""
        policy = self.policy
        now_s = self.sent * GAP_S
        self.sent = sent = self.sent + 1
        chosen = policy.pick(now_s, self.candidates, self.keys[sent % 997])
        assert chosen is not None
        policy.started(chosen.name, now_s)
        self.in_flight.append((chosen.name, now_s))
        for name in policy.probes_wanted(now_s):
            policy.probed(name, now_s, self.reports[sent % 77])

    def decide(self, times: int) -> None:
        """Let the load balancing policy route one simulated request and complete the oldest one in flight, `times` times."""
        finished = self.policy.finished
        reports = self.reports
        in_flight = self.in_flight
        for _ in range(times):
            self.send()
            name, sent_s = in_flight.popleft()
            now_s = self.sent * GAP_S
            finished(name, now_s, now_s - sent_s, True, reports[self.sent % 77])


class BalancerDriver:
    """Feeds a `Balancer` (a policy with health filters and limits) with simulated requests, a constant number in flight."""

    def __init__(self, balancer: Balancer, candidates: tuple[Endpoint, ...]) -> None:
        self.balancer = balancer
        self.in_flight: deque[tuple[str, float]] = deque()
        self.sent = 0
        balancer.update(candidates, 0.0)
        for _ in range(len(candidates)):
            self.send()

    def send(self) -> None:
        """Let the balancer choose an endpoint for one request."""
        balancer = self.balancer
        now_s = self.sent * GAP_S
        self.sent += 1
        balancer.may_send(now_s)
        chosen = balancer.choose(now_s)
        assert chosen is not None
        balancer.started(chosen.name, now_s)
        balancer.probes_wanted(now_s)
        self.in_flight.append((chosen.name, now_s))

    def decide(self, times: int) -> None:
        """Let the load balancer route one simulated request and complete the oldest one in flight, `times` times."""
        for _ in range(times):
            self.send()
            name, sent_s = self.in_flight.popleft()
            now_s = self.sent * GAP_S
            self.balancer.finished(name, now_s, now_s - sent_s, True)


def per_second(decide: Callable[[int], None], seconds: float, rounds: int) -> float:
    """Return the load balancing decisions per CPU second, in the best of `rounds` rounds of `seconds` each."""
    best = 0.0
    for _ in range(rounds):
        done = 0
        began = time.process_time()
        while (spent := time.process_time() - began) < seconds:
            decide(BATCH)
            done += BATCH
        best = max(best, done / spent)
    return best


def whole_balancer() -> Balancer:
    """Return a power-of-two-choices balancer with all options: outlier ejection, breakers, retries, hedging and a limit."""
    return Balancer(
        make("p2c", Random(1)),
        Random(2),
        outliers=OutlierEjection(),
        breakers=Breakers(),
        retries=RetryBudget(),
        hedging=Hedging(),
        limit=GradientLimit(most=100_000),
    )


def update_ms(name: str, options: dict[str, object]) -> float:
    """Return the CPU milliseconds that the policy `name` needs to add a 1,000th endpoint and pick for the next request."""
    all_endpoints = endpoints(1_000, False)
    policy = make(name, Random(1), **options)
    policy.update(all_endpoints[:-1], 0.0)
    began = time.process_time()
    policy.update(all_endpoints, 1.0)
    policy.pick(1.0, all_endpoints, b"key")
    return (time.process_time() - began) * 1e3


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="Decisions per second of every load balancing policy.")
    parser.add_argument("--seconds", type=float, default=0.3, help="CPU seconds per round")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    print(f"{'thousand decisions/s with':<30}" + "".join(f"{count:>9,}" for count in COUNTS) + f"{'update, ms':>13}")
    for label, (name, options, weighted) in VARIANTS.items():
        rates = []
        for count in COUNTS:
            driver = PolicyDriver(make(name, Random(1), **options), endpoints(count, weighted))
            rates.append(per_second(driver.decide, arguments.seconds, arguments.rounds) / 1e3)
        print(f"{label:<30}" + "".join(f"{rate:>9,.0f}" for rate in rates) + f"{update_ms(name, options):>13.2f}", flush=True)
    rates = []
    for count in COUNTS:
        whole = BalancerDriver(whole_balancer(), endpoints(count, False))
        rates.append(per_second(whole.decide, arguments.seconds, arguments.rounds) / 1e3)
    print(f"{'balancer, all on (p2c)':<30}" + "".join(f"{rate:>9,.0f}" for rate in rates))


if __name__ == "__main__":
    main()
