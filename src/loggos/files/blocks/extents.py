"""The content of a file: ranges of blocks, one after another, 16 bytes each (block u64, offset u32, length u32)."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

_EXTENT: Final = struct.Struct(">QII")
SIZE: Final = _EXTENT.size
Extent = tuple[int, int, int]


def pack(block: int, offset: int, length: int) -> bytes:
    return _EXTENT.pack(block, offset, length)


def unpack(extents: bytes) -> Iterator[Extent]:
    return _EXTENT.iter_unpack(extents)


def count(extents: bytes) -> int:
    return len(extents) // SIZE


def length(extents: bytes) -> int:
    return sum([size for _, _, size in unpack(extents)])


def subrange(extents: bytes, start: int, end: int) -> bytes:
    """What holds this range of the content."""
    found, at = [], 0
    for block, offset, size in unpack(extents):
        if at >= end:
            break
        first, last = max(start, at), min(end, at + size)
        if first < last:
            found.append(pack(block, offset + first - at, last - first))
        at += size
    return b"".join(found)
