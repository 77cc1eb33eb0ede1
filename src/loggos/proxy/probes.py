"""The requests with which the node's agent probes an objective."""

from __future__ import annotations

import asyncio

from loggos.proxy.exchange import Exchange
from loggos.proxy.heads import PROBE, Request


def may_be_probe(request: Request, peer: bytes, transport: asyncio.Transport) -> bool:
    """Return whether a request can be the agent's probe. A visitor must not be able to keep requests out of the counts."""
    is_local = peer.startswith(b"127.") or peer == transport.get_extra_info("sockname")[0].encode()
    is_plain = request.method == b"GET" and request.is_http11 and request.body is None
    return is_local and is_plain and request.fields.held.keys() == {b"host", b"connection", PROBE}  # none of a balancer's


class ProbeExchange(Exchange):
    """The probe of an objective. It is served like any request, but is no load and no evidence for a rollout."""

    __slots__ = ()
    IS_LIMITED = False

    def begin(self, now_s: float) -> None:
        self.sender.send(now_s)

    def waited_s(self, now_s: float) -> float:
        return 0.0
