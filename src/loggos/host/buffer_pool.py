"""A pool of buffers for bulk data that moves between sockets and disks without being copied.

Memory from the allocator must be cleared, and copied to a page boundary before direct I/O. These buffers need neither, and with
huge pages a megabyte is contiguous for the device. A buffer returns to the pool when its last view is released, so no code has to
track when a transport has sent it. The lowest free buffer is used first, so memory that is never needed is never resident.
"""

from __future__ import annotations

import ctypes
import mmap
import re
import weakref
from contextlib import suppress
from functools import cache
from typing import Final

from loggos.base.interfaces import Buffer

_UNIT_BYTES: Final = 64 << 10  # a multiple of the page size on every platform
_FREE = b"\0"
_TAKEN = b"\1"


class BufferPool:
    """A pool of `size_bytes` of memory for I/O buffers. They must be allocated on one thread, but may be released on any."""

    def __init__(self, size_bytes: int) -> None:
        self._memory = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE)
        self._units = bytearray(size_bytes // _UNIT_BYTES)
        self._was_used = False  # since the last call of `release_if_idle`
        self._is_resident = False
        with suppress(AttributeError, OSError):  # it is only advice, and specific to Linux
            self._memory.madvise(mmap.MADV_HUGEPAGE)

    def allocate(self, size_bytes: int) -> memoryview:
        """Return a buffer that ends on a page boundary, so that whole pages after a header are aligned.

        A small buffer, or any buffer while the pool is exhausted, comes from the normal allocator.
        """
        count = -(-size_bytes // _UNIT_BYTES)
        first = self._units.find(_FREE * count) if count >= 2 else -1
        if first < 0:
            return memoryview(bytearray(size_bytes))
        self._was_used = self._is_resident = True
        self._mark(first, count, _TAKEN)
        owner = _array_type(count).from_buffer(self._memory, first * _UNIT_BYTES)
        weakref.finalize(owner, self._mark, first, count, _FREE).atexit = False
        return memoryview(owner).cast("B")[-size_bytes:]

    def release_if_idle(self) -> None:
        """Return the free buffers to the system, unless one was allocated since the last call. Call it on their thread."""
        if self._is_resident and not self._was_used:
            units = bytes(self._units)  # other threads may free more meanwhile
            for free in re.finditer(re.escape(_FREE) + b"+", units):
                self._memory.madvise(mmap.MADV_DONTNEED, free.start() * _UNIT_BYTES, len(free[0]) * _UNIT_BYTES)
            self._is_resident = _TAKEN in units
        self._was_used = False

    def _mark(self, first: int, count: int, mark: bytes) -> None:
        self._units[first : first + count] = mark * count


@cache  # ctypes keeps an array type only until the next garbage collection
def _array_type(units: int) -> type[ctypes.Array[ctypes.c_char]]:
    return ctypes.c_char * (units * _UNIT_BYTES)


def is_page_aligned(chunk: Buffer) -> bool:
    """Return whether `chunk` is a non-empty, writable view that starts on a page boundary."""
    if not isinstance(chunk, memoryview) or chunk.readonly or not chunk:
        return False
    return not ctypes.addressof(ctypes.c_char.from_buffer(chunk)) % mmap.PAGESIZE
