"""One stream of a client's HTTP/2 connection, which the rest of the reverse proxy treats like a connection with one request.

An *exchange* forwards the request to a backend and writes the response to the stream. A *head* is the first line of an HTTP
message with its header fields. Heads are kept in the syntax of HTTP/1.1. The stream's two flow-control windows give it the
backpressure that TCP gives to HTTP/1.1.

Output is only queued here. The connection sends it in a later callback, in which each stream gets a *turn*. So a write never
closes the stream while the exchange is still using it.
"""

from __future__ import annotations

from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Final

from hyperframe.frame import RstStreamFrame, WindowUpdateFrame

from loggos.proxy.access_log import CLIENT_LEFT
from loggos.proxy.bodies import BadMessageError, as_chunks
from loggos.proxy.client import Client
from loggos.proxy.heads import Request, find_head_end
from loggos.proxy.http2.fields import response_block
from loggos.proxy.http2.frames import FIRST_WINDOW_BYTES, NUMBER_MAX, ErrorCode, StreamError
from loggos.proxy.memory import BUFFER_FACTOR, STREAM_BYTES
from loggos.proxy.reception import serve
from loggos.proxy.settings import BUFFER_BYTES_MAX

if TYPE_CHECKING:
    from loggos.proxy.exchange import Exchange
    from loggos.proxy.http2.connection import Http2Connection

# The receive window once the exchange accepts the request's body. It allows 20 MB/s at a round trip of 50 ms.
UPLOAD_WINDOW_BYTES: Final = 1 << 20


class Stream(Client):
    """A stream from its HEADERS frame until its response has been sent, or either side has reset it."""

    __slots__ = (
        "_arrived_s", "_connection", "_has_input_ended", "_head", "_heads", "_is_complete", "_left_bytes", "_output",
        "_receive_window", "_send_window", "id",
    )  # fmt: skip
    USES_CHUNKS = False

    def __init__(self, connection: Http2Connection, stream_id: int, head: bytes, size_bytes: int | None) -> None:
        self._arrived_s = monotonic()
        super().__init__(connection.proxy, b"https", self._arrived_s + connection.settings.silence_s)
        self.id = stream_id
        self.transport = connection.transport
        self.peer = self.origin = connection.peer
        self.is_trusted = connection.is_trusted
        self._connection = connection
        self._head = head  # the request's head while the stream waits to begin, and b"" afterwards
        self._left_bytes = size_bytes  # how much of the request's body is still to come, or None without a Content-Length
        self._has_input_ended = False
        self._receive_window = FIRST_WINDOW_BYTES
        self._send_window = connection.stream_window
        self._heads = b""  # the response's unsent heads, including interim responses
        self._output = bytearray()  # the unsent part of the response's body
        self._is_complete = False  # all of the response is queued

    def held_bytes(self) -> int:
        buffered = len(self._head) + len(self.input) + len(self._heads) + len(self._output)
        return STREAM_BYTES + BUFFER_FACTOR * buffered + (self.exchange.held_bytes() if self.exchange is not None else 0)

    # --- the request ------------------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Parse and route the request. The connection calls this once its limit on concurrent requests allows it."""
        now_s = monotonic()
        try:
            serve(self, self._take_request(now_s), now_s)
        except BadMessageError as error:
            self._reject_input(error)
        if not self._has_input_ended:
            self.advance()

    def _take_request(self, now_s: float) -> Request:
        """Parse the head. Raises BadMessageError."""
        head = self._head
        self._head = b""
        request = Request(head[: find_head_end(head)])
        request.version = b"2.0"
        request.waited_s = now_s - self._arrived_s
        return request

    def content_received(self, content: bytes, window_bytes: int, *, is_last: bool) -> None:
        """Take a part of the request's body. `window_bytes` is its size including padding. Raises StreamError."""
        if self._has_input_ended:
            raise StreamError("the request has already ended", ErrorCode.STREAM_CLOSED)
        self._has_input_ended = is_last
        self._receive_window -= window_bytes
        if self._receive_window < 0:
            raise StreamError("the body exceeds its window", ErrorCode.FLOW_CONTROL_ERROR)
        if self._left_bytes is None:
            content = as_chunks(content, is_last)
        else:
            self._left_bytes -= len(content)
            if self._left_bytes < 0 or (is_last and self._left_bytes):
                raise StreamError("the body's size is not its Content-Length")
        if content and not self._is_complete:
            self.input += content
            self.advance()

    def trailers_received(self, *, are_valid: bool) -> None:
        """End the request's body because a second block of headers has arrived. Trailers are not forwarded. Raises StreamError.
        """
        if not (are_valid or self._has_input_ended):
            raise StreamError("the request has a second head")
        self.content_received(b"", 0, is_last=True)

    def advance(self) -> None:
        if self.exchange is None:
            return
        try:
            if self.input and self.exchange.takes_body:
                self.input = self.exchange.body_received(self.input)
        except BadMessageError as error:
            self._reject_input(error)
        self.extend_deadline()
        wants_more = not (self.input or self._has_input_ended) and self.exchange is not None
        if wants_more and self._receive_window < UPLOAD_WINDOW_BYTES // 2:
            self._connection.send(WindowUpdateFrame(self.id, UPLOAD_WINDOW_BYTES - self._receive_window))
            self._receive_window = UPLOAD_WINDOW_BYTES

    # --- the response -----------------------------------------------------------------------------------------------------------

    def write(self, heads: bytes, content: bytes) -> None:
        self._heads += heads
        self._output += content
        self._connection.enqueue(self)
        if len(self._output) > BUFFER_BYTES_MAX:
            self.pause_writing()

    def respond(self, response: bytes) -> None:
        end = find_head_end(response)
        self.write(response[:end], response[end:])
        self._complete()

    def exchange_finished(self, exchange: Exchange, now_s: float) -> None:
        self._complete()

    def _complete(self) -> None:
        self._is_complete = True
        self.extend_deadline()
        self._connection.enqueue(self)

    def check_busy(self) -> None:
        """Stop counting this stream towards the connection's limit on concurrent requests, unless it still holds output.

        The proxy's timer calls this for streams that have run for a while, so that long polls do not block other requests.
        """
        if not (self._awaits_connection or (self.exchange is not None and self.exchange.responder.is_encoding)):
            self._connection.end_busy(self)

    @property
    def _awaits_connection(self) -> bool:
        """Whether output waits only for the shared connection, and not for this stream's own window."""
        return bool(self._output) and self._send_window > 0

    def change_window(self, by_bytes: int) -> bool:
        """Change the send window, and return whether it is still within the protocol's maximum."""
        self._send_window += by_bytes
        if self._output:
            self._connection.enqueue(self)
        return self._send_window <= NUMBER_MAX

    def take_turn(self, allowed_bytes: int) -> bool:
        """Send the heads and up to `allowed_bytes` of the body. Return whether the stream needs another turn."""
        connection = self._connection
        output = self._output
        is_empty = self._is_complete and not output
        heads = self._heads.split(b"\r\n\r\n")[:-1]
        self._heads = b""
        for number, head in enumerate(heads, 1):
            connection.send_block(self.id, response_block(head), is_last=is_empty and number == len(heads))
        size_bytes = min(len(output), allowed_bytes, self._send_window, BUFFER_BYTES_MAX)
        size_bytes = max(size_bytes, 0)  # A window is negative if the client's settings have reduced it.
        is_last = self._is_complete and size_bytes == len(output)
        needs_empty_frame = is_empty and not heads  # to end the stream
        if size_bytes or needs_empty_frame:
            self._send_window -= size_bytes
            connection.send_data(self.id, memoryview(output)[:size_bytes], is_last=is_last)
            del output[:size_bytes]
            self.extend_deadline()
        if is_last:  # a client that is still sending is asked to stop (RFC 9113, section 8.1)
            self.close(None if self._has_input_ended else ErrorCode.NO_ERROR)
        elif self.is_blocked and not output:
            self.resume_writing()
        if self.is_aborted:
            return False
        # Output without a window needs no turn until `change_window` enqueues the stream again.
        return self._send_window > 0 if output else self._is_complete

    # --- the end ----------------------------------------------------------------------------------------------------------------

    def extend_deadline(self) -> None:
        self.deadline_s = monotonic() + (self.exchange or self.settings).silence_s

    def expire(self) -> None:
        """Handle the deadline: extend it if the stream only waits behind other streams that make progress, and otherwise fail."""
        is_queued = self._head or self._awaits_connection
        if is_queued and monotonic() < self._connection.sent_s + self.settings.silence_s:
            self.extend_deadline()  # the client is reading other streams
        elif self.exchange is None or self._output:
            self.reset()
        else:
            self._time_out(self.exchange)

    def reset(self) -> None:
        """Reset the stream. A request that has not begun gets REFUSED_STREAM, which lets the client retry it safely."""
        self.close(ErrorCode.REFUSED_STREAM if self._head else ErrorCode.INTERNAL_ERROR)

    def close(self, code: ErrorCode | None = None) -> None:
        """End the stream and its exchange. With a `code`, also send RST_STREAM."""
        if self.is_aborted:
            return
        self.is_aborted = True
        if code is not None:
            self._connection.send(RstStreamFrame(self.id, code))
        if self.exchange is not None:
            self.exchange.abandon()
        elif self._head:  # The request never began, so no exchange has logged it.
            with suppress(BadMessageError):
                self.log(CLIENT_LEFT, self._take_request(monotonic()))
        self._connection.remove(self)
