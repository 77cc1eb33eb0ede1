"""Extents, which describe a file's content as a sequence of block ranges.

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
    """Encode one extent."""
    return _EXTENT.pack(block, offset, length)


def unpack(extents: bytes) -> Iterator[Extent]:
    """Yield the block id, offset and length of each extent."""
    return _EXTENT.iter_unpack(extents)


def count(extents: bytes) -> int:
    """Return the number of extents."""
    return len(extents) // SIZE


def length(extents: bytes) -> int:
    """Return the total length of the extents in bytes."""
    return sum([size for _, _, size in unpack(extents)])


def subrange(extents: bytes, start: int, end: int) -> bytes:
    """Return the extents that hold the bytes from `start` up to `end` of the content."""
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
