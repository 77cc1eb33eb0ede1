"""A filter with one circuit breaker per endpoint.

Unlike health checks, breakers are respected even if few endpoints remain, so requests fail immediately when all are open.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from loggos.balance.filters.filter import Filter
from loggos.balance.guards.breaker import Breaker, BreakerState
from loggos.balance.types import Endpoint


class Breakers(Filter):
    """Excludes each endpoint whose circuit breaker is open. Pass it as `Pool(breakers=Breakers())`.

    `make` creates the breaker of a new endpoint, for example `lambda: Breaker(open_s=10)`.
    """

    def __init__(self, make: Callable[[], Breaker] = Breaker) -> None:
        self._make = make
        self._breakers: dict[str, Breaker] = {}

    def state(self, name: str) -> BreakerState:
        """Return the state of an endpoint's breaker. Raises `KeyError` for an unknown endpoint."""
        return self._breakers[name].state

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        self._breakers = {endpoint.name: self._breakers.get(endpoint.name) or self._make() for endpoint in endpoints}

    def apply(self, endpoints: Sequence[Endpoint], now_s: float) -> tuple[Endpoint, ...]:
        return tuple(endpoint for endpoint in endpoints if self._breakers[endpoint.name].allows(now_s))

    def changes_at_s(self) -> float:
        return min((one.opens_until_s for one in self._breakers.values() if one.state is BreakerState.OPEN), default=inf)

    def started(self, name: str, now_s: float) -> bool:
        breaker = self._breakers.get(name)
        return breaker is not None and breaker.started(now_s)

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool | None) -> bool:
        breaker = self._breakers.get(name)
        return breaker is not None and breaker.finished(now_s, latency_s, ok)
