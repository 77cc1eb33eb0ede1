"""Finds the routes and the password with which an earlier revision may serve, so that a revert opens nothing to visitors."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from loggos.fleet.specs.route_options import redirect_target
from loggos.fleet.specs.workloads import Signal, WorkloadSpec
from loggos.protocols.routes import ANY_HOST, Route, split_route


class Narrowed(NamedTuple):
    """An earlier specification with less access. `is_ambiguous` means that its code may not work that way."""

    spec: WorkloadSpec
    is_ambiguous: bool = False


def with_current_routes(old: WorkloadSpec, restored: Sequence[WorkloadSpec], current: Sequence[WorkloadSpec]) -> Narrowed:
    """Return `old`, which is one of `restored`, without the routes that have been taken from it.

    A route that was removed, or narrowed to a path, stays so. One that was replaced, went to another service or disappeared with
    its service is ambiguous: that may have been a restriction, or the mistake that the revert is to undo.
    """
    present = next((spec for spec in current if spec.name == old.name), None)
    served = {route for spec in current for route in spec.routes}
    if present is None:
        kept = [route for route in old.routes if route in served]
    else:
        kept = [route for route in old.routes if _server(split_route(route), [present])]
    if len(kept) == len(old.routes):
        return Narrowed(old)
    claimed = {route for spec in restored for route in spec.claimed if spec.name != old.name}
    added = [route for route in (present.routes if present else ()) if route not in claimed and route not in kept]
    is_replaced = any(_server(split_route(route), [old]) is None for route in added)
    has_moved = not served.isdisjoint(set(old.routes) - set(kept))
    return Narrowed(_with_routes(old, (*kept, *added)), present is None or is_replaced or has_moved)


def with_current_password(old: WorkloadSpec, restored: Sequence[WorkloadSpec], current: Sequence[WorkloadSpec]) -> Narrowed:
    """Return `old`, which is one of `restored`, with the password that guards any of the pages that it would serve.

    The result is ambiguous if the password would also lock pages that are public at present.
    """
    routes = [route for route in map(split_route, old.routes) if not route.port]
    guarded = (route for spec in current if spec.password for route in map(split_route, spec.routes))
    taken_over = [route for route in guarded if _server(route, restored) == old]
    servers = [_server(route, current) for route in (*routes, *taken_over)]
    namesakes = [spec for spec in current if spec.name == old.name and spec.password]
    guard = next((spec for spec in (*namesakes, *servers) if spec and spec.password), None)
    if not routes or guard is None or guard.password == old.password or (old.password and not namesakes):
        return Narrowed(old)
    locks_public_pages = not old.password and any(spec and not spec.password for spec in servers)
    # A TCP route cannot ask for the password.
    http_routes = tuple(route for route in old.routes if not split_route(route).port)
    return Narrowed(replace(old, password=guard.password, routes=http_routes), locks_public_pages or http_routes != old.routes)


def _server(route: Route, specs: Sequence[WorkloadSpec]) -> WorkloadSpec | None:
    """Return the service to which the proxy would send the requests of a route: that with the most specific one covering it."""
    covering = {each: spec for spec in specs for each in map(split_route, spec.routes) if _covers(each, route)}
    best = max(covering, key=lambda each: (not each.is_wildcard, each.host != ANY_HOST, len(each.path)), default=None)
    return covering[best] if best else None


def _covers(outer: Route, inner: Route) -> bool:
    if outer.port or inner.port:
        return outer.port == inner.port
    has_host = outer.host in (ANY_HOST, inner.host, f"*.{inner.host.partition('.')[2]}")
    return has_host and f"{inner.path}/".startswith(f"{outer.path}/")


def _with_routes(spec: WorkloadSpec, routes: tuple[str, ...]) -> WorkloadSpec:
    """Return a specification with other routes, and without the settings that these cannot have."""
    spec = replace(spec, routes=routes)
    hosts = {split_route(route).host for route in routes} - {""}
    redirected = tuple(host for host in spec.redirected if host not in hosts) if redirect_target(spec) else ()
    spec = replace(spec, redirected=redirected)
    if hosts:
        return spec
    autoscale = spec.autoscale
    if autoscale and autoscale.signal in (Signal.REQUESTS, Signal.OBJECTIVE):
        spec = replace(spec, autoscale=None, count=max(autoscale.replicas_min, 1))
    spec = replace(spec, is_uncompressed=False, is_sticky=False, concurrency=0, streams_responses=False)
    return replace(spec, rate=None, password="", objective=None)
