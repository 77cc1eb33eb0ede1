"""`Client`, the base class of the reverse proxy's side towards a client: a connection of HTTP/1.1, or a stream of HTTP/2.

Subclasses only frame messages. All decisions about a request are made elsewhere, so the two versions cannot differ in them.

An *exchange* is one request with its response. A *head* is the first line of an HTTP message with its header fields. Inside the
proxy, a head always has the syntax of HTTP/1.1. A *trusted balancer* is a load balancer in front of the proxy whose X-Forwarded
fields are accepted.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING

from loggos.proxy.access_log import NO_REQUEST_LINE, request_line
from loggos.proxy.bodies import BadMessageError
from loggos.proxy.heads import Request, error_response
from loggos.proxy.owners import NOBODY
from loggos.proxy.request_marks import ID_LINE, mark_lines

if TYPE_CHECKING:
    from loggos.proxy.exchange import Exchange
    from loggos.proxy.server import Proxy


class Client(ABC):
    """The source of one request at a time, whose socket is connected to the IP address `peer`.

    `is_trusted` says that the peer is a trusted balancer. `origin` is the visitor's address, which then differs from `peer`. Load
    balancing policies that hash use `origin` as their key.
    """

    __slots__ = (
        "forwarding", "input", "scheme", "deadline_s", "exchange", "is_aborted", "is_blocked", "is_stopping", "is_trusted",
        "origin", "peer", "proxy", "settings", "transport",
    )  # fmt: skip
    USES_CHUNKS = True  # whether a response without a length needs chunked encoding
    transport: asyncio.Transport
    peer: bytes
    origin: bytes
    is_trusted: bool

    def __init__(self, proxy: Proxy, scheme: bytes, deadline_s: float) -> None:
        self.proxy = proxy
        self.settings = proxy.settings
        self.exchange: Exchange | None = None
        self.deadline_s = deadline_s  # when the proxy's timer calls `expire`
        self.is_blocked = False  # the client reads more slowly than the proxy writes
        self.is_stopping = False  # The proxy is shutting down, so the next response is the last.
        self.is_aborted = False
        self.scheme = scheme
        self.forwarding = b""  # the X-Forwarded lines to pass on for the current request, if it came from a trusted balancer
        self.input = b""  # received bytes that have not been processed

    # --- what each version does in its own way ----------------------------------------------------------------------------------

    @abstractmethod
    def write(self, heads: bytes, content: bytes) -> None:
        """Send any number of whole heads, and then a part of the body."""

    @abstractmethod
    def respond(self, response: bytes) -> None:
        """Send a whole response of the proxy's own, and close."""

    @abstractmethod
    def advance(self) -> None:
        """Process as much of the input as the exchange and the client's reading allow."""

    @abstractmethod
    def extend_deadline(self) -> None:
        """Note that the exchange has made progress."""

    @abstractmethod
    def exchange_finished(self, exchange: Exchange, now_s: float) -> None:
        """Continue after a complete response."""

    @abstractmethod
    def expire(self) -> None:
        """Handle the passing of `deadline_s`."""

    @abstractmethod
    def reset(self) -> None:
        """End at once, in a way that no client takes for the end of a response."""

    @abstractmethod
    def held_bytes(self) -> int:
        """Return about how much memory this client and its exchange take."""

    # --- what they share --------------------------------------------------------------------------------------------------------

    @property
    def is_https(self) -> bool:
        """Whether the visitor sent the current request over TLS, to this proxy or to a trusted balancer."""
        if self.forwarding:
            return b"\nx-forwarded-proto: https" in self.forwarding.lower()
        return self.scheme == b"https"

    @property
    def awaits_replica(self) -> bool:
        """Whether a request is running that the client does not hold up."""
        return self.exchange is not None and not (self.is_blocked or self.exchange.awaits_client)

    def head_for(self, request: Request) -> bytes:
        """Return the head that a replica gets for the current request, with the forwarding fields, its id and its arrival time.
        """
        marks = mark_lines(request.id, request.fields.held, request.waited_s, self.is_trusted)
        return request.rebuilt(self.peer, self.scheme, self.forwarding, marks)

    def log(self, status: int, request: Request | None = None, owner: bytes = b"") -> None:
        """Write an access log line for a request that has no exchange. `request` is None if it could not be parsed.

        `owner` is the name of the request's service, if the caller has found that already.
        """
        access_log = self.proxy.access_log
        if access_log is None:
            return
        if request is None:
            access_log.add(self.peer, NO_REQUEST_LINE, b"", status, 0, NOBODY, "-", 0.0, b"")
        else:
            owner = owner or self.proxy.router.owners.find(request.host, request.target)
            access_log.add(self.origin, request_line(request), request.host, status, 0, owner, "-", request.waited_s, request.id)

    def reject(self, status: int, reason: str, request: Request | None = None, more_lines: bytes = b"") -> None:
        """Send an error that the proxy itself generates, with the extra header lines `more_lines`, and close.

        If the application behind the requested host has a custom error page, that page replaces the plain text.
        """
        if request is None:
            self.respond(error_response(status, reason, more_lines))
            return
        more_lines += ID_LINE % request.id
        text = f"{reason}\nrequest id: {request.id.decode()}"
        page = self.proxy.router.pages.error(request, status, more_lines)
        self.respond(page or error_response(status, text, more_lines, has_body=request.method != b"HEAD"))

    def _reject_input(self, error: BadMessageError) -> None:
        """Respond to a malformed request with an error, through its exchange if it already has one."""
        if self.exchange is not None:
            self.exchange.fail(error.status, str(error))
        else:
            self.log(error.status)
            self.reject(error.status, str(error))

    def present_until_s(self, now_s: float) -> float:
        """Return when a client that has left was last waiting. The proxy may take a moment to be sure that it has left."""
        return now_s

    def _time_out(self, exchange: Exchange) -> None:
        """Fail an exchange whose deadline has passed: with 503 if it is still queued, 408 if the client stalled, and else 504."""
        if exchange.sender.is_queued:
            exchange.service.admission.refuse(exchange)
        elif exchange.awaits_client:
            exchange.fail(408, f"the request's body stalled for {exchange.silence_s:g} s")
        else:
            exchange.fail(504, f"the replica did not respond for {exchange.silence_s:g} s")

    def pause_writing(self) -> None:
        """Note that the client does not take the response."""
        self.is_blocked = True
        if self.exchange is not None:
            self.exchange.responder.client_blocked()

    def resume_writing(self) -> None:
        """Continue with the response, and with the input."""
        self.is_blocked = False
        if self.exchange is not None:
            self.exchange.responder.client_drained()
        self.advance()
