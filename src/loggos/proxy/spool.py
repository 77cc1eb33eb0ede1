"""Disk space: one temporary file of equal blocks. All uploads share one, and the copies of assets another.

So uploads need no descriptors of their own, and the file's size is the bound. The file has no name, and is closed whenever it is
empty. It is read and written in the event loop, and never synced, so that this usually touches only the page cache.
"""

from __future__ import annotations

import errno
import os
import tempfile
from typing import IO, Final

BLOCK_BYTES: Final = 16 << 10  # an upload keeps less than this in memory


class Spool:
    """Stores blocks in at most `bytes_max` of a directory, which is $TMPDIR if it is None."""

    def __init__(self, bytes_max: int, directory: str | None = None, purpose: str = "uploads") -> None:
        self.blocks_max = bytes_max // BLOCK_BYTES
        self._directory = directory
        self._purpose = purpose
        self._file: IO[bytes] | None = None
        self._blocks = 0  # in the file
        self._free: list[int] = []

    @property
    def used_bytes(self) -> int:
        """The size of the blocks in use."""
        return (self._blocks - len(self._free)) * BLOCK_BYTES

    def put(self, block: bytes) -> int:
        """Store a whole block, and return its number. Raises OSError, also at the bound."""
        if not self._free and self._blocks >= self.blocks_max:
            raise OSError(errno.EDQUOT, f"all {self.blocks_max * BLOCK_BYTES >> 20} MiB for {self._purpose} are in use")
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, prefix=f"loggos-{self._purpose}-", dir=self._directory)  # noqa: SIM115
        number = self._free.pop() if self._free else self._blocks
        self._blocks = max(self._blocks, number + 1)
        try:
            if os.pwrite(self._file.fileno(), block, number * BLOCK_BYTES) < BLOCK_BYTES:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        except OSError:
            self.free(number)
            raise
        return number

    def take(self, number: int) -> bytes:
        """Return a block, and free it. Raises OSError."""
        try:
            return self.read(number)
        finally:
            self.free(number)

    def read(self, number: int) -> bytes:
        """Return a block. Raises OSError."""
        assert self._file is not None
        block = os.pread(self._file.fileno(), BLOCK_BYTES, number * BLOCK_BYTES)
        if len(block) < BLOCK_BYTES:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return block

    def free(self, number: int) -> None:
        """Give up a block."""
        self._free.append(number)
        if len(self._free) == self._blocks and self._file is not None:
            self._file.close()
            self._file = None
            self._blocks = 0
            self._free = []
