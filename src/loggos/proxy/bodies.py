"""The three ways in which the end of a body is found (RFC 9112, sections 6.3 and 7.1), without I/O."""

from __future__ import annotations

import re
from typing import Final

from loggos.proxy.settings import CHUNK_LINE_BYTES_MAX, HEAD_BYTES_MAX

LAST_CHUNK: Final = b"0\r\n\r\n"
_SIZE_LINE: Final = re.compile(rb"([0-9A-Fa-f]{1,15})(?:[ \t]*;[\t\x20-\x7e\x80-\xff]*)?\r\n")
_TRAILER_LINE: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+:[\t\x20-\x7e\x80-\xff]*\r\n")


class BadMessageError(Exception):
    """A message cannot be forwarded. `status` is the response to a client that sent it."""

    def __init__(self, reason: str, status: int = 400) -> None:
        super().__init__(reason)
        self.status = status


class Body:
    """A body that ends with its connection, as does each direction of a tunnel. Subclasses end earlier."""

    __slots__ = ("is_done",)

    def __init__(self) -> None:
        self.is_done = False

    def take(self, data: bytes) -> tuple[bytes, bytes]:
        """Return the content in `data`, and the bytes that follow the end of the body. Raises BadMessageError."""
        return data, b""


class SizedBody(Body):
    """A body with a Content-Length."""

    __slots__ = ("_left",)

    def __init__(self, size_bytes: int) -> None:
        self.is_done = not size_bytes
        self._left = size_bytes

    def take(self, data: bytes) -> tuple[bytes, bytes]:
        left = self._left
        if len(data) < left:
            self._left = left - len(data)
            return data, b""
        self.is_done = True
        return data[:left], data[left:]


class ChunkedBody(Body):
    """A chunked body. Extensions and trailers are checked and dropped, which section 7.1 allows."""

    __slots__ = ("_is_after_chunk", "_left", "_line", "_trailer_bytes_left")

    def __init__(self) -> None:
        self.is_done = False
        self._left = 0  # of the current chunk's content
        self._line = b""  # the start of a line whose end has not arrived
        self._is_after_chunk = False
        self._trailer_bytes_left: int | None = None  # None before the last chunk

    def take(self, data: bytes) -> tuple[bytes, bytes]:
        content = []
        at = 0
        while at < len(data) and not self.is_done:
            if self._left:
                piece = data[at : at + self._left]
                content.append(piece)
                self._left -= len(piece)
                at += len(piece)
                continue
            end = data.find(b"\n", at) + 1
            self._line += data[at : end or None]
            if len(self._line) > (CHUNK_LINE_BYTES_MAX if self._trailer_bytes_left is None else self._trailer_bytes_left):
                raise BadMessageError("a chunk's size line or the trailers are too long")
            if not end:
                return b"".join(content), b""
            self._end_line(self._line)
            self._line = b""
            at = end
        return b"".join(content), data[at:]

    def _end_line(self, line: bytes) -> None:
        if self._is_after_chunk:
            if line != b"\r\n":
                raise BadMessageError("a chunk is longer than its size")
            self._is_after_chunk = False
        elif self._trailer_bytes_left is not None:
            self._trailer_bytes_left -= len(line)
            self.is_done = line == b"\r\n"
            if not self.is_done and not _TRAILER_LINE.fullmatch(line):
                raise BadMessageError("a trailer field is invalid")
        elif size := _SIZE_LINE.fullmatch(line):
            self._left = int(size[1], 16)
            self._is_after_chunk = self._left > 0
            self._trailer_bytes_left = None if self._left else HEAD_BYTES_MAX
        else:
            raise BadMessageError("a chunk's size is invalid")


def as_chunks(content: bytes, is_last: bool) -> bytes:
    """Return `content` in chunked framing, followed by the end of the body if `is_last`."""
    chunk = b"%x\r\n%b\r\n" % (len(content), content) if content else b""
    return chunk + LAST_CHUNK if is_last else chunk
