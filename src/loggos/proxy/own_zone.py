"""Keeps a proxy's requests in its own zone, while the replicas there keep up.

filters/zone.py needs each zone's share of the clients. A proxy cannot know that, since all clients may use one proxy. So this
compares the requests in flight instead.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from loggos.balance.types import Endpoint, LoadReport, Policy

EXCESS_REQUESTS_MAX: Final = 2  # in flight on the mean replica of the zone, beyond those on the mean replica elsewhere
FAILURES_MAX: Final = 3  # in a row, on one replica of the zone
DISTRUST_S: Final = 5.0  # zones are then ignored for this long, because a replica that fails quickly looks idle


class OwnZoneFirst(Policy):
    """A policy that lets `policy` pick among the endpoints of `zone`, or among the others if those are busy."""

    def __init__(self, policy: Policy, zone: str) -> None:
        self._policy = policy
        self._zone = zone
        self._in_flight = Counter[str]()
        self._failures: dict[str, int] = {}  # in a row, of each endpoint in the zone
        self._trusted_from_s = float("-inf")
        self._among: Sequence[Endpoint] = ()
        self._near: tuple[Endpoint, ...] = ()
        self._far: tuple[Endpoint, ...] = ()

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        """Replace the endpoints."""
        self._policy.update(endpoints, now_s)
        self._failures = {endpoint.name: 0 for endpoint in endpoints if endpoint.zone == self._zone}

    def pick(self, now_s: float, among: Sequence[Endpoint], key: bytes | None = None) -> Endpoint | None:
        """Return the endpoint for a request, or None if `among` is empty."""
        if among is not self._among:  # policies cache their tables by the identity of the tuple
            self._among = among
            self._near = tuple(endpoint for endpoint in among if endpoint.zone == self._zone)
            self._far = tuple(endpoint for endpoint in among if endpoint.zone != self._zone)
        if self._near and self._far and now_s >= self._trusted_from_s:
            among = self._near if self._load(self._near) < self._load(self._far) + EXCESS_REQUESTS_MAX else self._far
        return self._policy.pick(now_s, among, key)

    def _load(self, endpoints: Sequence[Endpoint]) -> float:
        return sum([self._in_flight.get(endpoint.name, 0) for endpoint in endpoints]) / len(endpoints)

    def started(self, name: str, now_s: float) -> None:
        """Count a request as in flight."""
        self._in_flight[name] += 1
        self._policy.started(name, now_s)

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool, report: LoadReport | None = None) -> None:
        """Count a request as finished."""
        self._release(name)
        if name in self._failures:
            self._failures[name] = 0 if ok else self._failures[name] + 1
            if self._failures[name] >= FAILURES_MAX:
                self._trusted_from_s = now_s + DISTRUST_S
        self._policy.finished(name, now_s, latency_s, ok, report)

    def finished_without_outcome(self, name: str, now_s: float, latency_s: float, report: LoadReport | None = None) -> None:
        """Count a request as finished. A tunnel that ends or a client that leaves is no failure of the replica."""
        self._release(name)
        self._policy.finished_without_outcome(name, now_s, latency_s, report)

    def _release(self, name: str) -> None:
        self._in_flight[name] -= 1
        if not self._in_flight[name]:
            del self._in_flight[name]
