"""Which service gets a request, and each service's replicas, balancer and counters."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Iterator, Sequence
from time import monotonic
from typing import Final, Protocol

from msgspec.structs import replace

from loggos.balance.balancer import Balancer
from loggos.balance.policies import POLICIES, make
from loggos.balance.types import Endpoint
from loggos.protocols.routes import ANY_HOST, STICKY_POLICIES, split_route
from loggos.protocols.service_watch import NO_CONCURRENCY_LIMIT, Replica, ServiceListing, Traffic, usable_addresses
from loggos.proxy.admit import Admission
from loggos.proxy.asset_copies import AssetCopies
from loggos.proxy.bodies import BadMessageError
from loggos.proxy.buckets import first_segment
from loggos.proxy.meter import Meter
from loggos.proxy.own_zone import OwnZoneFirst
from loggos.proxy.owners import Owners
from loggos.proxy.pages import OwnPages
from loggos.proxy.password import Password, with_locked_routes
from loggos.proxy.paths import longest_prefix
from loggos.proxy.rate_limit import RateLimit
from loggos.proxy.redirects import Redirects
from loggos.proxy.rollout import Rollout
from loggos.proxy.settings import DEFAULT_POLICY, Settings
from loggos.proxy.shift import Shifter
from loggos.proxy.sticky import Sticky
from loggos.proxy.upstream import Carried, NodeTls, Spawn, Upstream
from loggos.proxy.vacancy import Vacancy

log = logging.getLogger("loggos.proxy")

FAILURE_LOG_S: Final = 1.0  # so that an outage under load does not flood the log
_PANIC_BELOW: Final = 1e-9  # ejections are ignored only when no replica would be left
_POLICY_OPTIONS: Final[dict[str, dict[str, object]]] = {
    "prequal": {"probes": 0, "use_reports": True}
}  # the proxy sends no probes


class Upload(Protocol):
    """A request whose body is being buffered."""

    def continue_unbuffered(self) -> None:
        """Choose a replica at once, and send it the rest of the body as it arrives."""


class Service:
    """One service under one policy. `replicas` also has the unpublished ones on which requests are left."""

    def __init__(self, name: str, policy: str, meter: Meter, settings: Settings, spawn: Spawn) -> None:
        self.name = name
        self.label = name.encode()  # for the access log
        self.policy = policy
        self.meter = meter
        self.replicas: dict[str, Upstream] = {}
        self.usable: list[str] = []  # the addresses that the balancer chooses from
        self.uploads: dict[Upload, None] = {}  # those that have no replica yet
        if policy and policy not in POLICIES:  # from a later release; the service must still be served
            log.warning("service %r has the unknown policy %r: using %s", name, policy, DEFAULT_POLICY)
        known = policy if policy in POLICIES else DEFAULT_POLICY
        dice = random.Random()
        chooser = make(known, dice, **_POLICY_OPTIONS.get(known, {}))
        if settings.zone and known not in STICKY_POLICIES:
            chooser = OwnZoneFirst(chooser, settings.zone)
        self._balancer = Balancer(chooser, dice, panic_below=_PANIC_BELOW, keeps_latencies=False)
        self.balancer: Balancer | Shifter = self._balancer
        self.rollout = Rollout(self, settings.asset_hold_s)
        self.admission = Admission(self, settings)
        self.vacancy = Vacancy(settings, spawn, lambda: self.update(self._listed))
        self.sticky: Sticky | None = None
        self.rate_limit: RateLimit | None = None
        self._settings = settings
        self.spawn = spawn
        self._quiet_until_s = 0.0
        self._endpoints: list[Endpoint] = []
        self._listed: Sequence[Replica] = ()
        self.configure(ServiceListing(name))

    def configure(self, listing: ServiceListing, node_tls: NodeTls | None = None) -> None:
        """Take up the service's own settings."""
        self.application = listing.application
        self.bucket = listing.bucket.encode()
        self.meter.set_bound(listing.latency_ms)
        concurrency = listing.concurrency or self._settings.concurrency
        self.admission.configure(NO_CONCURRENCY_LIMIT if listing.bucket else concurrency)
        self.meter.has_queue = self.admission.is_on and any(not split_route(route).port for route in listing.routes)
        self.rollout.revisions = listing.revisions
        self.vacancy.expects_successor = listing.expects_successor
        self.keeps_assets = bool(listing.asset_keys)
        self._tls = node_tls if listing.bucket else None
        self.silence_s = listing.silence_ms / 1000 or self._settings.silence_s
        self.buffers_uploads = self._settings.buffers_uploads and not listing.streams_uploads
        self.buffers_responses = self._settings.buffers_responses and not listing.streams_responses and not listing.bucket
        self._body_bytes_max = listing.body_bytes_max or self._settings.body_bytes_max
        self.compresses = self._settings.compresses and not listing.is_uncompressed and not listing.bucket
        self.password = Password(listing.application, listing.password) if listing.password else None
        self.is_unindexed = listing.is_unindexed
        self.sticky = (self.sticky or Sticky(self)) if listing.is_sticky else None
        if self.rate_limit is None or self.rate_limit.rate != listing.rate:
            self.rate_limit = RateLimit(listing.rate) if listing.rate else None
        if listing.shift is None:
            self.balancer = self._balancer
            return
        if not isinstance(self.balancer, Shifter) or self.balancer.shift.measurement != listing.shift.measurement:
            self.balancer = Shifter(self._balancer, self.replicas, random.Random(), listing.shift.measurement)
        self.balancer.renew(listing.shift, listing.replicas, monotonic())

    def requests(self) -> Iterator[Carried]:
        """Yield the requests that wait in the queue or are at a replica."""
        yield from self.admission.gate.queue.entries
        for replica in self.replicas.values():
            yield from replica.exchanges

    def check_size(self, size_bytes: int) -> None:
        """Raise BadMessageError if a request's body may not be this large."""
        if 0 < self._body_bytes_max < size_bytes:
            raise BadMessageError(f"the request's body is larger than max_body, which is {self._body_bytes_max} bytes", 413)

    def log_failure(self, replica: Upstream | None, reason: str) -> None:
        """Log why a request failed, unless another failure was logged in the last `FAILURE_LOG_S`."""
        if monotonic() >= self._quiet_until_s:
            self._quiet_until_s = monotonic() + FAILURE_LOG_S
            log.warning("a request to %r%s failed: %s", self.name, f" at {replica.address}" if replica else "", reason)

    def hand_over(self, replicas: Sequence[Replica]) -> None:
        """Forward uploads and the queue if `replicas` drains the last one that could take them. A drain then waits for them."""
        if not usable_addresses(replicas) and any(each.is_draining and each.address in self.usable for each in replicas):
            for upload in list(self.uploads):
                upload.continue_unbuffered()
            self.admission.hand_over()

    def update(self, replicas: Sequence[Replica]) -> None:
        """Take up the service's replicas, and rescue the requests on those that are silent, are gone or have ended."""
        self._listed = replicas
        replicas = self.vacancy.update(replicas)
        usable = usable_addresses(replicas)
        for address in usable:
            if address not in self.replicas:
                self.replicas[address] = Upstream(address, self._balancer, self._settings, self.spawn, self._tls)
            self.replicas[address].is_published = True
        listed = {replica.address: replica for replica in replicas}
        endpoints = [Endpoint(address, zone=listed[address].zone) for address in usable]
        if endpoints != self._endpoints:
            self.usable = usable
            self._endpoints = endpoints
            self._balancer.update(endpoints, monotonic())
        self.rollout.update(replicas, monotonic())
        if self.sticky is not None:
            self.sticky.update(replicas)
        held = self.rollout.held(monotonic())
        for address, upstream in list(self.replicas.items()):
            if address not in usable:
                upstream.unpublish()
            if address in listed:
                replica = listed[address]
                upstream.revision = replica.revision
                upstream.is_silent = replica.is_silent
                upstream.has_drained = replica.is_draining or (upstream.has_drained and not replica.is_published)
                upstream.is_fixed = not replica.task and not self.bucket
            for exchange in list(upstream.exchanges):
                if address not in listed:
                    exchange.replica_ended(was_silent=upstream.is_silent)
                elif listed[address].is_gone:
                    exchange.replica_gone()
                elif upstream.is_silent and usable and address not in usable:
                    exchange.replica_silent()
            if not upstream.is_published and not upstream.exchanges and upstream not in held:
                del self.replicas[address]
        self.admission.update()


Site = dict[bytes, Service | None]  # the routes of one host by path, where b"" is any path and None a reserved route


class Router:
    """The routed services. A request's host selects one site, and its path a route of that site or none.

    A host without a site goes to "*" or, if only one service is routed and no application has a route, to that service. Of
    several services with the same route, the first by name that has a published replica gets it. A bucket takes its one
    path from whatever else serves the host.
    """

    def __init__(self, settings: Settings, spawn: Spawn) -> None:
        self.by_port: dict[int, Service] = {}
        self.ports_changed = asyncio.Event()
        self.node_tls: NodeTls | None = None
        self.pages = OwnPages()
        self.owners = Owners()
        self.redirects: Redirects | None = None
        self.assets = AssetCopies(settings, spawn)
        self.closed_ports: dict[int, str] = {}  # why there is no listener
        self._settings = settings
        self._spawn = spawn
        self._services: dict[tuple[str, str], Service] = {}  # by name and policy, so a changed policy leaves requests in place
        self._meters: dict[str, Meter] = {}
        self._sites: dict[bytes, Site] = {}
        self._has_wildcards = False
        self._fallback: Site = {}
        self._buckets: dict[tuple[bytes, bytes], Service] = {}  # by host and name

    def find(self, host: bytes, target: bytes = b"/") -> Service | None:
        """Return the service for a host name in lower case and a request's target. Raises BadMessageError.

        In "*.example.org", the star stands for one label, as in TLS.
        """
        host = host.rstrip(b".")
        if self._buckets:
            bucket = self._buckets.get((host, first_segment(target)))
            if bucket:
                return bucket
        site = self._sites.get(host)
        if site is None:
            site = self._sites.get(b"*." + host.partition(b".")[2], self._fallback) if self._has_wildcards else self._fallback
        has_paths = len(site) > (b"" in site)
        path = longest_prefix(target, site) if has_paths else b""
        service = site.get(path)
        if service is None and path in site:
            raise BadMessageError("the service is not running", 503)
        return service

    def update(self, listings: Sequence[ServiceListing]) -> None:
        """Replace all services. No request that starts after this call goes to a replica that is unpublished in it."""
        listings = with_locked_routes(listings)
        replicas = _without_displaced(listings)
        for service in self._services.values():
            service.hand_over(replicas.get(service.name, ()))
        routed = [listing for listing in listings if listing.routes or listing.bucket]
        routed.sort(key=lambda listing: (not _can_serve(replicas[listing.name]), listing.name))
        for listing in routed:
            key = (listing.name, listing.policy)
            if key not in self._services:
                self._services[key] = Service(*key, self._meters.setdefault(listing.name, Meter()), self._settings, self._spawn)
            self._services[key].configure(listing, self.node_tls)
        self._set_routes([listing for listing in routed if listing.routes], listings)
        self.pages = OwnPages(listings)
        self.owners = Owners([*routed, *listings])
        self.redirects = Redirects(listings) if any(each.redirects for each in listings) else None
        self.assets.update([replace(each, replicas=tuple(replicas[each.name])) for each in listings if each.asset_keys])
        self._buckets = {
            (host.encode(), each.bucket.encode()): self._services[each.name, each.policy]
            for each in routed
            for host in each.bucket_hosts
        }
        current = {(listing.name, listing.policy) for listing in routed}
        for key, service in list(self._services.items()):
            service.update(replicas.get(service.name, ()))
            if key not in current and not any(service.requests()):
                service.update(())
                del self._services[key]
        self._meters = {service.name: service.meter for service in self._services.values()}

    def _set_routes(self, routed: Sequence[ServiceListing], listings: Sequence[ServiceListing]) -> None:
        self._sites = {}
        by_port: dict[int, Service] = {}
        served = [(route, self._services[each.name, each.policy]) for each in routed for route in each.routes]
        reserved = [(route, None) for each in listings for route in each.reserved]
        for text, service in (*served, *reserved):
            route = split_route(text)
            if not route.port:
                self._sites.setdefault(route.host.encode(), {}).setdefault(route.path.encode(), service)
            elif service is not None:
                by_port.setdefault(route.port, service)
        if by_port.keys() != self.by_port.keys():
            self.ports_changed.set()
        self.by_port = by_port
        self._has_wildcards = any(host.startswith(b"*.") for host in self._sites)
        self._fallback = self._sites.get(ANY_HOST.encode(), {})
        has_applications = any(each.application and (each.routes or each.reserved) for each in listings)
        if len(routed) == 1 and not has_applications and not self._fallback:
            sole = served[0][1]
            if any(site.get(b"") is sole for site in self._sites.values()):
                self._fallback = {b"": sole}

    def upstreams(self) -> Iterator[Upstream]:
        """Yield the replicas of all services."""
        for service in self._services.values():
            yield from service.replicas.values()

    def busy(self) -> set[str]:
        """Return the addresses of the replicas that have a request or a tunnel, or are held for their assets."""
        held = {upstream.address for service in self._services.values() for upstream in service.rollout.held(monotonic())}
        return held | self.assets.busy() | {upstream.address for upstream in self.upstreams() if upstream.exchanges}

    def traffic(self) -> dict[str, Traffic]:
        """Return each routed service's counts."""
        now_s = monotonic()
        for service in self._services.values():
            service.meter.count_hanging(now_s, (exchange.client_waited_s(now_s) for exchange in service.requests()))
        traffic = {name: meter.traffic(now_s) for name, meter in self._meters.items()}
        for service in self._services.values():
            for address, replica in service.replicas.items():
                traffic[service.name].replicas[address] = replica.outcomes(now_s, is_full=service.admission.is_full(replica))
            if service.meter.has_queue:
                traffic[service.name] = replace(traffic[service.name], limits=service.admission.limits())
            if isinstance(service.balancer, Shifter):
                traffic[service.name] = replace(traffic[service.name], shifted=service.balancer.take_ended(now_s))
        for port in self.closed_ports.keys() & self.by_port.keys():
            traffic[self.by_port[port].name].closed_ports[port] = self.closed_ports[port]
        return traffic


def _can_serve(replicas: Sequence[Replica]) -> bool:
    return any(each.is_published and not each.is_gone for each in replicas)


def _without_displaced(listings: Sequence[ServiceListing]) -> dict[str, list[Replica]]:
    """Return each service's replicas, without those whose address another service has been given since.

    A replica on a lost node stays listed for a while. Fixed routes have no tasks, and may share addresses.
    """
    ranked = sorted((not one.is_silent, one.task, one.address, each.name) for each in listings for one in each.replicas)
    holders = {address: name for _, _, address, name in ranked}
    return {each.name: [one for one in each.replicas if not one.task or holders[one.address] == each.name] for each in listings}
