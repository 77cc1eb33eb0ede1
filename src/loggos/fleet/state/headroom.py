"""How much more load a service can take. Every command, page and plan shows this one result."""

from __future__ import annotations

from bisect import bisect_left
from math import ceil, inf, sqrt
from typing import Final, Literal

import msgspec

PLANNED_SHARE: Final = 0.9  # of the capacity; the rest covers the error of a measurement
LIMITS: Final = {
    "cpu": "the CPU that a replica can use",
    "cpu_limit": "its `cpu_limit`",
    "node": "the machine's CPU",
    "waiting": "its workers, a lock or a pool",
}


class Headroom(msgspec.Struct, frozen=True, kw_only=True):
    """A routed service's load when it is busy, against what its replicas can take within its objective."""

    service: str
    basis: Literal["measured", "estimated", "unknown"]
    replicas: int
    load_per_s: float = 0.0  # of a saturated service, this may be less than its visitors want
    replica_per_s: float | None = None  # None if the basis is unknown
    is_lower_bound: bool = False  # a replica takes at least that much
    is_saturated: bool = False
    limit: str = ""  # as in `Measurement`
    shared: str = ""
    shared_per_s: float | None = None  # the load to which `shared` limits it, however many replicas there are
    evidence: str = ""  # sentences that say where the figures come from, or why there are none
    is_outdated: bool = False  # it was measured on other code or resources
    reserve_per_s: float = 0.0  # what a lone replica leaves unused to absorb bursts, if the balancer lets replicas share that
    held_per_s: float | None = None  # the most that all replicas together have served within the objective; None if not known

    @property
    def tried_per_s(self) -> float:
        """The load that the replicas' shared backends are known to take, whether or not Loggos runs those.

        What one replica takes includes its backends' work. That several replicas take a multiple of it is only a prediction.
        """
        return max(self.held_per_s or 0.0, self.replica_per_s or 0.0)

    @property
    def is_extrapolated(self) -> bool:
        """Whether the history shows that the capacity is well above any load that was tried."""
        return self.held_per_s is not None and PLANNED_SHARE * (self.capacity_per_s or 0.0) > self.tried_per_s

    @property
    def capacity_per_s(self) -> float | None:
        """The load that all replicas can take."""
        return self.capacity_of(self.replicas)

    @property
    def used_share(self) -> float | None:
        """The load as a share of the capacity."""
        return self.load_per_s / self.capacity_per_s if self.capacity_per_s else None

    @property
    def limit_words(self) -> str:
        """What binds first, in words that can follow "limited by", or ""."""
        if self.shared_per_s is not None and self.capacity_per_s == self.shared_per_s:
            return self.shared or "something that its replicas share"
        return LIMITS.get(self.limit, "")

    def capacity_of(self, replicas: int) -> float | None:
        """Return the load that some number of replicas can take.

        Bursts grow with the square root of the load, and so does the reserve that they need (Halfin and Whitt, 1981).
        """
        if self.replica_per_s is None:
            return None
        shared_reserve_per_s = (replicas - sqrt(replicas)) * self.reserve_per_s
        return min(replicas * self.replica_per_s + shared_reserve_per_s, self.shared_per_s or inf)

    def replicas_for(self, load_per_s: float) -> int | None:
        """Return the replicas to run at a load, with a tenth to spare, or None if that is unknown, or no number is enough."""
        if not self.replica_per_s or (self.shared_per_s is not None and load_per_s > self.shared_per_s):
            return None
        wanted = min(round(load_per_s / PLANNED_SHARE, 6), self.shared_per_s or inf)
        counts = range(1, ceil(wanted / self.replica_per_s) + 1)
        return 1 + bisect_left(counts, wanted, key=lambda count: self.capacity_of(count) or 0.0)

    def summary(self) -> str:
        """Return the headroom as a phrase, such as "2.4 × the load (measured)"."""
        if self.is_saturated:
            return f"saturated at a load of {rate(self.load_per_s)}"
        if (capacity := self.capacity_per_s) is None:
            return "unknown"
        amount = f"{figure(capacity / self.load_per_s)} × the load" if self.load_per_s else rate(capacity)
        basis = f"{self.basis} on an earlier revision" if self.is_outdated else self.basis
        if self.is_extrapolated:
            basis += f", tried up to {rate(self.tried_per_s)}"
        if self.is_lower_bound:
            amount = f"at least {amount}"
        return f"{amount} ({basis})"


def figure(value: float) -> str:
    """Return a number with two digits, or a larger one as an integer."""
    return f"{value:,.0f}" if value >= 9.95 else f"{value:.2g}"


def rate(per_s: float) -> str:
    """Return a load with its unit."""
    return f"{figure(per_s)} requests/s"
