"""Validates the options that a service sets for the reverse proxy, such as rate limits, redirects and a password.

Both the parser of the user's fleet file and the cluster's state machine apply these rules. A *route* is a host and path (HTTP),
or a port (TCP), that the proxy forwards to the service. The hosts in the option `redirect_from` are stored as `spec.redirected`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.protocols.routes import is_single_host, split_route
from loggos.protocols.service_watch import NO_CONCURRENCY_LIMIT

REQUESTS_MAX: Final = 1_000_000  # the upper bound of a rate, a burst or a concurrency; it is more than one proxy can serve
PERIODS_S: Final = {"s": 1, "min": 60, "h": 3_600}  # the periods that a rate can have, by unit


def redirect_target(spec: WorkloadSpec) -> str:
    """Return the host to which `redirect_from` leads, which is that of the first route without a wildcard, or ""."""
    return next((route.host for route in map(split_route, spec.routes) if route.host and not route.is_wildcard), "")


def option_problems(spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    """Yield each key that is wrong, with the reason."""
    rate = spec.rate
    # These options apply only to HTTP. Each value is true if the option differs from its default.
    options = {
        "compress": spec.is_uncompressed,
        "sticky": spec.is_sticky,
        "rate_limit": rate,
        "redirect_from": spec.redirected,
        "concurrency": spec.concurrency,
        "buffer_responses": spec.streams_responses,
        "password": spec.password,
    }
    for key, value in options.items():
        if value and all(split_route(route).port for route in spec.routes):
            yield key, f'the service has no HTTP route: add one, such as route = "shop.example.org", or remove {key}'
    if rate and not (0 < rate.requests <= REQUESTS_MAX and 0 < rate.burst <= REQUESTS_MAX):
        yield "rate_limit", f"a rate and its burst must be between 1 and {REQUESTS_MAX:,} requests"
    if rate and rate.period_s not in PERIODS_S.values():
        yield "rate_limit", "a rate must be per second, minute or hour"
    if not NO_CONCURRENCY_LIMIT <= spec.concurrency <= REQUESTS_MAX:  # That constant is -1, and 0 means not set.
        yield "concurrency", f"a limit must be between 1 and {REQUESTS_MAX:,} requests"
    if spec.password and any(split_route(route).port for route in spec.routes):
        yield "password", "a TCP route cannot ask for it: give that route a service of its own"
    for host in spec.redirected:
        if not is_single_host(host):
            yield "redirect_from", f'"{host[:80]}" is not a single host name: write it like "www.example.org"'
    if spec.redirected and not redirect_target(spec):
        yield "redirect_from", 'a redirect cannot lead to a wildcard: add a route such as "example.org"'


def redirect_conflicts(specs: Sequence[WorkloadSpec], others: Sequence[WorkloadSpec] = ()) -> Iterator[tuple[str, str]]:
    """Yield the service's name and the reason wherever one of `specs` conflicts with a redirect.

    A host cannot be both redirected and routed, nor be redirected by two services. `others` are the services that are already
    deployed.
    """
    redirected = {host: spec.name for spec in others for host in spec.redirected}
    routed = {split_route(route).host: spec.name for spec in (*others, *specs) for route in spec.routes}
    for spec in specs:
        for host in spec.redirected:
            if host in routed:
                yield spec.name, f"{host} is routed to {routed[host]}, so it cannot be redirected: keep one of the two"
        for host in (split_route(route).host for route in spec.claimed):  # `claimed` is its routes and its redirected hosts.
            if redirected.get(host, spec.name) != spec.name:
                yield spec.name, f"{host} is redirected by {redirected[host]}: remove it from that service's redirect_from"
        redirected.update(dict.fromkeys(spec.redirected, spec.name))
