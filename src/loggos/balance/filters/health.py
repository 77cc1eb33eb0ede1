"""Excludes the endpoints that health checks have marked unhealthy, unless too few would remain.

Endpoints start healthy. If only a few are healthy, sending all traffic to them would overload them too, and a broken health check
would empty the pool. So if the healthy fraction is below the *panic threshold*, health is ignored.

Source: Envoy, "Panic threshold" (healthy_panic_threshold, 50 %).
"""

from __future__ import annotations

from collections.abc import Sequence

from loggos.balance.filters.filter import Filter, FilterChain
from loggos.balance.policies.validation import check_between
from loggos.balance.types import Endpoint


class HealthFilter(Filter):
    """Excludes the endpoints that are marked unhealthy."""

    def __init__(self) -> None:
        self._unhealthy: dict[str, None] = {}

    def set_health(self, name: str, healthy: bool) -> bool:
        """Set an endpoint's health, and return whether it changed."""
        if healthy == (name not in self._unhealthy):
            return False
        if healthy:
            del self._unhealthy[name]
        else:
            self._unhealthy[name] = None
        return True

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        self._unhealthy = {endpoint.name: None for endpoint in endpoints if endpoint.name in self._unhealthy}

    def apply(self, endpoints: Sequence[Endpoint], now_s: float) -> tuple[Endpoint, ...]:
        return tuple(endpoint for endpoint in endpoints if endpoint.name not in self._unhealthy)


class PanicThreshold(FilterChain):
    """A chain of endpoint filters that is ignored if less than the fraction `below` of the endpoints would remain.

    With `below=0` it is never ignored.
    """

    def __init__(self, filters: Sequence[Filter], *, below: float = 0.5) -> None:
        check_between("below", below, 0, 1)
        super().__init__(filters)
        self._below = below
        self.panicking = False  # as of the last `apply`

    def apply(self, endpoints: Sequence[Endpoint], now_s: float) -> tuple[Endpoint, ...]:
        eligible = super().apply(endpoints, now_s)
        self.panicking = len(eligible) < self._below * len(endpoints)
        return tuple(endpoints) if self.panicking else eligible
