"""Keeps a visitor on one replica, by a cookie that every node's proxy reads alike (docs/decisions/proxy.md).

The cookie has a digest of the replica's task, and one of 256 groups. When the replica is gone, the whole value selects its
successor by rendezvous hashing. So one visitor's concurrent requests move to the same replica, and the visitors spread over all.

The digest is not of the replica's address, because that could be reversed by trying all addresses.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from hashlib import blake2s
from itertools import cycle
from typing import TYPE_CHECKING, Final
from zlib import crc32

from loggos.proxy.rollout import asks_for_asset, cookies_of, make_private

if TYPE_CHECKING:
    from loggos.protocols.service_watch import Replica
    from loggos.proxy.heads import Request, Response
    from loggos.proxy.routing import Service
    from loggos.proxy.upstream import Upstream

_TOKEN_CHARS: Final = 16  # of a replica's digest, in hexadecimal
_GROUP_CHARS: Final = 2  # of the group, which follows it in the cookie


class Sticky:
    """The sticky sessions of one service. It stores nothing about a visitor."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._cookie = b"loggos-replica-%08x" % crc32(service.label)  # several services may share a host
        self._pattern = re.compile(rb"[ ;]%b=([0-9a-f]{%d})\b" % (self._cookie, _TOKEN_CHARS + _GROUP_CHARS))
        self._groups = cycle(range(16**_GROUP_CHARS))
        self._tokens: dict[Upstream, bytes] = {}  # of the usable replicas
        self._by_token: dict[bytes, Upstream] = {}

    def update(self, replicas: Sequence[Replica]) -> None:
        """Compute the replicas' tokens, once the service has taken up their listing.

        A token is a digest of the replica's task. One of its address would reveal that, since addresses are few.
        """
        tasks = {each.address: each.task for each in replicas if each.is_published}
        usable = self._service.rollout.usable()
        self._tokens = {each: _digest(b"%b %d" % (self._service.label, tasks[each.address])) for each in usable}
        self._by_token = {token: each for each, token in self._tokens.items()}

    def replica_for(self, request: Request, avoided: tuple[str, ...]) -> Upstream | None:
        """Return the replica that the request's cookie names or else its successor, or None if the balancer is to choose."""
        value, named = self._read(request)
        if not value or (named is not None and named.address not in avoided):
            return named
        others = (each for each in self._tokens if not each.is_ejected and each.address not in avoided)
        return max(others, key=lambda each: _digest(value + self._tokens[each]), default=None)

    def mark(self, request: Request, response: Response, replica: Upstream, is_https: bool) -> None:
        """Add the cookie to a replica's response, if the visitor has no other replica to return to."""
        _, named = self._read(request)
        rank = self._service.rollout.rank
        if named is not None and rank(named.revision) >= rank(replica.revision):  # a visitor never returns to an earlier one
            return
        if replica not in self._tokens or asks_for_asset(request):
            return
        if response.status == 101 or make_private(response):
            value = b"%b%02x" % (self._tokens[replica], next(self._groups))
            scope = b"None; Secure" if is_https else b"Lax"  # it grants nothing, and a frame in another site needs it too
            response.fields.lines.append(b"Set-Cookie: %b=%b; Path=/; HttpOnly; SameSite=%b\r\n" % (self._cookie, value, scope))

    def _read(self, request: Request) -> tuple[bytes, Upstream | None]:
        """Return the cookie's value or b"", and its replica if that takes requests."""
        found = self._pattern.search(cookies_of(request))
        value = found[1] if found else b""
        named = self._by_token.get(value[:_TOKEN_CHARS])
        if named is None or named.is_ejected:
            return value, None
        return value, named


def _digest(text: bytes) -> bytes:
    return blake2s(text, digest_size=_TOKEN_CHARS // 2).hexdigest().encode()
