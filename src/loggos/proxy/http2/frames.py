"""Cuts an HTTP/2 client's input into frames for the reverse proxy, and builds the headers of outgoing frames, without I/O.

A frame's announced size is checked before its payload is buffered, so a client cannot make the proxy hold much memory. A *field
block* is the compressed headers of one request, in a HEADERS frame and any number of CONTINUATION frames.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import Final

from hyperframe.exceptions import HyperframeError, InvalidFrameError
from hyperframe.frame import ContinuationFrame, Frame, HeadersFrame

from loggos.proxy.settings import HEAD_BYTES_MAX

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_BYTES_MAX: Final = 16 << 10  # the largest payload in either direction, which is the protocol's default
# The limit on a field block, both before and after decoding. Exceeding it ends the connection. It is above the limit on a
# request's headers, so that moderately oversized headers fail only their own request.
BLOCK_BYTES_MAX: Final = 2 * HEAD_BYTES_MAX
BLOCK_FRAMES_MAX: Final = 64  # The frames of a field block are limited too, since empty frames add no bytes.
FIRST_WINDOW_BYTES: Final = 65_535  # the protocol's initial flow-control window
NUMBER_MAX: Final = 2**31 - 1  # the largest flow-control window, and the largest stream id
END_STREAM: Final = 0x1
END_HEADERS: Final = 0x4
_HEADER: Final = struct.Struct("!IBI")  # a 24-bit size and an 8-bit type in one number, the flags, and the stream's id
_HEADER_BYTES: Final = _HEADER.size
_TYPE_AT: Final = 3  # the offset of the type in a frame's header
_LAST_TYPE: Final = 9  # Higher frame types belong to extensions, and are ignored (RFC 9113, section 5.5).


class ErrorCode(IntEnum):
    """The codes of RFC 9113, section 7, that the proxy sends."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class Http2Error(Exception):
    """The client has broken a rule, which ends its connection."""

    def __init__(self, reason: str, code: ErrorCode = ErrorCode.PROTOCOL_ERROR) -> None:
        super().__init__(reason)
        self.code = code


class StreamError(Http2Error):
    """The client has broken a rule, which ends only the stream of the frame."""


def frame_header(size_bytes: int, kind: int | None, flags: int, stream_id: int) -> bytes:
    """Return what precedes a frame's payload. For the frames of responses, hyperframe's objects and copies cost too much."""
    return _HEADER.pack(size_bytes << 8 | (kind or 0), flags, stream_id)


class FrameReader:
    """Parses frames from `input`, to which the caller appends the received bytes.

    A field block is returned as a single HEADERS frame. Until its last CONTINUATION frame arrives, it is kept in `unfinished`.
    """

    __slots__ = ("_block_frames", "_has_preface", "input", "unfinished")

    def __init__(self) -> None:
        self.input = bytearray()
        self.unfinished: HeadersFrame | None = None
        self._block_frames = 0
        self._has_preface = False

    def held_bytes(self) -> int:
        """Return the size of the input that has not been returned as a frame."""
        return len(self.input) + (len(self.unfinished.data) if self.unfinished is not None else 0)

    def is_within_head(self) -> bool:
        """Return whether the input ends in a field block, once all complete frames have been returned."""
        return self.unfinished is not None or (len(self.input) > _TYPE_AT and self.input[_TYPE_AT] == HeadersFrame.type)

    def next_frame(self) -> Frame | None:
        """Return the next frame, or None if it is incomplete. Raises Http2Error."""
        if not (self._has_preface or self._take_preface()):
            return None
        while (frame := self._take_frame()) is not None:
            if self.unfinished is not None or isinstance(frame, ContinuationFrame):
                block = self._continue_block(frame)
            elif isinstance(frame, HeadersFrame):
                block = frame
                self._block_frames = 1
            else:
                return frame
            self.unfinished = None if "END_HEADERS" in frame.flags else block
            if self.unfinished is None:
                return block
        return None

    def _take_preface(self) -> bool:
        """Consume the client's preface, and return whether it has arrived completely. Raises Http2Error."""
        if not PREFACE.startswith(self.input[: len(PREFACE)]):
            raise Http2Error("the connection does not begin with the preface of HTTP/2")
        if len(self.input) >= len(PREFACE):
            del self.input[: len(PREFACE)]
            self._has_preface = True
        return self._has_preface

    def _take_frame(self) -> Frame | None:
        """Remove and return one frame of any type, or return None if it is incomplete. Raises Http2Error."""
        if len(self.input) < _HEADER_BYTES:
            return None
        try:
            frame, size_bytes = Frame.parse_frame_header(memoryview(self.input[:_HEADER_BYTES]))
            if size_bytes > FRAME_BYTES_MAX:
                raise Http2Error(f"a frame is longer than {FRAME_BYTES_MAX} bytes", ErrorCode.FRAME_SIZE_ERROR)
            end = _HEADER_BYTES + size_bytes
            if len(self.input) < end:
                return None
            if self.input[_TYPE_AT] <= _LAST_TYPE:
                frame.parse_body(memoryview(self.input[_HEADER_BYTES:end]))
        except HyperframeError as error:
            code = ErrorCode.FRAME_SIZE_ERROR if isinstance(error, InvalidFrameError) else ErrorCode.PROTOCOL_ERROR
            raise Http2Error(f"a frame is invalid ({error})", code) from None
        del self.input[:end]
        return frame

    def _continue_block(self, frame: Frame) -> HeadersFrame:
        """Append a CONTINUATION frame to the unfinished field block, and return the block. Raises Http2Error."""
        block = self.unfinished
        if block is None or not isinstance(frame, ContinuationFrame) or frame.stream_id != block.stream_id:
            raise Http2Error("the frames of a field block are not contiguous")
        block.data += frame.data
        self._block_frames += 1
        if len(block.data) > BLOCK_BYTES_MAX or self._block_frames > BLOCK_FRAMES_MAX:
            reason = f"a head has more than {BLOCK_BYTES_MAX} bytes or {BLOCK_FRAMES_MAX} frames"
            raise Http2Error(reason, ErrorCode.ENHANCE_YOUR_CALM)
        return block
