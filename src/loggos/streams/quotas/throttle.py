"""Computes the throttle time of clients that exceed their quota. The time is an argument, and there is no I/O.

Usage drains at the quota's rate, as in a leaky bucket. Apache Kafka averages rates over 10 seconds, so here too a client may use
10 seconds' worth of its quota in a burst. Beyond that it waits until its usage is back within the burst.
"""

from __future__ import annotations

from math import ceil
from typing import Final

from loggos.streams.quotas.commands import ClientIdentity, Entity, Quotas, QuotaType

QUOTA_BURST_S: Final = 10.0  # a client may burst by this many seconds of its quota, as in Apache Kafka
QUOTA_WAIT_MS_MAX: Final = 10_000  # longest single throttle, or requests would time out; the remaining debt is kept
QUOTA_CLIENTS_MAX: Final = 10_000  # clients whose usage a broker tracks


class _Usage:
    """The leaky bucket that tracks the usage of one quota. `amount` is the usage that had not drained at the time `at_s`."""

    __slots__ = ("amount", "at_s", "rate")

    def __init__(self, rate: float, at_s: float) -> None:
        self.amount = 0.0
        self.rate = rate
        self.at_s = at_s

    def left(self, now_s: float) -> float:
        """Return how much of a client's quota usage is still in its leaky bucket at the time `now_s`."""
        return max(0.0, self.amount - self.rate * (now_s - self.at_s))


class QuotaThrottle:
    """A rate limiter that tracks clients' usage of their quotas on one broker, and computes how long each must be throttled."""

    def __init__(self, quotas: Quotas) -> None:
        self._quotas = quotas
        self._usage: dict[tuple[QuotaType, Entity], _Usage] = {}

    def charge(self, limit: QuotaType, identity: ClientIdentity, amount: float, now_s: float) -> int:
        """Add `amount` to a client's usage of the quota type `limit`, and return the client's throttle time in milliseconds."""
        found = self._quotas.limit(limit, identity)
        if found is None:
            return 0
        rate, entity = found
        usage = self._usage.get((limit, entity))
        if usage is None:
            self._evict_if_full(now_s)
            usage = self._usage[limit, entity] = _Usage(rate, now_s)
        usage.amount = usage.left(now_s) + amount
        usage.rate = rate
        usage.at_s = now_s
        return min(ceil(max(0.0, usage.amount / rate - QUOTA_BURST_S) * 1000), QUOTA_WAIT_MS_MAX)

    def _evict_if_full(self, now_s: float) -> None:
        """If too many clients are tracked, forget those whose usage has decayed to zero, or failing that the oldest one."""
        if len(self._usage) >= QUOTA_CLIENTS_MAX:
            self._usage = {key: usage for key, usage in self._usage.items() if usage.left(now_s) > 0}
        if len(self._usage) >= QUOTA_CLIENTS_MAX:
            del self._usage[next(iter(self._usage))]
