"""Finds whose request the reverse proxy has answered itself, for the field `service` of the access log.

That field decides who may read the line. So it follows the routes that hold at the time of the request, in the router's order: a
bucket's path, the host itself, its wildcard, and any host. A host belongs to one application, with all its paths.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from loggos.protocols.access_lines import NO_OWNER
from loggos.protocols.routes import ANY_HOST, split_route
from loggos.protocols.service_watch import ServiceListing
from loggos.proxy.bodies import BadMessageError
from loggos.proxy.buckets import first_segment
from loggos.proxy.paths import longest_prefix

NOBODY: Final = NO_OWNER.encode()
_ANY_HOST: Final = ANY_HOST.encode()


class Owners:
    """The owners of all routes. Of several `listings` that serve the same route, the first has it."""

    def __init__(self, listings: Sequence[ServiceListing] = ()) -> None:
        self._services: dict[bytes, dict[bytes, bytes]] = {}  # by host and path
        self._applications: dict[bytes, bytes] = {}  # their prefixes, by host
        self._buckets = {
            (host.encode(), each.bucket.encode()): each.name.encode() for each in listings for host in each.bucket_hosts
        }
        served = [(route, each) for each in listings for route in each.routes]
        redirected = [(host, each) for each in listings for host, _ in each.redirects]
        reserved = [(route, each) for each in listings for route in each.reserved]
        for text, listing in (*served, *redirected, *reserved):
            route = split_route(text)
            if not route.port:
                host = route.host.encode()
                self._services.setdefault(host, {}).setdefault(route.path.encode(), listing.name.encode())
                self._applications.setdefault(host, f"{listing.application}.".encode() if listing.application else NOBODY)

    def find(self, host: bytes, target: bytes) -> bytes:
        """Return the name of the service that has a request's route, or else the prefix of the host's application, or NOBODY."""
        host = host.rstrip(b".")
        if self._buckets and (host, first_segment(target)) in self._buckets:
            return self._buckets[host, first_segment(target)]
        if host not in self._services:
            wildcard = b"*." + host.partition(b".")[2]
            host = wildcard if wildcard in self._services else _ANY_HOST
        paths = self._services.get(host)
        if paths is None:
            return NOBODY
        if len(paths) == 1 and b"" in paths:
            return paths[b""]
        with suppress(BadMessageError):  # The path is ambiguous, so it has no route.
            return paths.get(longest_prefix(target, paths), self._applications[host])
        return self._applications[host]
