"""The `Filter` interface, which selects the endpoints that are eligible for requests, and a chain of filters.

A filter returns a subset of its input in the same order, possibly with other weights. The balancer caches the result until the
endpoints change, `started` or `finished` returns True, or `changes_at_s` is reached. So filters cost nothing per pick.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from math import inf

from loggos.balance.types import Endpoint


class Filter(ABC):
    """The interface of a load balancer's filter, which selects the endpoints that may get requests, such as the healthy ones."""

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:  # noqa: B027
        """Replace the list of all endpoints, keeping the state of those that remain."""

    @abstractmethod
    def apply(self, endpoints: Sequence[Endpoint], now_s: float) -> tuple[Endpoint, ...]:
        """Return those of `endpoints` that are eligible at `now_s`."""

    def changes_at_s(self) -> float:
        """Return the time at which the last result of `apply` expires, or infinity if it does not."""
        return inf

    def started(self, name: str, now_s: float) -> bool:
        """Record that a request was sent to the endpoint `name`.

        Return True if this may have changed which endpoints the filter admits, so that the load balancer must apply it again.
        """
        return False

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool | None) -> bool:
        """Record that a request to the endpoint `name` ended after `latency_s` seconds.

        `ok` is whether it succeeded, or None if it was abandoned. Return True if this may have changed which endpoints the filter
        admits, so that the load balancer must apply it again.
        """
        return False


class FilterChain(Filter):
    """Applies several filters in order, each to the result of the previous one."""

    def __init__(self, filters: Sequence[Filter]) -> None:
        self._filters = tuple(filters)
        active = [one for one in filters if not isinstance(one, FilterChain) or one.follows_requests]
        self._start_listeners = [one for one in active if type(one).started is not Filter.started]
        self._finish_listeners = [one for one in active if type(one).finished is not Filter.finished]
        self.follows_requests: bool = bool(self._start_listeners or self._finish_listeners)  # or else it need not be called

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        for one in self._filters:
            one.update(endpoints, now_s)

    def apply(self, endpoints: Sequence[Endpoint], now_s: float) -> tuple[Endpoint, ...]:
        eligible = tuple(endpoints)
        for one in self._filters:
            eligible = one.apply(eligible, now_s)
        return eligible

    def changes_at_s(self) -> float:
        return min((one.changes_at_s() for one in self._filters), default=inf)

    def started(self, name: str, now_s: float) -> bool:
        changed = False
        for one in self._start_listeners:
            changed |= one.started(name, now_s)
        return changed

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool | None) -> bool:
        changed = False
        for one in self._finish_listeners:
            changed |= one.finished(name, now_s, latency_s, ok)
        return changed
