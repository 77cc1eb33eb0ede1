"""Which requests of an httpx client are for the service that a pool stands for; all others go where they point.

A transport sees one request after another, and not where it came from. But httpx hands a request's extensions on to the redirects
that follow from it: a note there tells them from what the caller asked for.

- A redirect stays with the pool if scheme, host and port are the service's.
- So does what the caller asks for, and names that exist nowhere else, unless the service was named by its owner.
Must not know: how end points are chosen.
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

ORIGINAL_REQUEST: Final = "loggos.asked"  # the extension that holds the note


class OriginalRequest(NamedTuple):
    """What the caller asked for, and which service's requests go to the pool."""

    url: httpx.URL
    service: str | None


class ServiceMatcher:
    """What `pool` stands for: `name`, such as "http://users", or what the first request names. ConfigError: no such name."""

    def __init__(self, pool: Pool, name: str | None) -> None:
        self._pool = pool
        self._named = name is not None
        self._origin = None if name is None else _origin(_checked(name))

    def is_external(self, request: httpx.Request) -> bool:
        """Whether the request is for another server than the pool's."""
        original = request.extensions.get(ORIGINAL_REQUEST)
        if original is None:
            if self._origin is None and self._may_be_service(request.url):
                self._origin = _origin(request.url)
            original = request.extensions[ORIGINAL_REQUEST] = OriginalRequest(request.url, self._origin)
        return bool(_origin(request.url) != original.service)

    def adopts(self, request: httpx.Request, error: httpx.ConnectError) -> bool:
        """Whether a host that could not be reached is another name of the service: the caller named it, and nobody knows it."""
        original = request.extensions[ORIGINAL_REQUEST]
        if self._named or original.url != request.url or not _is_unknown_host(error):
            return False
        request.extensions[ORIGINAL_REQUEST] = original._replace(service=_origin(request.url))
        return True

    def _may_be_service(self, url: httpx.URL) -> bool:
        """Any name may be the service's. An address with a port means that very server, unless it is in the pool."""
        members = self._pool.endpoints()
        if url.port is None or not _is_address(url.host) or not members:
            return True
        return any(split_address(endpoint.name) == (url.host, url.port) for endpoint in members)


def _checked(name: str) -> httpx.URL:
    url = httpx.URL(name)
    if url.scheme not in ("http", "https") or not url.host:
        raise ConfigError(f"service {name!r}: give a scheme and the name of the service, such as http://users")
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
    """Whether the name service says that there is no such host. (That it cannot tell is another matter.)"""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, socket.gaierror):
        cause = cause.__cause__
    return cause is not None and cause.errno == socket.EAI_NONAME
