"""The format of a block on disk and on the wire: pieces of equal size, each a payload followed by its CRC-32C (big-endian).

A piece is what HDFS calls a checksum chunk. The checksum is seeded with the block id and the piece's index, so a misplaced piece
fails it. The writer computes it once, and every reader verifies it. Each write is padded with zeros to whole pieces, which are
whole pages, so a later write never modifies a committed page.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from crc32c import crc32c

from loggos.base.interfaces import Buffer

_SUM: Final = struct.Struct(">I")
SUM_BYTES: Final = _SUM.size
_SPREAD: Final = 0x9E3779B1  # odd, so that 2**32 consecutive blocks all get different seeds
_U32: Final = 0xFFFFFFFF


class IoSizes(NamedTuple):
    """The sizes, in bytes, of checksum chunks, packets and other units of block I/O.

    Each block records its checksum chunk size, so changing these keeps old blocks readable. The simulator uses small values.
    """

    piece: int = 64 << 10  # for a block of a single file; at this size checksums cost almost nothing
    pack_piece: int = 4 << 10  # for a pack (a block of small files); also the least space that one batch of them takes
    packet: int = 1 << 20  # the unit of writing, sending, acknowledging and reading; shorter uploads go into a pack
    stride: int = 4 << 20  # the unit of reading for a long range
    streaming_threshold: int = 16 << 20  # Upload data beyond this, and longer reads, bypass the page cache.
    pack: int = 64 << 20  # A pack is closed at this size.
    waste: int = 256 << 10  # A block with fewer unused bytes than this is not worth repacking.

    @property
    def packet_payload(self) -> int:
        """The bytes of file data, without checksums, that fit into one packet, which is the unit of block transfers."""
        return self.packet // self.piece * (self.piece - SUM_BYTES)


def count(length: int, piece: int) -> int:
    """Return how many checksum chunks hold `length` bytes of data, if each takes `piece` bytes including its checksum."""
    return -(-length // (piece - SUM_BYTES))


def encode(block: int, piece: int, first: int, chunks: Sequence[Buffer], allocate: Callable[[int], memoryview]) -> memoryview:
    """Encode the buffers `chunks` in the on-disk block format: checksum chunks of `piece` bytes each, numbered from `first`.

    The result is in a buffer from `allocate`. It is the only copy of the data that is made, and sockets and disk share it.
    """
    payload = piece - SUM_BYTES
    out = allocate(count(sum(map(len, chunks)), piece) * piece)
    at = 0
    remaining = payload
    for chunk in chunks:
        view = memoryview(chunk)
        while len(view) >= remaining:
            out[at : at + remaining] = view[:remaining]
            view = view[remaining:]
            at = at + remaining + SUM_BYTES
            remaining = payload
        out[at : at + len(view)] = view
        at += len(view)
        remaining -= len(view)
    out[at:] = bytes(len(out) - at)
    for seed, end in enumerate(range(payload, len(out), piece), block * _SPREAD + first):
        _SUM.pack_into(out, end, crc32c(out[end - payload : end], seed & _U32))
    return out


def verify(block: int, piece: int, first: int, wanted: int, stored: Buffer) -> list[memoryview | None]:
    """Verify `wanted` checksum chunks of a block, numbered from `first`, in the bytes `stored`. Each takes `piece` bytes.

    Returns the data of each chunk, or None for one that is corrupt or missing.
    """
    view = memoryview(stored)
    size = piece - SUM_BYTES
    found: list[memoryview | None] = []
    for seed, end in enumerate(range(size, min(wanted, len(view) // piece) * piece, piece), block * _SPREAD + first):
        payload = view[end - size : end]
        found.append(payload if crc32c(payload, seed & _U32) == _SUM.unpack_from(view, end)[0] else None)
    return found + [None] * (wanted - len(found))
