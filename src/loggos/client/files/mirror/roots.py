"""The source or target of a mirror: a directory of any fsspec file system, read as a tree of files or as objects."""

from __future__ import annotations

import errno
import os
import posixpath
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cached_property, partial
from typing import Any, Final, NamedTuple

from crc32c import crc32c
from fsspec.implementations.local import LocalFileSystem

from loggos.base.fs_glob import ANY_DEPTH, glob_entries
from loggos.client.files.atomic_write import is_temporary
from loggos.client.files.errors import os_error
from loggos.client.files.limits import PIECE_BYTES
from loggos.client.files.mirror.headers import Headers
from loggos.client.files.mirror.listings import Listed, Tree, as_keys

TEMPORARY_SUFFIX: Final = "._MIRRORING_"
TEMPORARY_NAME: Final = re.compile(rf"\.[0-9a-f]{{24}}{re.escape(TEMPORARY_SUFFIX)}")
BROKEN_LINK: Final = "the symbolic link is broken: repair or remove it"
Pieces = Callable[[], Iterable[bytes]]  # Each call starts from the first byte.


class Content(NamedTuple):
    """An opened object. `headers` is None if its file system has no headers."""

    size: int
    headers: Headers | None
    pieces: Pieces


class LocalFiles(LocalFileSystem):  # type: ignore[misc]
    """The local file system, except that a broken symbolic link is listed as a file instead of failing the whole listing."""

    def info(self, path: Any, **options: Any) -> Any:
        """Return fsspec's info dict of a path, with `is_broken` for a link that leads nowhere."""
        try:
            return super().info(path, **options)
        except OSError:
            if not os.path.islink(path):
                raise
            return {"name": os.fspath(path), "type": "file", "size": 0, "islink": True, "is_broken": True}


def checksum(pieces: Iterable[bytes]) -> tuple[int, int]:
    """Return the size and the CRC-32C of some content."""
    size = crc = 0
    for piece in pieces:
        size += len(piece)
        crc = crc32c(piece, crc)
    return size, crc


class Root:
    """The directory `path` of the file system `fs`, which the user has named as `url`. Names and keys are relative to it."""

    def __init__(self, url: str, fs: Any, path: str) -> None:
        self.url = url
        self.fs = fs
        self.top = f"{path.rstrip('/')}/"
        self.is_local = isinstance(fs, LocalFiles)
        self.listing_caveat = ""  # what the store is known to leave out of listings. It is set by a listing.

    def exists(self) -> bool:
        """Return whether the directory exists. Raises OSError if it is a file, or if the file system cannot answer."""
        try:
            info = self.fs.info(self.top)
        except FileNotFoundError:
            return False
        if info["type"] != "directory":
            raise os_error(errno.ENOTDIR, self.url, "mirror needs directories")
        return True

    def list_tree(self, follow_links: bool) -> Tree:
        """List every file and directory. With `follow_links`, symbolic links to directories are followed."""
        top = {"name": self.top, "type": "directory"}
        found = glob_entries(self.fs, top, [ANY_DEPTH], lambda name: not is_temporary(name), follow_links, matches_keys=False)
        entries = {}
        refused = {}
        for info in found:
            name = posixpath.relpath(f"/{info['name']}", f"/{self.top}")
            entries[name] = info
            if info["type"] not in ("file", "directory"):
                refused[name] = "a pipe, socket or device cannot be copied: move it out of the source"
        return Tree(dict(sorted(entries.items())), refused)

    @cached_property
    def tree(self) -> Tree:
        """The listing of a source, as paths."""
        return self.list_tree(follow_links=True)

    @cached_property
    def keys(self) -> dict[str, Listed]:
        """The listing of a source, as keys."""
        return as_keys(self.tree.entries)

    @property
    def refused_keys(self) -> dict[str, str]:
        """The reason for each name of a source that is not among its `keys`."""
        return self.tree.refused

    @property
    def has_objects(self) -> bool:
        """Whether anything in a source has the headers of an object."""
        return any(info.get("s3_object") for info in self.tree.entries.values())

    def pieces(self, name: str) -> Iterator[bytes]:
        """Yield the content of a file."""
        with self.fs.open(self.top + name, "rb") as file:
            while piece := file.read(PIECE_BYTES):
                yield piece

    def open(self, key: str, listed: Listed) -> Content:
        """Open a listed key."""
        if self.tree.entries[listed.path].get("is_broken"):
            raise os_error(errno.ENOENT, self.top + listed.path, BROKEN_LINK)
        return Content(listed.size, None, partial(self.pieces, listed.path))

    def has(self, key: str) -> bool:
        """Return whether a source has a file that its listing left out. Raises OSError if it will not say."""
        return False  # Only the stores that filter their listings need to be asked.

    def check_absent(self, key: str) -> None:
        """Raise OSError unless a source confirms that it lacks a key that it has not listed."""
        try:
            is_present = self.has(key)
        except PermissionError as error:
            reason = f"the source may hide it from its listing ({error.strerror or error}): mirror a directory that you can read"
            raise os_error(errno.EACCES, key, reason) from None
        if is_present:
            raise os_error(errno.ESTALE, key, "the source has it, but has not listed it: mirror again, or copy it by its name")


class ObjectRoot(Root, ABC):
    """A root that can also be the target of objects."""

    @property
    def is_bucket(self) -> bool:
        """Whether the root is a whole bucket, in which no object can have the empty key."""
        return "/" not in self.top.strip("/")

    def locate(self, key: str) -> tuple[str, str]:
        """Return the bucket and the full key of a relative key."""
        bucket, _, full_key = (self.top.lstrip("/") + key).partition("/")
        return bucket, full_key

    @abstractmethod
    def list_keys(self) -> dict[str, Listed]:
        """List the keys again. A root that does not exist has none."""

    @abstractmethod
    def make_buckets(self, keys: Collection[str]) -> None:
        """Create the missing buckets of these keys."""

    @abstractmethod
    def make_directory(self, key: str) -> None:
        """Create an empty directory."""

    @abstractmethod
    def put(self, key: str, size: int, headers: Headers, pieces: Pieces) -> Content:
        """Store an object, which appears whole or not at all, and open it."""

    @abstractmethod
    def delete(self, key: str) -> None:
        """Delete an object."""

    def remove_directories(self, kept: Collection[str]) -> None:
        """Remove the empty directories that are not objects, except those whose keys are `kept`. S3 has none."""
