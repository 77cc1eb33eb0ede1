"""A client's connection: bytes → requests, answers → bytes, in the order in which the requests came.

Rules:
- A request has memory of its own, which is never used again: its records go from there to disk, followers and readers. One that
  has not come whole has as much as came of it, not as much as it says; an idle connection has none.
- Answers of one turn of the loop leave together. No request is taken from a client that has too many unanswered, does not read,
  or holds too much memory (memory_budget.py); then nothing more is read from it.
- Requests take effect in the order in which they were sent: each waits until the earlier ones are answered. Only consecutive
  requests of one `pipelined` API overlap, because their handler keeps the order itself.
- Bytes that are no request end the connection, and that is all.

Must not know: what requests mean (apis.py).
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Callable, Container, Sequence
from typing import Final, cast

from loggos.base.errors import FrameError
from loggos.base.interfaces import Buffer
from loggos.base.limits import (
    KAFKA_FRAME_BYTES_MAX,
    KAFKA_GUARANTEED_BYTES,
    KAFKA_INITIAL_BUFFER_BYTES,
    KAFKA_OUTPUT_BYTES_MAX,
    KAFKA_REQUESTS_PER_TURN_MAX,
    KAFKA_UNANSWERED_MAX,
)
from loggos.streams.kafka.memory_budget import MemoryBudget

_SIZE: Final = struct.Struct(">i")
_HEAD: Final = struct.Struct(">hhih")  # key, version, correlation id, length of the client's id
_KEY: Final = struct.Struct(">h")
_RESPONSE_HEADER: Final = struct.Struct(">ii")
HEAD_BYTES: Final = _HEAD.size


class RawRequest:
    """One request. `body` begins after the client's id: where the request is flexible, with the tags of its header."""

    __slots__ = ("body", "chunks", "client", "connection", "correlation", "key", "size", "version")

    def __init__(self, connection: KafkaConnection, frame: memoryview) -> None:
        try:
            self.key, self.version, self.correlation, length = _HEAD.unpack_from(frame)
            end = HEAD_BYTES + max(length, 0)
            self.client = str(frame[HEAD_BYTES:end], "utf-8")
        except (struct.error, UnicodeDecodeError):
            raise FrameError("a request without a header") from None
        self.connection, self.size = connection, len(frame)
        self.body = frame[end:]
        self.chunks: Sequence[Buffer] | None = None

    def respond(self, chunks: Sequence[Buffer]) -> None:
        """Once. What follows the correlation id; nothing at all for a request that wants no answer."""
        assert self.chunks is None
        size = sum(map(len, chunks))
        self.chunks = [_RESPONSE_HEADER.pack(4 + size, self.correlation), *chunks] if chunks else ()
        self.size += size
        self.connection.on_response(size)


class KafkaConnection(asyncio.BufferedProtocol):
    """`take(request)` may answer at once or later. `gone(self)` is called when it is closed. `number`: a newer one of
    the same broker has a higher one. `held`: bytes of memory, counted by `room`. `pipelined`: API keys."""

    def __init__(
        self,
        on_request: Callable[[RawRequest], None],
        on_closed: Callable[[KafkaConnection], None],
        number: int = 0,
        budget: MemoryBudget | None = None,
        pipelined: Container[int] = (),
    ) -> None:
        self._on_request, self._on_closed, self.number, self._budget = on_request, on_closed, number, budget or MemoryBudget()
        self._buffered: memoryview | None = None  # what came and was not taken, and place for more of the same request
        self._end = 0  # of what came
        self._waiting: deque[RawRequest] = deque()
        self._pipelined = pipelined
        self._in_progress = 0  # requests without an answer; all have the same API key
        self._last_key = -1
        self._is_draining = False  # the next request waits until none is in progress
        self._unread = 0  # answers that the system does not take
        self._taken = 0  # requests, in this turn of the loop
        self._is_scheduled = self._is_paused = False
        self._throttled_until = 0.0  # by the loop's clock; no request is taken before
        self.held = 0
        self.host, self.local_address = "", ("", 0)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(KAFKA_OUTPUT_BYTES_MAX)
        self.host = (transport.get_extra_info("peername") or ("",))[0]
        self.local_address = (transport.get_extra_info("sockname") or ("", 0))[:2]

    def connection_lost(self, error: Exception | None) -> None:
        self._waiting.clear()
        self._buffered = None
        self._budget.forget(self)
        self._on_closed(self)

    def close(self) -> None:
        self._transport.close()

    def evict(self) -> None:
        self._transport.abort()

    # --- in ------------------------------------------------------------------------------------------------------------------

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._budget.read_buffer[: self._budget.read_max] if self._buffered is None else self._buffered[self._end :]

    def buffer_updated(self, nbytes: int) -> None:
        self._taken = 0
        if self._buffered is None:
            self._process(self._budget.read_buffer[:nbytes])
            return
        self._end += nbytes
        if self._end == len(self._buffered):
            if not self._is_blocked():
                self._process_buffered()
            self._pause_or_read()

    def _process_buffered(self) -> None:
        buffered, self._buffered = self._buffered, None
        if buffered is not None:
            self._count(-len(buffered))
            self._process(buffered[: self._end], is_own=True)

    def _process(self, data: memoryview, *, is_own: bool = False) -> None:
        """Take the requests in it, and keep the rest. `is_own`: nobody else uses this memory."""
        try:
            at = self._take_requests(data, is_own=is_own)
        except FrameError:
            self._transport.abort()
            return
        if at < len(data) and not self._transport.is_closing():
            self._buffer_rest(data[at:])
        self._pause_or_read()

    def _take_requests(self, data: memoryview, *, is_own: bool) -> int:
        """Gives where the first one begins that was not taken."""
        at = 0
        while len(data) - at >= _SIZE.size and not self._is_blocked():
            size = _SIZE.unpack_from(data, at)[0]
            if not HEAD_BYTES <= size <= KAFKA_FRAME_BYTES_MAX:
                raise FrameError(f"a request of {size} bytes; the limit is {KAFKA_FRAME_BYTES_MAX}")
            first, last = at + _SIZE.size, at + _SIZE.size + size
            if last > len(data):
                break
            if self._in_progress and not self._may_overlap(_KEY.unpack_from(data, first)[0]):
                self._is_draining = True
                break
            frame = data[first:last]
            request = RawRequest(self, frame if is_own and last - at == len(data) else memoryview(bytearray(frame)))
            at = last
            self._taken += 1
            if self._taken == KAFKA_REQUESTS_PER_TURN_MAX:
                asyncio.get_running_loop().call_soon(self._next_turn)
            self._waiting.append(request)
            self._count(request.size)
            self._in_progress += 1
            self._last_key = request.key
            self._on_request(request)
        return at

    def _may_overlap(self, key: int) -> bool:
        return key == self._last_key and key in self._pipelined

    def _buffer_rest(self, rest: memoryview) -> None:
        """Keep it, with place for more of its first request: but for not much more than has come."""
        size = _SIZE.size + (_SIZE.unpack_from(rest)[0] if len(rest) >= _SIZE.size else 0)
        more = min(
            size - len(rest), max(3 * len(rest), KAFKA_INITIAL_BUFFER_BYTES), max(self._budget.free // 2, KAFKA_GUARANTEED_BYTES)
        )
        buffer = bytearray(len(rest) + max(more, 0))
        buffer[: len(rest)] = rest
        self._buffered, self._end = memoryview(buffer), len(rest)
        self._count(len(buffer))

    def _next_turn(self) -> None:
        """Others had theirs."""
        self._taken = 0
        self.resume()

    def throttle(self, wait_ms: int) -> None:
        """Take no request for so long; what is answered leaves."""
        loop = asyncio.get_running_loop()
        until = loop.time() + wait_ms / 1000
        if until > self._throttled_until:
            self._throttled_until = until
            loop.call_at(until, self._end_throttle, until)

    def _end_throttle(self, until: float) -> None:
        if until == self._throttled_until:
            self._throttled_until = 0.0
            self.resume()

    # --- out -----------------------------------------------------------------------------------------------------------------

    def on_response(self, size: int) -> None:
        if self._transport.is_closing():
            return
        self._count(size)
        self._in_progress -= 1
        if not self._in_progress:
            self._is_draining = False
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._is_scheduled = False
        chunks: list[Buffer] = []
        size = 0
        while self._waiting and self._waiting[0].chunks is not None:
            request = self._waiting.popleft()
            chunks += request.chunks or ()
            size += request.size
        if self._transport.is_closing():
            return
        self._count(-size)
        if chunks:
            self._transport.writelines(chunks)
        self.resume()

    def pause_writing(self) -> None:
        self._count_unread(self._transport.get_write_buffer_size())

    def resume_writing(self) -> None:
        self._count_unread(0)
        self.resume()

    def _count_unread(self, size: int) -> None:
        self._count(size - self._unread)
        self._unread = size

    # --- memory, and whether to go on ----------------------------------------------------------------------------------------

    def _count(self, more: int) -> None:
        if not self._transport.is_closing():  # what it holds then is forgotten when it is closed
            self._budget.count(self, more)

    def reserve(self, size: int) -> int:
        """For an answer in the making: as much of that as there is room for. `give_back` it."""
        size = max(min(size, max(self._budget.free // 2, KAFKA_GUARANTEED_BYTES)), 0)
        self._count(size)
        return size

    def release(self, size: int) -> None:
        self._count(-size)

    def _is_blocked(self) -> bool:
        """Must its next request wait?"""
        return (
            self._unread > 0
            or self._is_draining
            or self._taken >= KAFKA_REQUESTS_PER_TURN_MAX
            or len(self._waiting) >= KAFKA_UNANSWERED_MAX
            or self._throttled_until > 0
            or not self._budget.allows(self)
            or self._transport.is_closing()
        )

    def resume(self) -> None:
        """Take what waits, if it may be taken by now."""
        if self._is_paused and not self._is_blocked():
            self._process_buffered()
        self._pause_or_read()

    def _pause_or_read(self) -> None:
        """Nothing more is read while what came has to wait, and there is no place left for more."""
        if self._transport.is_closing():
            return
        is_paused = self._buffered is not None and self._end == len(self._buffered) and self._is_blocked()
        if is_paused and not self._budget.allows(self):
            self._budget.wait(self)
        if is_paused != self._is_paused:
            self._is_paused = is_paused
            if is_paused:
                self._transport.pause_reading()
            else:
                self._transport.resume_reading()
