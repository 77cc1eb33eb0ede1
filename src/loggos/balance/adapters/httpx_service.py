"""Decides which requests of an httpx client go through the pool. All others are sent to the host in their URL.

A transport cannot see whether a request is a redirect. But httpx copies a request's extensions to its redirects, so the original
request is recorded there.

- A request or redirect uses the pool if its scheme, host and port are the service's.
- If no service was configured, a host name that the caller wrote and that DNS does not know also uses the pool.

This module must not depend on how endpoints are chosen.
"""

from __future__ import annotations

import socket
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final, NamedTuple

import httpx

from loggos.balance.pool.discovery import split_address
from loggos.base.errors import ConfigError

if TYPE_CHECKING:
    from loggos.balance.pool.pool import Pool

ORIGINAL_REQUEST: Final = "loggos.asked"  # the name of the request extension


class OriginalRequest(NamedTuple):
    """A record that an httpx request carries across redirects: its first URL, and the origin of the load-balanced service.

    It lets a transport recognize a redirect, and send one that leads to another host without load balancing.
    """

    url: httpx.URL
    service: str | None


class ServiceMatcher:
    """Decides whether an httpx request is for the load-balanced service, or for some other host.

    The service is the origin `name`, such as "http://users", or by default the origin of the first request.

    Raises ConfigError if `name` is not an HTTP or HTTPS URL.
    """

    def __init__(self, pool: Pool, name: str | None) -> None:
        self._pool = pool
        self._named = name is not None
        self._origin = None if name is None else _origin(_checked(name))

    def is_external(self, request: httpx.Request) -> bool:
        """Return whether the request is for another server than the pool's service."""
        original = request.extensions.get(ORIGINAL_REQUEST)
        if original is None:
            if self._origin is None and self._may_be_service(request.url):
                self._origin = _origin(request.url)
            original = request.extensions[ORIGINAL_REQUEST] = OriginalRequest(request.url, self._origin)
        return bool(_origin(request.url) != original.service)

    def adopts(self, request: httpx.Request, error: httpx.ConnectError) -> bool:
        """Return whether an httpx request that failed to connect should be load-balanced instead, and mark it so.

        Its host is taken as another name for the load-balanced service if no service name was configured, DNS does not know the
        host, and the URL came from the caller and not from a redirect.
        """
        original = request.extensions[ORIGINAL_REQUEST]
        if self._named or original.url != request.url or not _is_unknown_host(error):
            return False
        request.extensions[ORIGINAL_REQUEST] = original._replace(service=_origin(request.url))
        return True

    def _may_be_service(self, url: httpx.URL) -> bool:
        """Return whether the origin of `url` may be assumed to name the load-balanced service, when no name was configured.

        A host name always may. An IP address with a port means one specific server, so it may only if the pool contains that
        server or is still empty.
        """
        members = self._pool.endpoints()
        if url.port is None or not _is_address(url.host) or not members:
            return True
        return any(split_address(endpoint.name) == (url.host, url.port) for endpoint in members)


def _checked(name: str) -> httpx.URL:
    url = httpx.URL(name)
    if url.scheme not in ("http", "https") or not url.host:
        raise ConfigError(f"invalid service {name!r}: use a scheme and the service's name, such as http://users")
    return url


def _origin(url: httpx.URL) -> str:
    port = url.port or {"http": 80, "https": 443}.get(url.scheme)
    return f"{url.scheme}://{url.host}:{port}"


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _is_unknown_host(error: BaseException) -> bool:
    """Return whether DNS reported that the host does not exist. A temporary DNS failure does not count."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, socket.gaierror):
        cause = cause.__cause__
    return cause is not None and cause.errno == socket.EAI_NONAME
