"""Which service gets a host name, and each service's replicas, balancer and counters."""

from __future__ import annotations

import logging
import random
from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import ceil, log2
from time import monotonic
from typing import Final

from loggos.balance.balancer import Balancer
from loggos.balance.policies import POLICIES, make
from loggos.balance.proxy.settings import DEFAULT_POLICY, Settings
from loggos.balance.proxy.upstream import Spawn, Upstream
from loggos.balance.types import Endpoint
from loggos.protocols.service_watch import BUCKETS_PER_DOUBLING, Replica, ServiceListing, Traffic, usable_addresses

log = logging.getLogger("loggos.proxy")

ANY_HOST: Final = "*"
FAILURE_LOG_S: Final = 1.0  # so that an outage under load does not flood the log
_PANIC_BELOW: Final = 1e-9  # ejections are ignored only when no replica would be left
_POLICY_OPTIONS: Final[dict[str, dict[str, object]]] = {
    "prequal": {"probes": 0, "use_reports": True}
}  # the proxy sends no probes


class Meter:
    """Counts the requests of one service."""

    __slots__ = ("_busy_s", "_errors", "_latency", "_requests", "in_flight")

    def __init__(self) -> None:
        self.in_flight = 0
        self._requests = 0
        self._errors = 0
        self._busy_s = 0.0  # the sum of all end times minus the sum of all start times
        self._latency: defaultdict[int, int] = defaultdict(int)

    def began(self, now_s: float) -> None:
        """Count a request as in flight."""
        self.in_flight += 1
        self._busy_s -= now_s

    def ended(self, now_s: float, latency_s: float, is_error: bool) -> None:
        """Count a request as finished."""
        self.in_flight -= 1
        self._busy_s += now_s
        self._requests += 1
        self._errors += is_error
        self._latency[ceil(BUCKETS_PER_DOUBLING * log2(latency_s * 1e6 + 1))] += 1

    def traffic(self, now_s: float) -> Traffic:
        """Return the counts, in which requests in flight have been busy until `now_s`."""
        busy_us = max(round((self._busy_s + self.in_flight * now_s) * 1e6), 0)
        return Traffic(self._requests, self._errors, busy_us, dict(self._latency))


class Service:
    """One service under one policy. `replicas` also has the unpublished ones on which requests are left."""

    def __init__(self, name: str, policy: str, meter: Meter, settings: Settings, spawn: Spawn) -> None:
        self.name = name
        self.policy = policy
        self.meter = meter
        self.replicas: dict[str, Upstream] = {}
        self.usable: list[str] = []  # the addresses that the balancer chooses from
        if policy and policy not in POLICIES:  # from a later release; the service must still be served
            log.warning("service %r has the unknown policy %r: using %s", name, policy, DEFAULT_POLICY)
        known = policy if policy in POLICIES else DEFAULT_POLICY
        dice = random.Random()
        chooser = make(known, dice, **_POLICY_OPTIONS.get(known, {}))
        self.balancer = Balancer(chooser, dice, panic_below=_PANIC_BELOW, keeps_latencies=False)
        self._settings = settings
        self._spawn = spawn
        self._quiet_until_s = 0.0

    def log_failure(self, replica: Upstream | None, reason: str) -> None:
        """Log why a request failed, unless another failure was logged in the last `FAILURE_LOG_S`."""
        if monotonic() >= self._quiet_until_s:
            self._quiet_until_s = monotonic() + FAILURE_LOG_S
            log.warning("a request to %r%s failed: %s", self.name, f" at {replica.address}" if replica else "", reason)

    def update(self, replicas: Sequence[Replica]) -> None:
        """Take up the service's replicas, and rescue the requests on those that have gone silent or have ended."""
        usable = usable_addresses(replicas)
        for address in usable:
            if address not in self.replicas:
                self.replicas[address] = Upstream(address, self.balancer, self._settings, self._spawn)
            self.replicas[address].is_published = True
        if usable != self.usable:
            self.usable = usable
            self.balancer.update([Endpoint(address) for address in usable], monotonic())
        listed = {replica.address: replica for replica in replicas}
        for address, upstream in list(self.replicas.items()):
            if address not in usable:
                upstream.unpublish()
            if address in listed:
                upstream.is_silent = listed[address].is_silent
            for exchange in list(upstream.exchanges):
                if address not in listed:
                    exchange.replica_ended(was_silent=upstream.is_silent)
                elif upstream.is_silent and usable and address not in usable:
                    exchange.replica_silent()
            if not upstream.is_published and not upstream.exchanges:
                del self.replicas[address]


class Router:
    """The routed services, by host name.

    A host without a route goes to the service with the route "*" or, if only one service is routed, to that one. Of several
    services with the same route, the first by name that has a published replica gets it.
    """

    def __init__(self, settings: Settings, spawn: Spawn) -> None:
        self._settings = settings
        self._spawn = spawn
        self._services: dict[tuple[str, str], Service] = {}  # by name and policy, so a changed policy leaves requests in place
        self._meters: dict[str, Meter] = {}
        self._by_host: dict[bytes, Service] = {}
        self._fallback: Service | None = None

    def find(self, host: bytes) -> Service | None:
        """Return the service for a host name in lower case. In "*.example.org", the star stands for one label, as in TLS."""
        host = host.removesuffix(b".")
        return self._by_host.get(host) or self._by_host.get(b"*." + host.partition(b".")[2], self._fallback)

    def update(self, listings: Sequence[ServiceListing]) -> None:
        """Replace all services. No request that starts after this call goes to a replica that is unpublished in it."""
        routed = [listing for listing in listings if listing.routes]
        routed.sort(key=lambda listing: (not usable_addresses(listing.replicas), listing.name))
        self._by_host = {}
        for listing in routed:
            key = (listing.name, listing.policy)
            if key not in self._services:
                self._services[key] = Service(*key, self._meters.setdefault(listing.name, Meter()), self._settings, self._spawn)
            for route in listing.routes:
                self._by_host.setdefault(route.lower().encode(), self._services[key])
        sole = self._services[routed[0].name, routed[0].policy] if len(routed) == 1 else None
        self._fallback = self._by_host.get(ANY_HOST.encode(), sole)
        replicas = {listing.name: listing.replicas for listing in listings}
        current = {(listing.name, listing.policy) for listing in routed}
        for key, service in list(self._services.items()):
            service.update(replicas.get(service.name, ()))
            if key not in current and not any(upstream.exchanges for upstream in service.replicas.values()):
                service.update(())
                del self._services[key]
        self._meters = {service.name: service.meter for service in self._services.values()}

    def upstreams(self) -> Iterator[Upstream]:
        """Yield the replicas of all services."""
        for service in self._services.values():
            yield from service.replicas.values()

    def busy(self) -> set[str]:
        """Return the addresses of the replicas that have a request or a tunnel."""
        return {upstream.address for upstream in self.upstreams() if upstream.exchanges}

    def traffic(self) -> dict[str, Traffic]:
        """Return each routed service's counts."""
        now_s = monotonic()
        return {name: meter.traffic(now_s) for name, meter in self._meters.items()}
