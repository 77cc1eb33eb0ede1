"""A block on disk and on the wire: pieces of one size, each its payload and then a CRC-32C (u32, big-endian).

The sum begins from the block's id and the piece's number, so a piece in the wrong place fails it. The writer makes it once, and
whoever reads checks it. Each write is filled up with zeros to whole pieces, which are whole pages: no later write touches a page
that is committed.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from crc32c import crc32c

from loggos.base.interfaces import Buffer

_SUM: Final = struct.Struct(">I")
SUM_BYTES: Final = _SUM.size
_SPREAD: Final = 0x9E3779B1  # odd, so that no two of four billion blocks begin alike
_U32: Final = 0xFFFFFFFF


class IoSizes(NamedTuple):
    """Bytes on disk. Blocks record their piece, so other sizes read what these wrote; the simulator's are small."""

    piece: int = 64 << 10  # of a block of one file: sums of this size cost next to nothing
    pack_piece: int = 4 << 10  # of a pack: what a small file that comes alone takes
    packet: int = 1 << 20  # written, sent, acknowledged or read at once; an upload that is shorter goes into a pack
    stride: int = 4 << 20  # read at once, of a long range
    streaming_threshold: int = 16 << 20  # what an upload has beyond this, and a range that is longer, go past the page cache
    pack: int = 64 << 20
    waste: int = 256 << 10  # less than this, unused in a block, is not worth moving files for

    @property
    def packet_payload(self) -> int:
        return self.packet // self.piece * (self.piece - SUM_BYTES)


def count(length: int, piece: int) -> int:
    """How many hold so many bytes."""
    return -(-length // (piece - SUM_BYTES))


def encode(block: int, piece: int, first: int, chunks: Sequence[Buffer], allocate: Callable[[int], memoryview]) -> memoryview:
    """These bytes as pieces from number `first` on: their one copy, which sockets and disk share."""
    payload = piece - SUM_BYTES
    out = allocate(count(sum(map(len, chunks)), piece) * piece)
    at, remaining = 0, payload
    for chunk in chunks:
        view = memoryview(chunk)
        while len(view) >= remaining:
            out[at : at + remaining], view = view[:remaining], view[remaining:]
            at, remaining = at + remaining + SUM_BYTES, payload
        out[at : at + len(view)] = view
        at, remaining = at + len(view), remaining - len(view)
    out[at:] = bytes(len(out) - at)
    for seed, end in enumerate(range(payload, len(out), piece), block * _SPREAD + first):
        _SUM.pack_into(out, end, crc32c(out[end - payload : end], seed & _U32))
    return out


def verify(block: int, piece: int, first: int, wanted: int, stored: Buffer) -> list[memoryview | None]:
    """The payloads of so many pieces; None for each that is damaged or not there."""
    view, size = memoryview(stored), piece - SUM_BYTES
    found = [
        payload if crc32c(payload := view[end - size : end], seed & _U32) == _SUM.unpack_from(view, end)[0] else None
        for seed, end in enumerate(range(size, min(wanted, len(view) // piece) * piece, piece), block * _SPREAD + first)
    ]
    return found + [None] * (wanted - len(found))
