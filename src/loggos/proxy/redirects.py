"""Lets the reverse proxy redirect a service's alias hosts (its setting `redirect_from`) to its main host.

A *listing* describes one service's routes and redirects to the proxy. While a deployment swaps an alias and the main host, the
listings may have both a route and a redirect for one host. The route then wins. A redirect to a host that is itself redirected is
ignored, so redirects cannot loop.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from loggos.protocols.routes import split_route
from loggos.proxy.buckets import first_segment

if TYPE_CHECKING:
    from loggos.protocols.service_watch import ServiceListing
    from loggos.proxy.heads import Request


class Redirects:
    """The redirects of all services.

    A host may also expose an S3 bucket under /BUCKET. Those paths are not redirected, because S3's signatures cover the host.
    """

    def __init__(self, listings: Sequence[ServiceListing]) -> None:
        served = {split_route(route).host for each in listings for route in each.routes}
        targets = {host: target for each in listings for host, target in each.redirects if host not in served}
        self._targets = {host.encode(): target.encode() for host, target in targets.items() if target not in targets}
        self._buckets = {(host.encode(), each.bucket.encode()) for each in listings for host in each.bucket_hosts}

    def location(self, request: Request, is_https: bool) -> bytes | None:
        """Return the URL to which a request is redirected, which differs only in its host, or None."""
        host = request.host.rstrip(b".")
        target = self._targets.get(host)
        if target is None or (host, first_segment(request.target)) in self._buckets:
            return None
        port = request.authority[len(request.host) :]
        path = request.target if request.target.startswith(b"/") else b""  # OPTIONS * has none
        return (b"https://" if is_https else b"http://") + target + port + path
