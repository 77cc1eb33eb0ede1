"""Makes a folder like another, on any two file systems of fsspec's.

Nothing is remembered, so it goes on wherever it was stopped: a file whose size and CRC-32C are equal is left alone, and a copy
takes its name only when it has been read back.
"""

from __future__ import annotations

import errno
import os
import posixpath
from collections.abc import Callable, Iterator
from hashlib import blake2s
from operator import itemgetter
from typing import Any

import fsspec
from crc32c import crc32c

from loggos.base.errors import ClientError
from loggos.base.listings import ANY_DEPTH, matching
from loggos.client.files.draft import is_draft
from loggos.client.files.limits import PIECE_BYTES
from loggos.client.files.refusals import failure

_DRAFT = "._MIRRORING_"


class _Side:
    def __init__(self, url: str) -> None:
        try:
            self.fs, path = fsspec.core.url_to_fs(url)
        except (ImportError, ValueError) as error:
            raise ClientError(f"{url} cannot be reached: {error}; install what its scheme needs, or correct it") from None
        self.top = f"{path.rstrip('/')}/"

    def entries(self, follows: bool) -> dict[str, Any]:
        """By their paths below the top. `follows`: links to folders."""
        top = {"name": self.top, "type": "directory"}
        found = matching(self.fs, top, [ANY_DEPTH], lambda name: not is_draft(name), follows)
        return dict(sorted([(posixpath.relpath(f"/{info['name']}", f"/{self.top}"), info) for info in found], key=itemgetter(0)))

    def pieces(self, name: str) -> Iterator[bytes]:
        with self.fs.open(self.top + name, "rb") as file:
            while piece := file.read(PIECE_BYTES):
                yield piece

    def checksum(self, name: str) -> tuple[int, int]:
        size = crc = 0
        for piece in self.pieces(name):
            size, crc = size + len(piece), crc32c(piece, crc)
        return size, crc


class Mirror:
    """`sizes`: of the source's files. `surplus`: the target's other files."""

    def __init__(self, source: str, target: str) -> None:
        self._source, self._target = one, other = _Side(source), _Side(target)
        if one.fs == other.fs and (one.top.startswith(other.top) or other.top.startswith(one.top)):
            raise ClientError(f"one of {source} and {target} lies in the other: name folders that are apart")
        for url, side in ((source, one), (target, other)):
            if (side is one or side.fs.exists(side.top)) and side.fs.info(side.top)["type"] != "directory":
                raise failure(errno.ENOTDIR, url, "mirror takes folders")
        self._entries = one.entries(follows=True)
        self._there = other.entries(follows=False) if other.fs.exists(other.top) else {}
        self.sizes = {name: info["size"] for name, info in self._entries.items() if info["type"] == "file"}
        self.surplus = [name for name, info in self._there.items() if info["type"] == "file" and name not in self._entries]

    def is_same(self, name: str) -> bool:
        there = self._there.get(name, {})
        if there.get("type") == "directory":
            raise failure(errno.EISDIR, self._target.top + name, "the source has a file of this name: remove the folder")
        return there.get("size") == self.sizes[name] and self._source.checksum(name) == self._target.checksum(name)

    def copy(self, name: str, advanced: Callable[[int], object]) -> None:
        fs, top, crc = self._target.fs, self._target.top, 0
        draft = posixpath.join(posixpath.dirname(name), f".{blake2s(os.fsencode(name), digest_size=12).hexdigest()}{_DRAFT}")
        fs.makedirs(posixpath.dirname(top + name), exist_ok=True)
        with fs.open(top + draft, "wb") as file:
            for piece in self._source.pieces(name):
                file.write(piece)
                crc = crc32c(piece, crc)
                advanced(len(piece))
        if self._target.checksum(draft) != (self.sizes[name], crc):
            fs.rm_file(top + draft)
            raise failure(errno.EIO, top + name, "its copy differs, and is not kept: was it changed meanwhile? Mirror again")
        fs.mv(top + draft, top + name)
        if name in self._there and fs.exists(top + draft):  # HDFS does not rename onto a file, and says nothing
            fs.rm_file(top + name)
            fs.mv(top + draft, top + name)

    def finish(self, deletes: bool) -> None:
        fs, top = self._target.fs, self._target.top
        for name in self.surplus:
            if (deletes or name.endswith(_DRAFT)) and fs.exists(top + name):
                fs.rm_file(top + name)
        for name, info in self._entries.items():
            if info["type"] == "directory" and name not in self._there:
                fs.makedirs(top if name == "." else top + name, exist_ok=True)
