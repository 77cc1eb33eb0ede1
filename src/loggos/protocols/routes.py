"""The text of a route: "host", "host/path" or "tcp:PORT". Specifications and listings hold it in the form of `parse_route`."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, NamedTuple

ANY_HOST: Final = "*"
STICKY_POLICIES: Final = ("ring_hash", "maglev", "rendezvous")  # a client must reach the same replica through every proxy
ROUTE_CHARS_MAX: Final = 253
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST: Final = re.compile(rf"\*|(?:\*\.)?{_LABEL}(?:\.{_LABEL})*")
_PATH: Final = re.compile(r"(?:/(?!\.\.?(?:/|$))[A-Za-z0-9._~@:+-]+)*")
_TCP: Final = re.compile(r"tcp:([0-9]{1,5})")


class Route(NamedTuple):
    """An HTTP route has a `host` and perhaps a `path`, such as "/api". A TCP route has only a `port`."""

    host: str = ""
    path: str = ""
    port: int = 0

    def __str__(self) -> str:
        return f"tcp:{self.port}" if self.port else self.host + self.path

    @property
    def is_wildcard(self) -> bool:
        """Whether the host is "*" or like "*.example.org"."""
        return self.host.startswith(ANY_HOST)


@lru_cache(4096)
def split_route(text: str) -> Route:
    """Return the parts of a stored route. This checks nothing."""
    host, slash, path = text.partition("/")
    tcp = _TCP.fullmatch(text.lower())
    if tcp and 0 < int(tcp[1]) < 1 << 16:
        return Route(port=int(tcp[1]))
    return Route(host.lower().removesuffix("."), (slash + path).removesuffix("/"))


def is_single_host(text: str) -> bool:
    """Return whether a stored route is a host name without a wildcard or a path."""
    return len(text) <= ROUTE_CHARS_MAX and ANY_HOST not in text and _HOST.fullmatch(text) is not None


def parse_route(text: str) -> Route:
    """Return the route that a user wrote. Raises ValueError, whose message continues a sentence that starts with the text."""
    route = split_route(text)
    if route.port:
        return route
    if route.host.startswith("tcp:"):
        raise ValueError('is not a TCP route: write it like "tcp:5000", with a port from 1 to 65535')
    if not route.host.isascii():
        raise ValueError('is not a host name in ASCII: write it in Punycode, as browsers send it, like "xn--bcher-kva.example"')
    if not _HOST.fullmatch(route.host):
        raise ValueError('is not a host name: write it like "shop.example.org", "shop.example.org/api" or "tcp:5000"')
    if not _PATH.fullmatch(route.path):
        raise ValueError('has an invalid path: write a prefix like "/api/v1", of letters, digits and ._~@:+-')
    if len(str(route)) > ROUTE_CHARS_MAX:
        raise ValueError(f"is longer than {ROUTE_CHARS_MAX} characters: shorten it")
    return route
