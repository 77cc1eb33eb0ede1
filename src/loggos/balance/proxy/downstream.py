"""A client's connection. It has at most one exchange, and pipelined requests wait in its input.

Memory is bounded by backpressure in both directions. The proxy stops reading from the client while too much input waits, and
stops reading from the replica, and starting requests, while the client does not read.

Every state has a deadline, which the server's one timer checks.

A client that has left looks like one that has only finished sending, which may still want its response (RFC 9112, section 9.6).
So after a FIN, a request is cancelled as soon as its replica is silent for a moment.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, cast

from httptools import HttpRequestParser

from loggos.balance.proxy.access_log import NO_REQUEST_LINE, request_line
from loggos.balance.proxy.bodies import BadMessageError
from loggos.balance.proxy.buckets import check_copy_source
from loggos.balance.proxy.exchange import Exchange, ProbeExchange
from loggos.balance.proxy.forwarding import is_trusted, read_origin
from loggos.balance.proxy.heads import PROBE, Request, check_start, error_response, find_head_end
from loggos.balance.proxy.memory import CONNECTION_BYTES, TLS_BUFFER_FACTOR, TLS_BYTES
from loggos.balance.proxy.settings import BUFFER_BYTES_MAX, FIRST_REQUEST_S
from loggos.balance.proxy.uploads import BufferedExchange
from loggos.host.tls import STEP_BYTES

if TYPE_CHECKING:
    from loggos.balance.proxy.routing import Service
    from loggos.balance.proxy.server import Proxy


class ClientConnection(asyncio.Protocol):
    """The protocol of one accepted connection from the IP address `peer`.

    `origin` is the address of the request's client, which differs behind a trusted balancer. It is the key of hashing policies.
    """

    __slots__ = (
        "_forwarding", "_has_sent_eof", "_input", "_is_closing", "_is_paused", "_is_trusted", "_is_waiting",
        "_largest_input_bytes", "_largest_output_bytes", "_scheme", "_unsent_bytes", "deadline_s", "exchange", "is_aborted",
        "is_blocked", "is_stopping", "origin", "peer", "proxy", "settings", "transport",
    )  # fmt: skip

    def __init__(self, proxy: Proxy, scheme: bytes) -> None:
        self.settings = proxy.settings
        self.exchange: Exchange | None = None
        self.deadline_s = monotonic() + self.settings.head_s
        self.is_blocked = False  # the client reads more slowly than the proxy writes
        self.is_stopping = False  # the next response is the last one
        self.is_aborted = False
        self.proxy = proxy
        self._scheme = scheme
        self._forwarding = b""  # the fields for the current request of a trusted balancer
        self._input = b""
        self._is_waiting = True  # for the rest of a head, which further bytes give no more time
        self._is_paused = False
        self._is_closing = False
        self._unsent_bytes = 0  # at the last deadline while closing
        self._has_sent_eof = False
        self._largest_input_bytes = 0  # of one piece of data
        self._largest_output_bytes = 0

    # --- the transport's callbacks ----------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        address = transport.get_extra_info("peername")
        self.peer: bytes = address[0].encode() if address else b""
        self.origin = self.peer
        self._is_trusted = bool(self.settings.trusted) and is_trusted(self.peer, self.settings.trusted)
        if not address or not self.proxy.admit(self):
            self.abort()
        self.proxy.budget.spend(self.held_bytes())

    def data_received(self, data: bytes) -> None:
        if not self._is_closing:
            self._input += data
            self.advance()
            self.count_input(len(data))

    def eof_received(self) -> bool:
        """Keep the connection open, because a client may finish sending before it reads its responses."""
        self._has_sent_eof = True
        if self._is_closing:
            return False
        self.advance()
        return True

    def connection_lost(self, error: Exception | None) -> None:
        self._stop_input()
        self.proxy.remove(self)

    def pause_writing(self) -> None:
        self.is_blocked = True
        if self.exchange is not None and self.exchange.upstream is not None:
            self.exchange.upstream.transport.pause_reading()

    def resume_writing(self) -> None:
        self.is_blocked = False
        if self.exchange is not None and self.exchange.upstream is not None:
            self.exchange.upstream.transport.resume_reading()
        elif self.exchange is not None:
            self.exchange.client_drained()
        self.advance()

    # --- memory -----------------------------------------------------------------------------------------------------------------

    def count_input(self, size_bytes: int) -> None:
        """Count a piece of data from the client. This may close any connection."""
        if size_bytes > self._largest_input_bytes:
            self._largest_input_bytes = size_bytes
        self.proxy.budget.spend(size_bytes)

    def count_output(self, size_bytes: int) -> None:
        """Count a piece of data for the client. This may close any connection."""
        if size_bytes > self._largest_output_bytes:
            self._largest_output_bytes = size_bytes
        self.proxy.budget.spend(size_bytes)

    def held_bytes(self) -> int:
        """Return about how much memory the connection and its exchange take."""
        held = CONNECTION_BYTES + len(self._input) + self.transport.get_write_buffer_size()
        if self._scheme == b"https":
            pieces_bytes = min(self._largest_input_bytes, STEP_BYTES) + min(self._largest_output_bytes, STEP_BYTES)
            held += TLS_BYTES + int(TLS_BUFFER_FACTOR * pieces_bytes)
        return held + (self.exchange.held_bytes() if self.exchange is not None else 0)

    @property
    def is_between_requests(self) -> bool:
        """Whether a connection that is unused is kept alive after a response, rather than just opened or closing."""
        return not (self._is_waiting or self._is_closing)

    def is_unused(self, now_s: float) -> bool:
        """Return whether no request and no output is pending. A client that has just connected is about to send a request."""
        if self.exchange is not None or self._input or self.transport.get_write_buffer_size():
            return False
        return not self._is_waiting or now_s >= self.deadline_s - self.settings.head_s + FIRST_REQUEST_S

    @property
    def awaits_replica(self) -> bool:
        """Whether a request is running that the client does not hold up."""
        return self.exchange is not None and not (self.is_blocked or self.exchange.awaits_client)

    # --- requests ---------------------------------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Process as much of the input as the exchange and the client's reading allow."""
        if self._is_closing:
            return
        try:
            if self.exchange is not None:
                if self._input and self.exchange.takes_body:
                    self._input = self.exchange.body_received(self._input)
                self.extend_deadline()
            elif self._input and not self.is_blocked:
                self._begin_request()
        except BadMessageError as error:
            if self.exchange is not None:
                self.exchange.fail(error.status, str(error))
            else:
                self._log(error.status)
                self.reject(error.status, str(error))
        if self._has_sent_eof and not self._is_closing:
            self._handle_eof()
        if self._is_paused != (len(self._input) > BUFFER_BYTES_MAX) and not self._is_closing:
            self._is_paused = not self._is_paused
            if self._is_paused:
                self.transport.pause_reading()
            else:
                self.transport.resume_reading()

    def _begin_request(self) -> None:
        data = self._input.lstrip(b"\r\n")  # RFC 9112, section 2.2
        now_s = monotonic()
        end = find_head_end(data)
        if not end:
            check_start(data, HttpRequestParser)
            self._input = data
            if data and not self._is_waiting:
                self._is_waiting = True
                self.deadline_s = now_s + self.settings.head_s
            return
        request = Request(data[:end])
        self._is_waiting = False
        self._input = data[end:]
        service = self._route(request)
        if service is None:
            return
        self.deadline_s = now_s + service.silence_s
        if request.body is not None and self._needs_buffer(request, service):
            self.exchange = BufferedExchange(self, request, service, now_s)
        elif PROBE in request.fields.held and self._may_probe(request):
            self.exchange = ProbeExchange(self, request, self.head_for(request), service, now_s)
        else:
            self.exchange = Exchange(self, request, self.head_for(request), service, now_s)
            if self._input and request.body is not None:  # so that a small request is sent in one piece
                self._input = self.exchange.body_received(self._input)
        self.exchange.begin(now_s)

    def _route(self, request: Request) -> Service | None:
        """Return the service for a request, or else respond to it."""
        if self._is_trusted:
            held = request.fields.held
            self.origin, self._forwarding = read_origin(held, self.peer, self._scheme, request.authority, self.settings.trusted)
        gate, pages = self.proxy.https_gate, self.proxy.router.pages
        response = gate.respond(request, self._scheme == b"https", self._is_trusted) if gate is not None else None
        if response or (pages.hosts and (response := pages.maintenance(request))):
            self._log(int(response.split(b" ", 2)[1]), request)
            self.transport.write(response)
            self._close(lingers=True)
            return None
        try:
            service = self.proxy.router.find(request.host, request.target)
            if service is None:
                raise BadMessageError("no service has a route for this host and path", 404)
            if service.bucket:
                check_copy_source(request, service.bucket)
            if request.fields.size_bytes:
                service.check_size(request.fields.size_bytes)
        except BadMessageError as error:
            self._log(error.status, request)
            self.reject(error.status, str(error), request)
            return None
        return service

    def _may_probe(self, request: Request) -> bool:
        """Return whether a request can be the agent's probe. A visitor must not be able to keep requests out of the counts."""
        is_local = self.peer.startswith(b"127.") or self.peer == self.transport.get_extra_info("sockname")[0].encode()
        is_plain = request.method == b"GET" and request.is_http11 and request.body is None
        return is_local and is_plain and request.fields.held.keys() == {b"host", b"connection", PROBE}  # none of a balancer's

    def _needs_buffer(self, request: Request, service: Service) -> bool:
        """Return whether to wait for a body. Without a replica, the client gets its 503 before it has sent everything."""
        is_complete = request.fields.size_bytes is not None and request.fields.size_bytes <= len(self._input)
        return service.buffers_uploads and not is_complete and bool(service.usable)

    def head_for(self, request: Request) -> bytes:
        """Return the head that a replica gets for the current request."""
        return request.rebuilt(self.peer, self._scheme, self._forwarding)

    def _log(self, status: int, request: Request | None = None) -> None:
        """Log a request that no service got."""
        if (access_log := self.proxy.access_log) is not None:
            named = (self.origin, request_line(request), request.host) if request else (self.peer, NO_REQUEST_LINE, b"")
            access_log.add(*named, status, 0, b"-", "-", 0.0)

    def _handle_eof(self) -> None:
        exchange = self.exchange
        if exchange is None:
            if not (self._input and self.is_blocked):
                self._close(lingers=False)
        elif exchange.body is None:
            self.extend_deadline()
        elif not self._input:
            exchange.input_ended()

    def _may_have_left(self, exchange: Exchange) -> bool:
        return self._has_sent_eof and exchange.body is None and not self.is_blocked

    def extend_deadline(self) -> None:
        """Note that the exchange has made progress."""
        if (exchange := self.exchange) is not None:
            self.deadline_s = monotonic() + (self.settings.half_closed_s if self._may_have_left(exchange) else exchange.silence_s)

    def exchange_finished(self, exchange: Exchange, now_s: float) -> None:
        """Continue after a complete response: with the next request, or by closing."""
        if not exchange.request.keeps_alive:
            has_input_left = bool(self._input) or (exchange.body is not None and not exchange.is_tunnel)
            self._close(lingers=has_input_left or self.transport.can_write_eof())
            return
        self.deadline_s = now_s + (self.settings.upstream_idle_s if self.is_stopping else self.settings.idle_s)
        if self._input or self._has_sent_eof:
            self.advance()

    # --- the end ----------------------------------------------------------------------------------------------------------------

    def reject(self, status: int, reason: str, request: Request | None = None) -> None:
        """Send an error of the proxy's own, as the page of the request's application if it has one, and close."""
        page = self.proxy.router.pages.error(request, status) if request is not None else None
        has_body = request is None or request.method != b"HEAD"
        self.transport.write(page or error_response(status, reason, has_body=has_body))
        self._close(lingers=True)

    def expire(self) -> None:
        """Handle the passing of `deadline_s`."""
        exchange = self.exchange
        if self._is_closing:
            self._end_closing()
        elif self.is_blocked or (exchange is not None and self._may_have_left(exchange)):
            self.reset()
        elif exchange is not None and exchange.awaits_client:
            exchange.fail(408, f"the request's body stalled for {exchange.silence_s:g} s")
        elif exchange is not None:
            exchange.fail(504, f"the replica did not respond for {exchange.silence_s:g} s")
        elif self._input:
            self._log(408)
            self.reject(408, f"the request's head did not arrive within {self.settings.head_s:g} s")
        else:
            self._close(lingers=False)

    def stop(self) -> None:
        """Close after the next response. An idle client gets a moment, because its next request may be on its way."""
        self.is_stopping = True
        if self.exchange is None and not (self._input or self._is_closing or self.transport.get_write_buffer_size()):
            self.deadline_s = min(self.deadline_s, monotonic() + self.settings.upstream_idle_s)

    def dismiss(self) -> None:
        """Close a connection without an exchange at once, with TLS's close_notify if no output is lost (RFC 9112, 9.8)."""
        if not self.transport.get_write_buffer_size():
            self.transport.close()  # it writes the alert if the kernel has space
        self.abort()

    def abort(self) -> None:
        """Close at once, and drop what has not been sent."""
        self._stop_input()
        self.is_aborted = True
        self.transport.abort()

    def reset(self) -> None:
        """Abort with a TCP reset, which also frees the kernel's buffers, and which no client takes for the end of a response."""
        if not self.transport.is_closing():
            with suppress(OSError):
                self.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.abort()

    def _close(self, *, lingers: bool) -> None:
        """Close once the output is sent.

        Closing a socket with unread input resets the connection, which may destroy the response before the client has read it. So
        with `lingers` the proxy only ends its output, and discards input until the client closes too.
        """
        self._stop_input()
        self.deadline_s = monotonic() + self.settings.linger_s
        if self._has_sent_eof or not lingers:
            self.transport.close()
        elif not self.transport.is_closing():
            if self.transport.can_write_eof():  # TLS cannot
                self.transport.write_eof()
            self._is_paused = False
            self.transport.resume_reading()

    def _end_closing(self) -> None:
        """Finish a close whose deadline has passed, unless the client is still reading the last response."""
        unsent_bytes = self.transport.get_write_buffer_size()
        if unsent_bytes == 0:
            self.transport.close()
        elif unsent_bytes == self._unsent_bytes:
            self.transport.abort()
        self._unsent_bytes = unsent_bytes
        self.deadline_s = monotonic() + self.settings.silence_s

    def _stop_input(self) -> None:
        self._is_closing = True
        self._input = b""
        if self.exchange is not None:
            self.exchange.abandon()
