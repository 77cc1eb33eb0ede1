"""A reader for frames that carry bulk data. The frame format is described in wire.py.

Each frame gets its own buffer, which stays valid as long as it is referenced, so its bytes can be written to files without a
copy. The rest of a long frame is read from the socket directly into that buffer.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Any, Final

from crc32c import crc32c

from loggos.base.errors import PeerError
from loggos.base.limits import PEER_FRAME_BYTES_MAX
from loggos.node.wire import HEAD

REPLICA_READ_BUFFER_BYTES: Final = 64 << 10  # read buffer for another broker's frames, except for the rest of a long frame
_LENGTH_BYTES = 4
_CHECKED_AT = 8  # the checksum covers a frame from this offset on


class BulkFrameReader:
    """Splits a byte stream into frames, in the style of `asyncio.BufferedProtocol`, and calls `sink(kind, body)` for each."""

    def __init__(
        self,
        sink: Callable[[Any, memoryview], None],
        types: type[IntEnum],
        allocate: Callable[[int], bytearray | memoryview] = bytearray,
    ) -> None:
        self._sink = sink
        self._types = {kind.value: kind for kind in types}
        self._allocate = allocate
        self.size_max = PEER_FRAME_BYTES_MAX  # checked before a frame's memory is allocated
        self._read_buffer = memoryview(bytearray(REPLICA_READ_BUFFER_BYTES))
        self._partial: memoryview | None = None  # an incomplete frame, or an incomplete header
        self._end = 0  # how much of it has arrived

    def close(self) -> None:
        """Deliver no more frames. This ends the reference cycle with a connection whose method is the sink."""
        self._sink = lambda kind, body: None

    def get_buffer(self) -> memoryview:
        """Return the buffer into which the socket's next bytes must be read."""
        return self._read_buffer if self._partial is None else self._partial[self._end :]

    def buffer_updated(self, size: int) -> None:
        """Process `size` bytes that were read into the buffer. Raises PeerError if they are not valid frames."""
        if self._partial is None:
            self._split_frames(self._read_buffer[:size])
            return
        self._end += size
        if self._end < len(self._partial):
            return
        partial = self._partial
        self._partial = None
        if self._size_of(partial) > len(partial):
            self._keep_partial(partial)
        else:
            self._deliver(partial)

    def _split_frames(self, data: memoryview) -> None:
        while len(data) >= HEAD.size:
            size = self._size_of(data)
            if size > len(data):
                break
            self._deliver(memoryview(bytes(data[:size])))
            data = data[size:]
        if data:
            self._keep_partial(data)

    def _keep_partial(self, data: memoryview) -> None:
        """Save `data`, the start of an incompletely received network frame, in a buffer with space for the rest of it.

        If even the frame's header is incomplete, the buffer has space only for the header.
        """
        partial = memoryview(self._allocate(self._size_of(data) if len(data) >= HEAD.size else HEAD.size))
        partial[: len(data)] = data
        self._partial = partial
        self._end = len(data)

    def _deliver(self, data: memoryview) -> None:
        _, crc, kind = HEAD.unpack_from(data)
        if crc32c(data[_CHECKED_AT:]) != crc:
            raise PeerError(f"a data frame of {len(data)} bytes fails its checksum")
        if kind not in self._types:
            raise PeerError(f"a data frame has the unknown type {kind}: run the same Loggos version on all nodes")
        self._sink(self._types[kind], data[HEAD.size :])

    def _size_of(self, data: memoryview) -> int:
        """Return the total size in bytes of the frame whose header starts `data`. Raises PeerError if that size is invalid."""
        size: int = HEAD.unpack_from(data)[0]
        if not HEAD.size - _LENGTH_BYTES <= size <= self.size_max:
            raise PeerError(f"a data frame has the invalid size of {size} bytes; the limit is {self.size_max}")
        return size + _LENGTH_BYTES
