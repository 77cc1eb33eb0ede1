"""The reverse proxy's side of a client's HTTP/2 connection: handles its frames, and schedules its streams.

Each stream carries one *exchange*, which is a request with its response. A *head* is the first line of an HTTP message with its
header fields. A *trusted balancer* is a load balancer in front of the proxy whose X-Forwarded fields are accepted.

One connection must not cost much more than the six HTTP/1.1 connections that a browser would open instead:

- Its input is processed in turns, between which other clients are served.
- Frames that cause work but serve no request, such as resets and pings, have a limited rate.
- Only a limited number of its streams are *busy* at a time, and further requests wait before they begin. A stream is busy for
  the first `busy_s` seconds of its request, and also while its response waits to be sent.
  So pages of large images do not fill the proxy's memory, and event streams and long polls hold nothing up for long.
  A trusted balancer is exempt, because its streams belong to many visitors.

Closed streams are not remembered, and frames for them are discarded (RFC 9113, section 5.1). Priorities are ignored: the streams
that have output take turns.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from hpack import HPACKError
from hpack.table import HeaderTable
from hyperframe.frame import (
    ContinuationFrame,
    DataFrame,
    Frame,
    GoAwayFrame,
    HeadersFrame,
    PingFrame,
    PushPromiseFrame,
    RstStreamFrame,
    SettingsFrame,
    WindowUpdateFrame,
)

from loggos.proxy.downstream import ClientConnection
from loggos.proxy.http2.blocks import decode_block
from loggos.proxy.http2.fields import request_head
from loggos.proxy.http2.frames import (
    BLOCK_BYTES_MAX,
    END_HEADERS,
    END_STREAM,
    FIRST_WINDOW_BYTES,
    FRAME_BYTES_MAX,
    NUMBER_MAX,
    ErrorCode,
    FrameReader,
    Http2Error,
    StreamError,
    frame_header,
)
from loggos.proxy.http2.stream import Stream
from loggos.proxy.memory import BUFFER_FACTOR, EXCHANGE_BYTES, HTTP2_BYTES, TABLE_ENTRY_BYTES
from loggos.proxy.settings import UNSENT_BYTES_MAX

if TYPE_CHECKING:
    from loggos.proxy.exchange import Exchange
    from loggos.proxy.server import Proxy

STREAMS_MAX: Final = 128  # the open streams of one connection. RFC 9113, section 6.5.2, advises at least 100.
BUSY_MAX: Final = 32  # busy streams of one connection
CROWDED_BUSY_MAX: Final = 6  # This replaces BUSY_MAX while the busy streams of all connections fill their share of memory.
TURN_S: Final = 0.002  # After input has been processed for this long, other clients are served before the rest.
# The burst and the rate of the frames that serve no request. The burst is large, because a browser that leaves a page resets all
# of its streams.
OVERHEAD_FRAMES_MAX: Final = 1000
OVERHEAD_FRAMES_PER_S: Final = 100
_FRAME_SETTING_MAX: Final = 2**24 - 1  # the largest frame size that a client may announce (RFC 9113, section 6.5.2)
_NO_TABLE: Final = b"\x20"  # sets the dynamic table's size to 0, which suits any limit of the client (RFC 7541, section 6.3)
_SETTINGS: Final = {SettingsFrame.MAX_CONCURRENT_STREAMS: STREAMS_MAX, SettingsFrame.MAX_HEADER_LIST_SIZE: BLOCK_BYTES_MAX}


class Http2Connection(ClientConnection):
    """A connection on which TLS has negotiated HTTP/2.

    `stream_window` is the flow-control window with which each stream starts. `sent_s` is when the client was last sent a part of
    any response's body.
    """

    __slots__ = (
        "_block_start", "_busy", "_table", "_has_settings", "_is_scheduled", "_last_id", "_output",
        "_overhead_until_s", "_reader", "_received_bytes", "_send_window", "_sending", "_streams", "_waiting", "sent_s",
        "stream_window", "_heads_bytes",
    )  # fmt: skip

    def __init__(self, proxy: Proxy, deadline_s: float) -> None:
        super().__init__(proxy, b"https")
        self.deadline_s = deadline_s
        self.stream_window = FIRST_WINDOW_BYTES
        self.sent_s = 0.0
        self._reader = FrameReader()
        self._table = HeaderTable()  # HPACK's dynamic table, for the client's requests
        self._heads_bytes = 0  # about the most that the client can have put into the table
        self._has_settings = False
        self._last_id = 0  # the highest id of a stream that the client has opened
        self._streams: dict[int, Stream] = {}
        self._waiting: dict[Stream, None] = {}  # the streams whose requests have not begun, in order of arrival
        self._busy: dict[Stream, None] = {}
        self._sending: dict[Stream, None] = {}  # the streams that have output, in the order of their turns
        self._output = bytearray()
        self._is_scheduled = False  # whether a call of `_run_streams` is pending
        self._block_start = _NO_TABLE  # the prefix of the next field block, which only the first block has
        self._send_window = FIRST_WINDOW_BYTES
        self._received_bytes = 0  # the DATA bytes since the connection's last WINDOW_UPDATE
        self._overhead_until_s = 0.0  # when the overhead so far would have been sent at the allowed rate

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.send(SettingsFrame(0, _SETTINGS))
        # The connection's window is opened fully, so that a stalled upload holds up no other. Each stream's window bounds memory.
        self.send(WindowUpdateFrame(0, NUMBER_MAX - FIRST_WINDOW_BYTES))
        super().connection_made(transport)

    def held_bytes(self) -> int:
        """Return about how much memory the connection takes without its streams."""
        table_bytes = TABLE_ENTRY_BYTES * len(self._table.dynamic_entries)
        table_bytes += min(self._heads_bytes, self._table.maxsize)
        return super().held_bytes() + HTTP2_BYTES + table_bytes + BUFFER_FACTOR * self._reader.held_bytes()

    def is_unused(self, now_s: float) -> bool:
        return not (self._streams or self._reader.held_bytes()) and super().is_unused(now_s)

    def exchanges(self) -> list[Exchange | None]:
        return [stream.exchange for stream in self._streams.values()]

    @property
    def awaits_replica(self) -> bool:
        return any(stream.awaits_replica for stream in self._streams.values())

    # --- input ------------------------------------------------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if not self._is_closing:
            self._reader.input += data
            self._read_frames()
            self.proxy.budget.spend(len(data))

    def eof_received(self) -> bool:
        """Close, since a client cannot receive without sending WINDOW_UPDATE frames."""
        self._close(lingers=False)
        return False

    def _read_frames(self) -> None:
        """Handle frames for one turn. If input is left after it, stop reading, and continue in a later callback."""
        end_s = monotonic() + TURN_S
        try:
            while not self._is_closing:
                frame = self._reader.next_frame()
                if frame is None:
                    break
                self._handle(frame)
                if self._reader.input and monotonic() > end_s and not self._is_closing:
                    self._is_paused = True
                    self.transport.pause_reading()
                    self.proxy.loop.call_soon(self._read_frames)
                    return
        except Http2Error as error:
            self.log(400)
            self._go_away(error.code, str(error))
            self._close(lingers=True)
        if self._reader.is_within_head():
            self.deadline_s = min(self.deadline_s, end_s + self.settings.head_s)
        if self._is_paused and not self._is_closing:
            self._is_paused = False
            self.transport.resume_reading()

    def _handle(self, frame: Frame) -> None:
        if not (self._has_settings or isinstance(frame, SettingsFrame)):
            raise Http2Error("the first frame is not SETTINGS")
        try:
            if handler := _HANDLERS.get(type(frame)):
                handler(self, frame)
        except StreamError as error:
            # Errors count too. Otherwise a client could evade the limit on resets by provoking the proxy to send them.
            self._count_overhead()
            if stream := self._streams.get(frame.stream_id):
                stream.close(error.code)
            else:
                self.log(429 if error.code is ErrorCode.REFUSED_STREAM else 400)
                self.send(RstStreamFrame(frame.stream_id, error.code))

    def _count_overhead(self) -> None:
        """Count a frame that serves no request against a token bucket. Raises Http2Error if that is empty."""
        now_s = monotonic()
        self._overhead_until_s = max(self._overhead_until_s, now_s) + 1 / OVERHEAD_FRAMES_PER_S
        if self._overhead_until_s > now_s + OVERHEAD_FRAMES_MAX / OVERHEAD_FRAMES_PER_S:
            raise Http2Error("too many resets, pings, settings or empty frames", ErrorCode.ENHANCE_YOUR_CALM)

    def _stream_of(self, frame: Frame) -> Stream | None:
        """Return a frame's stream, or None if that is closed. Raises Http2Error."""
        if frame.stream_id > self._last_id or frame.stream_id % 2 == 0:  # A client's streams have odd ids.
            raise Http2Error("a frame belongs to a stream that has not begun")
        return self._streams.get(frame.stream_id)

    def _on_headers(self, frame: HeadersFrame) -> None:
        """Handle a field block, which either opens a stream or holds the trailers of a request."""
        try:  # Even a closed or refused stream's block is decoded, since it changes the table.
            fields = decode_block(frame.data, self._table, BLOCK_BYTES_MAX)
        except HPACKError:
            raise Http2Error(f"a head is invalid, or longer than {BLOCK_BYTES_MAX} bytes", ErrorCode.COMPRESSION_ERROR) from None
        self._heads_bytes += 2 * len(frame.data)  # Huffman decoding expands a string by less than a factor of 2.
        # The head is complete, so its timeout ends. While streams are open, only their own deadlines apply.
        if self._streams:
            self.deadline_s = inf
        is_last = "END_STREAM" in frame.flags
        begins_stream = frame.stream_id > self._last_id and frame.stream_id % 2 == 1
        if begins_stream:
            self._open(frame.stream_id, fields, has_body=not is_last)
            return
        are_trailers = is_last and not any(name.startswith(b":") for name, _ in fields)
        stream = self._stream_of(frame)
        if stream is not None:
            stream.trailers_received(are_valid=are_trailers)
        elif are_trailers:
            self._count_overhead()
        else:
            raise Http2Error("a stream's id is used again")

    def _open(self, stream_id: int, fields: list[tuple[bytes, bytes]], *, has_body: bool) -> None:
        """Create the stream for a request, and queue it until it may begin. Raises StreamError."""
        self._last_id = stream_id
        if len(self._streams) >= STREAMS_MAX:
            raise StreamError(f"more than {STREAMS_MAX} streams are open", ErrorCode.REFUSED_STREAM)
        head, size_bytes = request_head(fields, has_body=has_body)
        if size_bytes is None and not has_body:
            size_bytes = 0
        stream = Stream(self, stream_id, head, size_bytes)
        if not has_body:
            stream.content_received(b"", 0, is_last=True)
        self._streams[stream_id] = stream
        self._waiting[stream] = self.proxy.streams[stream] = None
        self._is_waiting = False
        self.deadline_s = inf
        self.advance()
        self.proxy.budget.spend(EXCHANGE_BYTES + len(head))  # A frame of a few bytes can take this much memory.

    def _on_data(self, frame: DataFrame) -> None:
        """Pass a part of a request's body to its stream, and refill the connection's window once half of it is used."""
        stream = self._stream_of(frame)
        self._received_bytes += frame.body_len
        if self._received_bytes > NUMBER_MAX // 2:
            self.send(WindowUpdateFrame(0, self._received_bytes))
            self._received_bytes = 0
        is_last = "END_STREAM" in frame.flags
        if not (frame.data or is_last):
            self._count_overhead()
        if stream is not None:
            stream.content_received(frame.data, frame.body_len, is_last=is_last)

    def _on_reset(self, frame: RstStreamFrame) -> None:
        if stream := self._stream_of(frame):
            stream.close()
            self._count_overhead()

    def _on_window_update(self, frame: WindowUpdateFrame) -> None:
        if not frame.stream_id:
            self._send_window += frame.window_increment
            if self._send_window > NUMBER_MAX:
                raise Http2Error("the connection's window is too large", ErrorCode.FLOW_CONTROL_ERROR)
            self.advance()
            return
        stream = self._stream_of(frame)
        if stream and not stream.change_window(frame.window_increment):
            raise StreamError("the stream's window is too large", ErrorCode.FLOW_CONTROL_ERROR)

    def _on_settings(self, frame: SettingsFrame) -> None:
        """Check and acknowledge the client's settings. A changed initial window also applies to the open streams."""
        self._count_overhead()
        if "ACK" in frame.flags:
            return
        frame_bytes = frame.settings.get(frame.MAX_FRAME_SIZE, FRAME_BYTES_MAX)
        if frame.settings.get(frame.ENABLE_PUSH, 0) > 1 or not FRAME_BYTES_MAX <= frame_bytes <= _FRAME_SETTING_MAX:
            raise Http2Error("a setting is out of range")
        window = frame.settings.get(frame.INITIAL_WINDOW_SIZE, self.stream_window)
        if window > NUMBER_MAX or not all(each.change_window(window - self.stream_window) for each in self._streams.values()):
            raise Http2Error("a stream's window is too large", ErrorCode.FLOW_CONTROL_ERROR)
        self.stream_window = window
        self._has_settings = True
        self.send(SettingsFrame(0, flags=["ACK"]))

    def _on_ping(self, frame: PingFrame) -> None:
        self._count_overhead()
        if "ACK" not in frame.flags:
            self.send(PingFrame(0, frame.opaque_data, flags=["ACK"]))

    def _on_push_promise(self, frame: PushPromiseFrame) -> None:
        raise Http2Error("a client cannot push")

    # --- output -----------------------------------------------------------------------------------------------------------------

    def send(self, frame: Frame) -> None:
        """Send a frame, together with the others of this turn of the event loop."""
        self._output += frame.serialize()
        self.advance()

    def send_block(self, stream_id: int, block: bytes, *, is_last: bool) -> None:
        """In a stream's turn, send a field block, which ends its stream if it `is_last`."""
        block = self._block_start + block
        self._block_start = b""
        kind = HeadersFrame.type
        flags = END_STREAM if is_last else 0
        while len(block) > FRAME_BYTES_MAX:
            self._output += frame_header(FRAME_BYTES_MAX, kind, flags, stream_id) + block[:FRAME_BYTES_MAX]
            block = block[FRAME_BYTES_MAX:]
            kind = ContinuationFrame.type
            flags = 0
        self._output += frame_header(len(block), kind, flags | END_HEADERS, stream_id) + block

    def send_data(self, stream_id: int, content: memoryview, *, is_last: bool) -> None:
        """In a stream's turn, send a part of a body, for which the windows have space."""
        self._send_window -= len(content)
        self.sent_s = monotonic()
        output = self._output
        while len(content) > FRAME_BYTES_MAX:
            output += frame_header(FRAME_BYTES_MAX, DataFrame.type, 0, stream_id)
            output += content[:FRAME_BYTES_MAX]
            content = content[FRAME_BYTES_MAX:]
        output += frame_header(len(content), DataFrame.type, END_STREAM if is_last else 0, stream_id)
        output += content
        if len(output) >= UNSENT_BYTES_MAX:
            self._flush()

    def enqueue(self, stream: Stream) -> None:
        """Give turns to a stream that has something to send."""
        self._sending[stream] = None
        self.advance()

    def advance(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self.proxy.loop.call_soon(self._run_streams)

    def _run_streams(self) -> None:
        """Begin the waiting requests for which there is space, and send the streams' output until none can send more."""
        self._begin_waiting()  # This comes first, because sending may block the connection again, and no request begins then.
        while self._sending and self._take_turns():
            pass
        self._flush()
        self._is_scheduled = False
        self._begin_waiting()

    def _take_turns(self) -> bool:
        """Give each stream with output a turn, and return whether any of them has sent a part of its body."""
        first_window = self._send_window
        for stream in list(self._sending):
            window = self._send_window
            allowed_bytes = 0 if self.is_blocked or self.transport.is_closing() else window
            needs_turn = not stream.is_aborted and stream.take_turn(allowed_bytes)
            if self._send_window < window or not needs_turn:  # A stream that could send nothing keeps its position.
                self._sending.pop(stream, None)
            if needs_turn:
                self._sending[stream] = None
        return self._send_window < first_window

    def _begin_waiting(self) -> None:
        while self._waiting and not self.is_blocked and self._has_space():
            stream = next(iter(self._waiting))
            del self._waiting[stream]
            self._busy[stream] = None
            self.proxy.busy_streams[stream] = monotonic() + self.settings.busy_s
            stream.begin()

    def _has_space(self) -> bool:
        """Return whether a further stream may become busy."""
        if self.is_trusted:
            return True
        is_crowded = len(self.proxy.busy_streams) >= self.proxy.busy_streams_max
        return len(self._busy | self._sending) < (CROWDED_BUSY_MAX if is_crowded else BUSY_MAX)

    def end_busy(self, stream: Stream) -> None:
        """Stop counting a stream as busy. It stays open, but needs little memory, as a long poll does."""
        del self._busy[stream], self.proxy.busy_streams[stream]
        self.advance()

    def _flush(self) -> None:
        if self._output:
            output = self._output
            self._output = bytearray()
            self.transport.write(memoryview(output))

    # --- the end ----------------------------------------------------------------------------------------------------------------

    def remove(self, stream: Stream) -> None:
        """Forget a stream that has closed."""
        del self._streams[stream.id]
        del self.proxy.streams[stream]
        self.proxy.busy_streams.pop(stream, None)
        for streams in (self._waiting, self._busy, self._sending):
            streams.pop(stream, None)
            if not streams:
                streams.clear()  # An empty dictionary keeps its memory until it is cleared.
        if self._waiting:
            self.advance()
        elif not self._streams:
            self._streams.clear()
            self.deadline_s = monotonic() + (self.settings.upstream_idle_s if self.is_stopping else self.settings.idle_s)

    def expire(self) -> None:
        if self._is_closing:
            self._end_closing()
        else:
            self._go_away()
            self._close(lingers=True)

    def stop(self) -> None:
        """Ask for no further requests, but serve those that are on their way (RFC 9113, section 6.8)."""
        self.is_stopping = True
        if not self._is_closing:
            self.send(GoAwayFrame(0, NUMBER_MAX))
        if not self._streams:
            super().stop()

    def dismiss(self) -> None:
        self._go_away()
        super().dismiss()

    def _go_away(self, code: ErrorCode = ErrorCode.NO_ERROR, reason: str = "") -> None:
        """Send GOAWAY with the last stream that may have been served, so that the client can safely repeat later requests."""
        if not self._is_closing:
            self.send(GoAwayFrame(0, self._last_id, code, reason.encode()))
            self._flush()

    def _stop_input(self) -> None:
        super()._stop_input()
        self._reader = FrameReader()
        for stream in list(self._streams.values()):
            stream.close()


# Other frames are ignored. That includes GOAWAY, after which a client still reads its responses, and then closes.
_HANDLERS: Final[dict[type[Frame], Callable[[Http2Connection, Any], None]]] = {
    HeadersFrame: Http2Connection._on_headers,
    DataFrame: Http2Connection._on_data,
    RstStreamFrame: Http2Connection._on_reset,
    WindowUpdateFrame: Http2Connection._on_window_update,
    SettingsFrame: Http2Connection._on_settings,
    PingFrame: Http2Connection._on_ping,
    PushPromiseFrame: Http2Connection._on_push_promise,
}
