"""Extents: the ranges of blocks that make up a file's content, in order. Several small files may share one block.

Each extent takes 16 bytes: block id (u64), offset (u32) and length (u32).
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

_EXTENT: Final = struct.Struct(">QII")
SIZE: Final = _EXTENT.size
Extent = tuple[int, int, int]


def pack(block: int, offset: int, length: int) -> bytes:
    """Encode one extent: a range of `length` bytes at `offset` in a block, which holds a part of a file's content."""
    return _EXTENT.pack(block, offset, length)


def unpack(extents: bytes) -> Iterator[Extent]:
    """Yield the block id, offset and length of each extent (range of a block) in a file's encoded list of extents."""
    return _EXTENT.iter_unpack(extents)


def count(extents: bytes) -> int:
    """Return the number of extents (ranges of blocks) in a file's encoded list of extents."""
    return len(extents) // SIZE


def length(extents: bytes) -> int:
    """Return the number of bytes of file content that an encoded list of extents (ranges of blocks) covers."""
    total = 0
    for _, _, size in unpack(extents):  # Most files have one extent, for which this is faster than `sum`.
        total += size
    return total


def coalesce(extents: bytes) -> bytes:
    """Join the consecutive extents that are adjacent in one block."""
    found: list[bytes] = []
    previous_end = None
    start = 0
    for block, offset, size in unpack(extents):
        if (block, offset) == previous_end:
            del found[-1]
        else:
            start = offset
        found.append(pack(block, start, offset + size - start))
        previous_end = block, offset + size
    return b"".join(found)


def subrange(extents: bytes, start: int, end: int) -> bytes:
    """Cut a file's encoded list of extents (ranges of blocks) down to the file's bytes from `start` up to `end`."""
    found = []
    at = 0
    for block, offset, size in unpack(extents):
        if at >= end:
            break
        first = max(start, at)
        last = min(end, at + size)
        if first < last:
            found.append(pack(block, offset + first - at, last - first))
        at += size
    return b"".join(found)
