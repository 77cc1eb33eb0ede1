"""The retry budget: retries are limited to a fraction of the requests, plus a few per second for quiet clients.

A fixed number of retries per request multiplies the load exactly when servers are overloaded. A budget bounds the increase.
Whenever a retry is granted, retries <= share × requests + per_s_min × window_s holds for the last `window_s`. The window slides
in tenths of its length.

Source: Finagle's RetryBudget (percentCanRetry 0.2, minRetriesPerSec 10, ttl 10 s), which Linkerd also uses.
"""

from __future__ import annotations

from math import floor
from typing import Final

from loggos.balance.policies.validation import check_above, check_at_least

SLICES: Final = 10


class WindowCount:
    """Counts the events of the last `window_s` seconds, in a sliding window of ten buckets."""

    def __init__(self, window_s: float) -> None:
        self._slice_s = window_s / SLICES
        self._counts = [0] * SLICES
        self._total = 0
        self._slice = 0

    def add(self, now_s: float) -> None:
        """Count one event, such as a request or a retry, in the sliding time window at the time `now_s`."""
        self._advance(now_s)
        self._counts[self._slice % SLICES] += 1
        self._total += 1

    def total(self, now_s: float) -> int:
        """Return how many events, such as requests or retries, were counted in the sliding time window that ends at `now_s`."""
        self._advance(now_s)
        return self._total

    def _advance(self, now_s: float) -> None:
        current = floor(now_s / self._slice_s)
        if current <= self._slice:
            return  # the same slice, or a clock that went back
        for passed in range(min(current - self._slice, SLICES)):
            index = (current - passed) % SLICES
            self._total -= self._counts[index]
            self._counts[index] = 0
        self._slice = current


class RetryBudget:
    """Limits retries, so that they cannot multiply the load on a failing service. A `Pool` has one by default.

    - `share`: the number of retries allowed per request.
    - `per_s_min`: the number of retries per second allowed in addition.
    - `window_s`: the sliding window over which both are counted, in seconds.

    Raises `ConfigError` if an argument is out of range.
    """

    def __init__(self, *, share: float = 0.2, per_s_min: float = 10.0, window_s: float = 10.0) -> None:
        check_at_least("share", share, 0)
        check_at_least("per_s_min", per_s_min, 0)
        check_above("window_s", window_s, 0)
        self._share = share
        self._reserve = per_s_min * window_s
        self._requests = WindowCount(window_s)
        self._retries = WindowCount(window_s)

    def request(self, now_s: float) -> None:
        """Record the first attempt of a request. Each one earns the fraction `share` of a retry."""
        self._requests.add(now_s)

    def left(self, now_s: float) -> float:
        """Return the number of retries that the budget currently allows."""
        return max(0.0, self._share * self._requests.total(now_s) + self._reserve - self._retries.total(now_s))

    def take(self, now_s: float) -> bool:
        """Take one retry from the budget, and return whether one was available."""
        if self.left(now_s) < 1:
            return False
        self._retries.add(now_s)
        return True
