"""Memory for bulk data, which a socket fills and a disk takes as it is, or the other way round.

Memory from the allocator has to be cleared, and copied to a page's beginning before it can go past the page cache. This is
neither, and where the system gives huge pages a megabyte is one piece for the device. A place comes back when the last view of it
is gone, so nobody has to know when a transport has sent it. The lowest is taken first: what is never needed is never resident.
"""

from __future__ import annotations

import ctypes
import mmap
import weakref
from contextlib import suppress
from typing import Final

from loggos.base.interfaces import Buffer

_UNIT_BYTES: Final = 64 << 10  # whole pages on every system
_FREE, _TAKEN = b"\0", b"\1"


class BufferPool:
    """Places are taken in one thread, and may be let go of in any."""

    def __init__(self, size_bytes: int) -> None:
        self._memory = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE)
        self._units = bytearray(size_bytes // _UNIT_BYTES)
        with suppress(AttributeError, OSError):  # it is advice, and Linux's
            self._memory.madvise(mmap.MADV_HUGEPAGE)

    def allocate(self, size_bytes: int) -> memoryview:
        """It ends where a page does, so whole pages behind a head begin on one. From the allocator, if it is small or all are
        taken."""
        count = -(-size_bytes // _UNIT_BYTES)
        if count < 2 or (first := self._units.find(_FREE * count)) < 0:
            return memoryview(bytearray(size_bytes))
        self._mark(first, count, _TAKEN)
        owner = (ctypes.c_char * (count * _UNIT_BYTES)).from_buffer(self._memory, first * _UNIT_BYTES)
        weakref.finalize(owner, self._mark, first, count, _FREE).atexit = False
        return memoryview(owner).cast("B")[-size_bytes:]

    def _mark(self, first: int, count: int, mark: bytes) -> None:
        self._units[first : first + count] = mark * count


def is_page_aligned(chunk: Buffer) -> bool:
    if not isinstance(chunk, memoryview) or chunk.readonly or not chunk:
        return False
    return not ctypes.addressof(ctypes.c_char.from_buffer(chunk)) % mmap.PAGESIZE
