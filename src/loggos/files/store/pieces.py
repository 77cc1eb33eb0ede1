"""A block on disk and on the wire: pieces of one size, each its payload and then a CRC-32C (u32, big-endian).

The sum begins from the block's id and the piece's number, so a piece in the wrong place fails it. The writer makes it once, and
whoever reads checks it. Each write is filled up with zeros to whole pieces, which are whole pages: no later write touches a page
that is committed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from crc32c import crc32c

from loggos.base.ports import Buffer

SUM_BYTES: Final = 4
_SPREAD: Final = 0x9E3779B1  # odd, so that no two of four billion blocks begin alike
_U32: Final = 0xFFFFFFFF


class Sizes(NamedTuple):
    """Bytes on disk. Blocks record their piece, so other sizes read what these wrote; the simulator's are small."""

    piece: int = 64 << 10  # of a block of one file: sums of this size cost next to nothing
    pack_piece: int = 4 << 10  # of a pack: what a small file that comes alone takes
    packet: int = 1 << 20  # written, sent, acknowledged or read at once; an upload that is shorter goes into a pack
    pack: int = 64 << 20
    waste: int = 256 << 10  # less than this, unused in a block, is not worth moving files for

    @property
    def packet_payload(self) -> int:
        return self.packet // self.piece * (self.piece - SUM_BYTES)


def count(length: int, piece: int) -> int:
    """How many hold so many bytes."""
    return -(-length // (piece - SUM_BYTES))


def framed(block: int, piece: int, first: int, chunks: Iterable[Buffer]) -> list[Buffer]:
    """These bytes as pieces from number `first` on, without copying them."""
    out: list[Buffer] = []
    seed, payload = block * _SPREAD + first, piece - SUM_BYTES
    total, room = seed & _U32, payload
    for chunk in chunks:
        view = memoryview(chunk)
        while len(view) >= room:
            head, view = view[:room], view[room:]
            out += head, crc32c(head, total).to_bytes(SUM_BYTES)
            seed += 1
            total, room = seed & _U32, payload
        if view:
            out.append(view)
            total, room = crc32c(view, total), room - len(view)
    if room < payload:
        out += bytes(room), crc32c(bytes(room), total).to_bytes(SUM_BYTES)
    return out


def verified(block: int, piece: int, first: int, wanted: int, stored: Buffer) -> list[memoryview | None]:
    """The payloads of so many pieces; None for each that is damaged or not there."""
    view, found = memoryview(stored), list[memoryview | None]()
    for seed, end in enumerate(range(piece, (wanted + 1) * piece, piece), block * _SPREAD + first):
        payload = view[end - piece : end - SUM_BYTES]
        is_whole = end <= len(view) and crc32c(payload, seed & _U32) == int.from_bytes(view[end - SUM_BYTES : end])
        found.append(payload if is_whole else None)
    return found
