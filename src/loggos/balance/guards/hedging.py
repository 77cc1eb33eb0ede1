"""Hedging: a request that is slower than most is also sent to another endpoint, and the first response wins.

The delay is a quantile of recent latencies, so about 1 - quantile of the requests are hedged. A budget limits the copies when all
requests suddenly become slow. Only idempotent requests may be hedged.

Source: Dean and Barroso, "The tail at scale", CACM 2013, "Hedged requests".
"""

from __future__ import annotations

from loggos.balance.guards.retry_budget import RetryBudget
from loggos.balance.policies.quantile import WindowQuantile
from loggos.balance.policies.validation import check_at_least, check_between, check_integer
from loggos.base import limits


class Hedging:
    """The delay and budget for hedged requests. Pass it as `Pool(hedging=...)`, and enable hedging with `hedge_after_s`.

    - `quantile`: with `hedge_after_s="auto"`, the delay is this quantile of the latencies of recent successful requests.
    - `samples_min`: there is no automatic delay until this many latencies are known.
    - `delay_min_s`: the smallest automatic delay, in seconds.
    - `share` and `per_s_min`: the budget, in hedges per request plus hedges per second.

    Raises `ConfigError` if an argument is out of range.
    """

    def __init__(
        self,
        *,
        quantile: float = 0.95,
        share: float = 0.05,
        per_s_min: float = 1.0,
        samples_min: int = 100,
        delay_min_s: float = 0.001,
    ) -> None:
        check_between("quantile", quantile, 0, 1)
        check_integer("samples_min", samples_min, 1, limits.LATENCIES_KEPT)
        check_at_least("delay_min_s", delay_min_s, 0)
        self._quantile = quantile
        self._samples_min = samples_min
        self._delay_min_s = delay_min_s
        self.latencies = WindowQuantile(limits.LATENCIES_KEPT)  # of successful requests; the balancer adds to it directly
        self._budget = RetryBudget(share=share, per_s_min=per_s_min)

    def request(self, now_s: float) -> None:
        """Record the first attempt of a request, which adds a fraction of one duplicate request to the hedging budget."""
        self._budget.request(now_s)

    def answered(self, latency_s: float) -> None:
        """Record the latency of a successful request, in seconds."""
        self.latencies.add(latency_s)

    def delay_s(self) -> float | None:
        """Return how many seconds to wait before hedging, or None if there are too few samples."""
        if len(self.latencies) < self._samples_min:
            return None
        return max(self._delay_min_s, self.latencies.quantile(self._quantile))

    def take(self, now_s: float) -> bool:
        """Return whether the hedging budget allows a second copy of a slow request, and if so charge it."""
        return self._budget.take(now_s)
