"""An HTTP/1.1 server connection (RFC 9112) with sequential requests, fixed-length or chunked bodies, and no copying.

Loggos has its own implementation because a body must reach the disk and the peers in the buffers that the socket returned, and a
small request must cost only tens of microseconds. Framing that two parsers could read differently is rejected. This module is
independent of the file system.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from http import HTTPStatus
from typing import Final, cast

import msgspec

from loggos.base.errors import ClientError, FrameError, InternalError
from loggos.base.interfaces import Buffer, Environment
from loggos.base.lingering import linger
from loggos.files.limits import HTTP_CHUNKS_MAX, HTTP_HEAD_BYTES_MAX, HTTP_PARSE_CACHE_SIZE, HTTP_READ_AHEAD_BYTES

logger = logging.getLogger(__name__)

OCTETS: Final = "application/octet-stream"
_REQUEST_HEAD: Final = re.compile(r"(?:\r\n)?([A-Z]+) ([^\x00-\x20\x7f]+) HTTP/1\.([01])(.*)", re.DOTALL)
_HEADERS: Final = re.compile(r"(?:\r\n[!#-'*+.0-9A-Z^-z|~-]+:[^\r\n\x00]*)*")
_CHUNK: Final = re.compile(rb"([0-9A-Fa-f]{1,15})[ \t]*(?:;[^\r\n]*)?")
_LENGTH: Final = re.compile(r"[0-9]{1,18}")
_NEXT: Final = re.compile(rb"[\r\n]*(?:[A-Z]{0,7}\Z|[A-Z]{3,7} )")  # Only another request may follow a body.
_COMMON_HEADERS: Final = "Server: Loggos\r\nX-Content-Type-Options: nosniff\r\n"
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_STATUS_LINES: Final = {int(status): f"HTTP/1.1 {status.value} {status.phrase}\r\n{_COMMON_HEADERS}" for status in HTTPStatus}


class ClientDisconnected(ClientError):
    """The client closed the connection or stalled in the middle of a request."""


class HttpResponse(msgspec.Struct, frozen=True):
    """An HTTP response.

    `rest` streams more data after `body`, and `size` is the total length if it is known. A ClientError from `rest` aborts the
    connection. An empty `cache_control` leaves that header out.
    """

    status: int = 200
    body: Sequence[Buffer] = ()
    content_type: str = OCTETS
    headers: str = ""
    rest: AsyncIterator[Sequence[Buffer]] | None = None
    size: int | None = None
    cache_control: str = "no-cache"


class HttpRequest:
    """An HTTP request: its method, target and headers, and a body that is read on demand.

    Header names are in lower case, and repeated headers are joined with a comma, which is how S3 clients sign them. The
    constructor raises FrameError for invalid HTTP.
    """

    __slots__ = (
        "_held", "_held_bytes", "_left", "content_length", "awaits_continue", "closes", "connection", "has_ended", "headers",
        "is_http_10", "method", "target", "_is_after_chunk", "_is_in_trailer",
    )  # fmt: skip

    def __init__(self, connection: HttpConnection, head: bytes) -> None:
        if (match := _REQUEST_HEAD.match(head.decode("latin-1"))) is None:
            raise FrameError("Invalid HTTP/1.1 request line")
        self.connection = connection
        self.method, self.target, minor_version, header_lines = match.groups()
        self.is_http_10 = minor_version == "0"
        self.headers, self.content_length, self.closes, self.awaits_continue = _headers(header_lines, self.is_http_10)
        self.has_ended = self.content_length == 0
        self._left = self.content_length or 0  # of the body, or of its chunk
        self._is_after_chunk = self._is_in_trailer = False
        self._held: list[Buffer] = []
        self._held_bytes = 0

    def has_arrived(self, size: int) -> bool:
        """Return whether the body has either arrived completely or is known to have at least `size` bytes. Does not wait."""
        return (self.content_length is not None and self.content_length >= size) or self._gather(size)

    async def ends_within(self, size: int, timeout_s: float) -> bool:
        """Return whether the body is shorter than `size` bytes and arrives completely within the timeout."""
        if self.content_length is not None and self.content_length >= size:
            return False
        if not self._gather(size):
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self._fill(size)
        return self.has_ended

    async def take(self, size: int) -> tuple[list[Buffer], int]:
        """Return the next `size` bytes of the body, or fewer at its end, and their count."""
        await self._fill(size)
        assert self._held_bytes <= size
        if self.has_ended and not _NEXT.match(self.connection.peek(16)):
            raise FrameError("The body is longer than its Content-Length; the upload was discarded")
        taken = (self._held, self._held_bytes)
        self._held = []
        self._held_bytes = 0
        return taken

    async def skip(self) -> None:
        """Discard the rest of the body. A framing error raises ClientDisconnected, because the response was already sent."""
        try:
            while not self.has_ended:
                self._held = []
                self._held_bytes = 0
                await self._fill(HTTP_READ_AHEAD_BYTES)
        except FrameError:
            raise ClientDisconnected from None

    async def _fill(self, size: int) -> None:
        while not self._gather(size):
            await self.connection.wait_for_data()

    def _gather(self, size: int) -> bool:
        """Move received body data into the request's buffer without waiting.

        Returns whether the buffer has `size` bytes or the rest of the body.
        """
        if self.awaits_continue:
            self.awaits_continue = False
            self.connection.write([_CONTINUE])
        while self._held_bytes < size and not self.has_ended:
            if not self._left:
                if (line := self.connection.read_until(b"\r\n")) is None:
                    return False
                self._between_chunks(line)
            elif part := self.connection.read_some(min(self._left, size - self._held_bytes)):
                self._held.append(part)
                self._held_bytes += len(part)
                self._left -= len(part)
                self.has_ended = not self._left and self.content_length is not None
                if len(self._held) > HTTP_CHUNKS_MAX:
                    self._held = [b"".join(self._held)]
            else:
                return False
        return True

    def _between_chunks(self, line: bytes) -> None:
        if self._is_in_trailer:
            self.has_ended = not line
        elif self._is_after_chunk and not line:
            self._is_after_chunk = False
        else:
            match = None if self._is_after_chunk else _CHUNK.fullmatch(line)
            if match is None:
                raise FrameError("A chunk of the body has a wrong or missing size; the upload was discarded")
            self._left = int(match[1], 16)
            self._is_after_chunk = True
            self._is_in_trailer = not self._left


@lru_cache(HTTP_PARSE_CACHE_SIZE)
def _headers(text: str, is_http_10: bool) -> tuple[Mapping[str, str], int | None, bool, bool]:
    """Return the headers, the body's size, whether to close the connection, and whether the client expects 100 Continue."""
    if not _HEADERS.fullmatch(text):
        raise FrameError("A header is folded, has no name, or has a blank before its colon: correct the request")
    headers: dict[str, str] = {}
    for line in text.split("\r\n")[1:]:
        name, _, value = line.partition(":")
        name = name.lower()
        value = value.strip(" \t")
        headers[name] = f"{headers[name]},{value}" if name in headers else value
    closes = is_http_10 or "close" in headers.get("connection", "").lower()
    return headers, _content_length(headers), closes, not is_http_10 and headers.get("expect", "").lower() == "100-continue"


def _content_length(headers: dict[str, str]) -> int | None:
    length = headers.get("content-length")
    coding = headers.get("transfer-encoding")
    if coding is None and (length is None or _LENGTH.fullmatch(length)):
        return int(length or 0)
    if length is None and coding is not None and coding.lower() == "chunked":
        return None
    raise FrameError("A body needs either one Content-Length, a number that is not negative, or Transfer-Encoding: chunked")


@dataclass(slots=True)
class HttpTraffic:
    """Two counters for metrics: the bytes that all connections of an HTTP server have received and sent."""

    received_bytes: int = 0
    sent_bytes: int = 0


class HttpConnection(asyncio.Protocol):
    """One HTTP client connection.

    `handle` is called for each request, and `reject` for invalid HTTP. `connections` holds all open connections. `waits_since_s`
    is when the connection began to wait for its client, or None while the server is working. `is_idle` is true between two
    requests, and `is_streaming` while a long response is sent. `on_end` is called after the connection's last request.
    """

    def __init__(
        self,
        env: Environment,
        handle: Callable[[HttpRequest], Awaitable[HttpResponse]],
        reject: Callable[[str], HttpResponse],
        connections: dict[HttpConnection, None],
        traffic: HttpTraffic | None = None,
        on_end: Callable[[HttpConnection], None] | None = None,
    ) -> None:
        self._env = env
        self._loop = env.loop
        self._handle = handle
        self._reject = reject
        self._on_end = on_end
        self._connections = connections
        self._traffic = traffic or HttpTraffic()
        self.waits_since_s: float | None = None
        self.is_idle = True
        self.is_streaming = False
        self.served = 0  # requests that have ended
        self._is_last_request = False
        self._received: deque[bytes] = deque()
        self._at = self._received_bytes = 0  # the consumed bytes of the first buffer; the unconsumed bytes of all buffers
        self._waiter: asyncio.Future[None] | None = None
        self._has_eof = self._is_paused = self._is_write_paused = False

    # --- the transport ---------------------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection, and start the task that serves its requests."""
        self.transport = cast(asyncio.Transport, transport)
        self.peer: str = (transport.get_extra_info("peername") or ("",))[0]
        self._connections[self] = None
        self._env.spawner.spawn(self._serve(), "webhdfs")

    def data_received(self, data: bytes) -> None:
        """Buffer received data, and pause reading if too much of it is unconsumed."""
        self._received.append(data)
        self._received_bytes += len(data)
        self._traffic.received_bytes += len(data)
        if (self._received_bytes > HTTP_READ_AHEAD_BYTES or len(self._received) > HTTP_CHUNKS_MAX) and not self._is_paused:
            self._is_paused = True
            self.transport.pause_reading()
        self._wake()

    def eof_received(self) -> bool:
        """Record that the client has finished sending, and keep the connection open for the response."""
        self._has_eof = True
        self._wake()
        return True  # A client that has half-closed may still be waiting for its response.

    def connection_lost(self, error: Exception | None) -> None:
        """Unregister the connection, and wake its task so that it ends."""
        self._has_eof = True
        self._is_write_paused = False
        self._connections.pop(self, None)
        self._wake()

    def pause_writing(self) -> None:
        """Pause sending response data, because the client is not reading it fast enough."""
        self._is_write_paused = True

    def resume_writing(self) -> None:
        """Continue sending response data, because the client has caught up."""
        self._is_write_paused = False
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait(self) -> None:
        self._waiter = self._loop.create_future()
        self.waits_since_s = self._loop.time()
        try:
            await self._waiter
        finally:
            self._waiter = self.waits_since_s = None

    # --- reading and writing ----------------------------------------------------------------------------------------------------

    def wait_for_data(self) -> Awaitable[None]:
        """Wait until data arrives or the connection's state changes. Raises ClientDisconnected if no more data can arrive."""
        if self._has_eof or self.transport.is_closing():
            raise ClientDisconnected
        if self._is_paused:
            self._is_paused = False
            self.transport.resume_reading()
        return self._wait()

    def read_some(self, size: int) -> Buffer:
        """Consume and return up to `size` bytes that have already arrived."""
        if not self._received:
            return b""
        part = memoryview(self._received[0])[self._at : self._at + size]
        self._consume(len(part))
        return part

    def peek(self, size: int) -> bytes:
        """Return up to `size` of the next bytes received from the HTTP client, without consuming them.

        The result may be shorter than what has arrived, because it comes from a single socket read.
        """
        return self._received[0][self._at : self._at + size] if self._received else b""

    def read_until(self, end: bytes) -> bytes | None:
        """Consume the data through the delimiter `end` and return what precedes it, or None if the delimiter has not arrived."""
        while self._received:
            first = self._received[0]
            at = self._at
            if (found := first.find(end, at, at + HTTP_HEAD_BYTES_MAX)) >= 0:
                self._consume(found + len(end) - at)
                return first[at:found]
            if len(first) - at >= HTTP_HEAD_BYTES_MAX:
                raise FrameError(f"The head of a request or of a chunk is longer than {HTTP_HEAD_BYTES_MAX} bytes: shorten it")
            if len(self._received) == 1:
                break
            self._received.popleft()
            self._received[0] = first[at:] + self._received[0]
            self._at = 0
        return None

    def _consume(self, size: int) -> None:
        self._at += size
        self._received_bytes -= size
        if self._at == len(self._received[0]):
            self._received.popleft()
            self._at = 0

    def write(self, buffers: Sequence[Buffer]) -> None:
        """Send the buffers. Raises ClientDisconnected if the connection is closing."""
        if self.transport.is_closing():
            raise ClientDisconnected
        self._traffic.sent_bytes += sum(map(len, buffers))
        self.transport.writelines(buffers)

    # --- requests --------------------------------------------------------------------------------------------------------------

    def close_after_request(self) -> None:
        """Close the connection once the request that has begun to arrive, if there is one, is answered."""
        self._is_last_request = True
        if self.is_idle and not self._received:
            self.transport.close()

    async def _serve(self) -> None:
        try:
            while await self._exchange():
                self.served += 1
                if self._received:
                    await asyncio.sleep(0)  # A client that pipelines requests must not starve the event loop.
        except FrameError as error:
            with suppress(ClientDisconnected):
                reply = self._reject(str(error))
                self.write([_head(reply, closes=True), *reply.body])
                await self._discard_input()
        except ClientDisconnected:
            pass
        except ClientError:
            self.transport.abort()
        except InternalError:
            raise
        except Exception:  # A task that raises would stop the process. Part of the response may have been sent.
            logger.exception("WebHDFS or S3 response failed", {"client": self.peer})
            self.transport.abort()
        self.waits_since_s = self._loop.time()  # The client has yet to read the buffered data.
        self.transport.close()
        if self._on_end is not None:
            self._on_end(self)

    async def _discard_input(self) -> None:
        """After the last response, read until the client closes, which raises ClientDisconnected, or the server stops."""
        self.is_idle = True
        deadline = linger(self.transport)
        try:
            while not self._is_last_request:
                while self.read_some(HTTP_READ_AHEAD_BYTES):
                    pass
                await self.wait_for_data()
        finally:
            deadline.cancel()

    async def _exchange(self) -> bool:
        """Serve one request, and return whether the connection stays open.

        An unused body is read and discarded, because most clients read the response only after they have sent everything.
        """
        self.is_idle = True
        if not self._received:
            await self.wait_for_data()
        while (head := self.read_until(b"\r\n\r\n")) is None:
            if self.peek(1) == b"\x16":
                raise FrameError("This port speaks plain HTTP, and not TLS: use http:// or webhdfs://")
            await self.wait_for_data()
        self.is_idle = False
        request = HttpRequest(self, head)
        reply = await self._handle(request)
        withholds_body = request.awaits_continue and not request.has_ended
        if request.awaits_continue and request.has_ended:
            self.write([_CONTINUE])  # Without it, botocore misreads the next response on this connection.
        is_chunked = reply.rest is not None and reply.size is None and not request.is_http_10
        reply_head = _head(reply, request.closes or withholds_body or self._is_last_request, is_chunked)
        if request.method == "HEAD":
            self.write([reply_head])
        elif reply.rest is None:
            self.write([reply_head, *reply.body])
        else:
            await self._stream(reply_head, reply.body, reply.rest, is_chunked)
        while self._is_write_paused:
            await self._wait()
        if withholds_body:
            await self._discard_input()  # The client need not wait for 100 Continue (RFC 9110, section 10.1.1).
        elif not request.has_ended:
            await request.skip()
        return not (request.closes or withholds_body or self._is_last_request)

    async def _stream(
        self, head: bytes, first: Sequence[Buffer], rest: AsyncIterator[Sequence[Buffer]], is_chunked: bool
    ) -> None:
        """Send a long response at the pace at which the client reads it."""
        wrapped = _chunk if is_chunked else list
        self.write([head, *wrapped(first)])
        self.is_streaming = True
        async for buffers in rest:
            await asyncio.sleep(0)
            while self._is_write_paused:
                await self._wait()
            self.write(wrapped(buffers))
        self.is_streaming = False
        if is_chunked:
            self.write([b"0\r\n\r\n"])


def _chunk(buffers: Sequence[Buffer]) -> list[Buffer]:
    size = sum(map(len, buffers))
    return [b"%x\r\n" % size, *buffers, b"\r\n"] if size else []


def _head(reply: HttpResponse, closes: bool, is_chunked: bool = False) -> bytes:
    size = sum(map(len, reply.body)) if reply.rest is None and reply.size is None else reply.size
    if is_chunked:
        framing = "Transfer-Encoding: chunked\r\n"
    else:
        framing = "" if size is None else f"Content-Length: {size}\r\n"
    content = "" if reply.status in (204, 304) else f"Content-Type: {reply.content_type}\r\n{framing}"
    caching = f"Cache-Control: {reply.cache_control}\r\n" if reply.cache_control else ""
    ending = "Connection: close\r\n\r\n" if closes else "\r\n"
    return f"{_STATUS_LINES[reply.status]}{caching}{reply.headers}{content}{ending}".encode("latin-1")
