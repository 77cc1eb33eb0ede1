"""Hadoop's file checksum, computed from the file's bytes.

It is the MD5 of the blocks' MD5s, each of which covers the CRC-32C of every 512 bytes. Block boundaries follow the file's block
size, regardless of how the file is stored.
"""

from __future__ import annotations

import hashlib
import struct
from typing import Final

from crc32c import crc32c

from loggos.base.interfaces import Buffer

CHUNK_BYTES: Final = 512


class FileChecksum:
    """Computes the checksum of one file incrementally."""

    def __init__(self, block_size: int) -> None:
        self._per_block = block_size // CHUNK_BYTES
        self._blocks: list[hashlib._Hash] = []
        self._chunks = 0
        self._rest = b""

    def add(self, data: Buffer) -> None:
        """Add the next bytes of the file."""
        data = b"".join((self._rest, data))
        whole = len(data) - len(data) % CHUNK_BYTES
        self._take([crc32c(data[at : at + CHUNK_BYTES]) for at in range(0, whole, CHUNK_BYTES)])
        self._rest = data[whole:]

    def _take(self, sums: list[int]) -> None:
        while sums:
            remaining = self._per_block - self._chunks % self._per_block
            if remaining == self._per_block:
                self._blocks.append(hashlib.md5(usedforsecurity=False))
            taken = sums[:remaining]
            sums = sums[remaining:]
            self._blocks[-1].update(struct.pack(f">{len(taken)}I", *taken))
            self._chunks += len(taken)

    def to_json(self) -> dict[str, object]:
        """Finish computing the file's checksum, and return it as WebHDFS's FileChecksum JSON object.

        Hadoop takes the MD5 of a whole buffer of block digests, including its unused end. That buffer starts at 32 bytes and
        doubles in size, so the digests are padded with zeros to match.
        """
        self._take([crc32c(self._rest)] if self._rest else [])
        digests = b"".join([block.digest() for block in self._blocks])
        whole = hashlib.md5(digests.ljust(max(32, 1 << (len(digests) - 1).bit_length()), b"\0"), usedforsecurity=False).digest()
        chunk = CHUNK_BYTES if digests else 0
        per_block = self._per_block if len(self._blocks) > 1 else 0
        algorithm = f"MD5-of-{per_block}MD5-of-{chunk}{'CRC32C' if digests else 'CRC32'}"
        return {"algorithm": algorithm, "bytes": struct.pack(">IQ16s4x", chunk, per_block, whole).hex(), "length": 28}


class WholeFileCrc:
    """Computes the CRC-32C of a whole file, which a client can compare with that of a file anywhere else."""

    def __init__(self) -> None:
        self._crc = 0
        self._size = 0

    def add(self, data: Buffer) -> None:
        """Add the next bytes of the file."""
        self._crc = crc32c(data, self._crc)
        self._size += len(data)

    def to_json(self) -> dict[str, object]:
        """Return the checksum as a FileChecksum JSON object, with the number of bytes that it covers."""
        return {"algorithm": "CRC32C", "bytes": f"{self._crc:08x}", "length": 4, "fileLength": self._size}
