"""Reads a running Redis's append-only file (AOF) as one stream of bytes, which Redis can load as a single file.

From Redis 7 on, a manifest lists a base file and the *increments* that follow it. A rewrite begins the next increment, and later
deletes the earlier files. The reader keeps those open, so its stream continues through a rewrite. Redis 6.2 replaces its single
file instead, which ends the stream.
"""

from __future__ import annotations

import os
from collections import deque
from pathlib import Path
from typing import BinaryIO

from loggos.databases.redis.volume import AOF, AOF_FOLDER


class StreamEndedError(Exception):
    """Redis has replaced a file that the reader has not seen, so only a fresh reader can continue."""


class AofReader:
    """The stream of the AOF in a volume, from its start. The methods raise OSError, and block only for the local disk."""

    def __init__(self, volume: Path) -> None:
        self._single = volume / AOF
        self._manifest = volume / AOF_FOLDER / f"{AOF}.manifest"
        self._files: deque[BinaryIO] = deque()
        self._offset = 0  # in the first file
        self._last_increment = 0  # its number, or 0 for a single file
        try:
            if self._manifest.exists():
                bases, increments = self._listed()
                for path in (*bases, *increments.values()):
                    self._open(path)
                self._last_increment = max(increments)
            else:
                self._open(self._single)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the files, which frees the disk space of those that Redis has deleted."""
        while self._files:
            self._files.pop().close()

    def follow(self) -> int:
        """Open the files that Redis has begun meanwhile, and return the number of unread bytes. Raises StreamEndedError."""
        if not self._last_increment:
            if not os.path.samestat(self._single.stat(), os.fstat(self._files[0].fileno())):
                raise StreamEndedError
        else:
            _, increments = self._listed()
            for number in range(self._last_increment + 1, max(increments) + 1):
                if number not in increments:
                    raise StreamEndedError
                self._open(increments[number])
                self._last_increment = number
        self.advance(0)
        return max(sum(map(_size, self._files)) - self._offset, 0)

    def peek(self, length: int) -> bytes:
        """Return the next `length` bytes, which `follow` has counted, without consuming them."""
        data = b""
        offset = self._offset
        for file in self._files:
            data += os.pread(file.fileno(), length - len(data), offset)
            offset = 0
        if len(data) < length:  # Redis takes back a partial write to a full disk, and repeats it later.
            raise OSError("the append-only file has become shorter")
        return data

    def advance(self, length: int) -> None:
        """Consume `length` bytes. Redis finishes a file before it lists the next, so only the last one can grow."""
        self._offset += length
        while len(self._files) > 1 and self._offset >= _size(self._files[0]):
            with self._files.popleft() as finished:
                self._offset -= _size(finished)

    def _open(self, path: Path) -> None:
        self._files.append(path.open("rb", buffering=0))

    def _listed(self) -> tuple[list[Path], dict[int, Path]]:
        """Return the base file, if there is one, and the increments by number. A line is like "file NAME seq 3 type i"."""
        bases = []
        increments = {}
        for line in self._manifest.read_text().splitlines():
            words = line.split()
            fields = dict(zip(words[::2], words[1::2], strict=False))
            if fields.get("type") == "b":
                bases.append(self._manifest.with_name(fields["file"]))
            elif fields.get("type") == "i":
                increments[int(fields["seq"])] = self._manifest.with_name(fields["file"])
        if not increments:
            raise OSError(f"{self._manifest} lists no file for new writes")
        return bases, increments


def _size(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_size
