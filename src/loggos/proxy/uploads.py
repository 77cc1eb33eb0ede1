"""Receives a request's whole body before a replica is chosen, so that a slow client occupies no worker of a synchronous server.

An upload keeps less than one block in memory, and the rest in the spool. When the spool or its disk is full, in this order:

1. uploads that trickle get 408;
2. an upload that has half of the spool to itself is forwarded, and continues as a stream, so that no size is impossible;
3. the upload gets 503.

Towards a client, a gateway acts as the origin server (RFC 9110, section 3.7), so it sends 100 Continue itself (section 10.1.1).
"""

from __future__ import annotations

import socket
from collections import deque
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Final

from loggos.proxy.bodies import BadMessageError, as_chunks
from loggos.proxy.exchange import Exchange
from loggos.proxy.memory import BUFFER_FACTOR
from loggos.proxy.settings import BUFFER_BYTES_MAX, TCP_NOTSENT_LOWAT, UPLOAD_BYTES_PER_S_MIN
from loggos.proxy.spool import BLOCK_BYTES

if TYPE_CHECKING:
    from loggos.proxy.client import Client
    from loggos.proxy.heads import Request
    from loggos.proxy.routing import Service
    from loggos.proxy.upstream import UpstreamConnection

CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
BLOCK_S_MAX: Final = BLOCK_BYTES / UPLOAD_BYTES_PER_S_MIN  # an upload that takes longer for a block trickles
TURN_BLOCKS_MAX: Final = 64  # that are sent before the event loop serves other clients


class BufferedExchange(Exchange):
    """An exchange that counts for its service only once its body is complete. That body is `_blocks`, followed by `_tail`."""

    __slots__ = ("_blocks", "_stored_s", "_tail")

    def __init__(self, client: Client, request: Request, service: Service, now_s: float) -> None:
        super().__init__(client, request, b"", service, now_s)
        self._blocks: deque[int] = deque()
        self._tail = b""
        self._stored_s = now_s

    def held_bytes(self) -> int:
        return super().held_bytes() + BUFFER_FACTOR * len(self._tail)

    @property
    def takes_body(self) -> bool:
        return not self.started_s or (not (self._blocks or self._tail) and super().takes_body)

    # --- from the client --------------------------------------------------------------------------------------------------------

    def begin(self, now_s: float) -> None:
        """Ask for the body, and take what has arrived of it."""
        self.service.uploads[self] = None
        if self.request.take_expectation():
            self.client.write(CONTINUE, b"")
        self.client.advance()

    def body_received(self, data: bytes) -> bytes:
        if self.started_s:
            return super().body_received(data)
        content, rest = self._take_body(data)
        self._tail += content
        is_small = self.body is None and self._uploaded_bytes <= BUFFER_BYTES_MAX
        has_space = is_small or self._store()
        if self.body is None or not has_space:
            self._forward()
        return rest

    def _store(self) -> bool:
        """Move whole blocks to the spool, and return whether buffering continues. Raises BadMessageError."""
        spool = self.client.proxy.spool
        while len(self._tail) >= BLOCK_BYTES:
            self._stored_s = monotonic()
            try:
                self._blocks.append(spool.put(self._tail[:BLOCK_BYTES]))
            except OSError as error:
                if self._end_trickling():
                    continue
                if 2 * len(self._blocks) >= spool.blocks_max:
                    return False
                advice = "free the disk, or raise the proxy's `upload_disk`"
                self.service.log_failure(None, f"cannot buffer its body: {error.strerror}: {advice}")
                raise BadMessageError("there is no space for the request's body: try again later", 503) from None
            self._tail = self._tail[BLOCK_BYTES:]
        return True

    def _end_trickling(self) -> bool:
        """End the uploads that hold blocks and trickle, and return whether there were any."""
        exchanges = (client.exchange for client in self.client.proxy.clients())
        uploads = [each for each in exchanges if isinstance(each, BufferedExchange) and each._blocks and not each.started_s]
        trickling = [each for each in uploads if self._stored_s - each._stored_s > BLOCK_S_MAX]
        for upload in trickling:
            upload.fail(408, "the request's body arrived too slowly")
        return bool(trickling)

    # --- to the replica ---------------------------------------------------------------------------------------------------------

    def continue_unbuffered(self) -> None:
        """Choose a replica at once, and send it the rest of the body as it arrives."""
        try:
            self._forward()
        except BadMessageError as error:
            self.fail(error.status, str(error))

    def _forward(self) -> None:
        del self.service.uploads[self]
        request = self.request
        service = self.client.proxy.router.find(request.host, request.target)
        if service is None or service.application != self.service.application:
            raise BadMessageError("the route was removed during the upload", 503)
        self.service = service
        if self.body is None:
            request.set_size(self._uploaded_bytes)
        self.kept = self.client.head_for(request)
        if self.body is None and self._uploaded_bytes <= BUFFER_BYTES_MAX:  # it can be retried
            self.kept += b"".join(iter(self._next_piece, b""))
        super().begin(monotonic())

    def is_sending(self) -> bool:
        return bool(self._blocks or self._tail) or super().is_sending()

    def _next_piece(self) -> bytes:
        if not self._blocks:
            piece, self._tail = self._tail, b""
            return piece
        try:
            return self.client.proxy.spool.take(self._blocks.popleft())
        except OSError as error:
            raise BadMessageError(f"cannot read the buffered body: {error.strerror}", 503) from None

    def send_on(self, connection: UpstreamConnection) -> None:
        super().send_on(connection)
        if self._blocks or self._tail:
            # What the replica does not take stays on disk. The kernel's buffers count as the proxy's memory too.
            connection.transport.set_write_buffer_limits(0)
            if not connection.transport.is_closing():
                with suppress(OSError):
                    sender = connection.transport.get_extra_info("socket")
                    sender.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, BLOCK_BYTES)
            self.kept = None
            self.client.proxy.loop.call_soon(self.upstream_drained)

    def upstream_drained(self) -> None:
        upstream = self.upstream
        if upstream is None:
            return
        for _ in range(TURN_BLOCKS_MAX):
            if upstream.is_blocked or upstream.transport.is_closing() or not (self._blocks or self._tail):
                break
            try:
                piece = self._next_piece()
            except BadMessageError as error:
                self.fail(error.status, str(error))
                return
            upstream.transport.write(as_chunks(piece, is_last=False) if self.request.fields.is_chunked else piece)
        else:
            self.client.proxy.loop.call_soon(self.upstream_drained)
        self.client.advance()
        self.client.proxy.budget.spend(upstream.transport.get_write_buffer_size())

    def _end(self, now_s: float, status: int, *, has_failed: bool = False) -> None:
        self.service.uploads.pop(self, None)
        while self._blocks:
            self.client.proxy.spool.free(self._blocks.pop())
        super()._end(now_s, status, has_failed=has_failed)
