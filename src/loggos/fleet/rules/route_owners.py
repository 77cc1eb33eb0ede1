"""Who may have a route.

A route belongs to one service. A host name, with all its paths, and a TCP port belong to one application, which keeps them while
it is stopped. The services outside applications count as one owner, and a stopped one of them may be displaced.

A rollout may be reverted, so the routes of a stable revision count too. Services that change together may pass routes on. If one
is then reverted, both have the route, and the proxy chooses. An application also has the routes of its pending release, and of
the one to which it would revert.

A redirected host is owned like a routed one. It belongs to one service, and has no routes.

The buckets of any applications may share a host name, unless it belongs to an application: then only its own may.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from loggos.fleet.specs.route_options import redirect_conflicts
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.protocols.routes import Route, split_route

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables


def route_conflicts(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> Iterator[tuple[str, str]]:
    """Yield the name of each of `specs` that asks for another's route, and the reason."""
    if any(spec.routes for spec in specs):
        yield from _application_conflicts(tables, specs)
        yield from _service_conflicts(tables, specs)
    if any(spec.proxied for spec in specs):
        yield from _bucket_conflicts(tables, specs)
    if any(spec.routes or spec.port or spec.tls for spec in specs):
        yield from _port_conflicts(tables, specs)


def claims(tables: FleetTables) -> Iterator[tuple[WorkloadSpec, bool]]:
    """Yield each specification whose routes are in use or may come back, and whether its workload is running."""
    for workload in tables.workloads:
        for number in () if workload.is_removed else dict.fromkeys((workload.stable, workload.revision)):
            revision = tables.revisions.get((workload.name, number))
            if revision and (revision.spec.routes or revision.spec.bucket_url):
                yield revision.spec, not workload.is_stopped
    for application in tables.applications:
        for number in () if application.is_removed else (application.good, application.current, application.pending):
            release = tables.releases.get((application.name, number))
            for member in release.members if release else ():
                revision = tables.revisions.get(member)
                if revision and (revision.spec.routes or revision.spec.bucket_url):
                    yield revision.spec, False


def bucket_claims(tables: FleetTables) -> list[WorkloadSpec]:
    """Return the specifications whose buckets the proxy serves. A stopped application's presigned URLs stay valid."""
    return [spec for spec, is_running in claims(tables) if spec.bucket_url and (is_running or spec.application)]


def site_owners(tables: FleetTables) -> dict[Route, WorkloadSpec]:
    """Return a specification of the owner of each host name and TCP port."""
    holders = [spec for spec, is_running in claims(tables) if is_running or spec.application]
    return {site_of(route): spec for spec in holders for route in spec.claimed}


def site_of(route: str) -> Route:
    """Return a route without its path."""
    return split_route(route)._replace(path="")


def _application_conflicts(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> Iterator[tuple[str, str]]:
    owners = site_owners(tables)
    for spec in specs:
        for site in map(site_of, spec.claimed):
            owner = owners.setdefault(site, spec)
            if owner.application == spec.application:
                continue
            if owner.application:
                advice = f"remove {owner.application}, or apply it without the route first"
                yield spec.name, f"the route {site} belongs to the application {owner.application}: {advice}"
            else:
                yield spec.name, f"the route {site} belongs to the service {owner.name}: stop {owner.name} first"


def _bucket_conflicts(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> Iterator[tuple[str, str]]:
    asked = {site_of(route): spec for spec in specs for route in spec.claimed}
    owners = asked | site_owners(tables)
    for spec in specs:
        owner = owners.get(Route(spec.bucket_host), spec)
        if spec.bucket_url and owner.application != spec.application:
            yield spec.name, f"the host {spec.bucket_host} belongs to {owner.application or owner.name}: change bucket_url"
    for holder in bucket_claims(tables):
        spec = asked.get(Route(holder.bucket_host), holder)
        if spec.application != holder.application:
            yield spec.name, f"the host {holder.bucket_host} serves the bucket of {holder.name}: choose another route"


def _service_conflicts(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> Iterator[tuple[str, str]]:
    changing = {spec.name for spec in specs}
    holders = [spec for spec, is_running in claims(tables) if is_running and spec.name not in changing]
    released = {spec.application for spec in specs} - {""}  # a release also removes the services that it lacks
    holders = [spec for spec in holders if spec.application not in released]
    yield from redirect_conflicts(specs, holders)
    owners = {route.lower(): spec.name for spec in holders for route in spec.routes}
    for spec in specs:
        for route in spec.routes:
            if (owner := owners.setdefault(route.lower(), spec.name)) != spec.name:
                advice = f"stop {owner}, or apply it without the route in the same file"
                yield spec.name, f"the route {route} belongs to the service {owner}: {advice}"


def _port_conflicts(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> Iterator[tuple[str, str]]:
    """Every node's proxy listens on the port of a TCP route, so no workload can have it as its own."""
    changing = {spec.name for spec in specs}
    released = {spec.application for spec in specs} - {""}
    others = [tables.spec_of(row) for row in tables.workloads if not row.is_stopped and row.name not in changing]
    after = [*specs, *(spec for spec in others if spec.application not in released)]
    routed = {port: spec.name for spec in after for route in spec.routes if (port := split_route(route).port)}
    for spec in after:
        for port in (spec.port, spec.tls.http_port, spec.tls.https_port) if spec.tls else (spec.port,):
            if port in routed and changing & {routed[port], spec.name}:
                reason = f"{spec.name} listens on port {port}, which the proxy needs for the route tcp:{port} of {routed[port]}"
                yield routed[port] if routed[port] in changing else spec.name, f"{reason}: change one of them"
