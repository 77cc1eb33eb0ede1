"""The source or target of a mirror: a directory of any fsspec file system, read as a tree of files or as objects.

A *mirror* copies a source directory to a target directory, and each of the two is a *root*. A root can be listed in two ways: as
a *tree* of files and directories by path, or as flat *keys* like those of S3. An *object* is the content of a key together with
its HTTP headers. `Root` serves any file system, and the subclasses of `ObjectRoot` serve S3 and Loggos's own file system.
"""

from __future__ import annotations

import errno
import os
import posixpath
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Final, NamedTuple

from crc32c import crc32c
from fsspec.implementations.local import LocalFileSystem

from loggos.base.file_modes import ALL_BITS, Permissions, allowed_bits, bits_below
from loggos.base.fs_glob import ANY_DEPTH, FileInfo, glob_entries
from loggos.client.files.atomic_write import create_local_draft, is_temporary
from loggos.client.files.copy_modes import local_permissions, permissions_of
from loggos.client.files.errors import os_error
from loggos.client.files.limits import PIECE_BYTES, SMALL_BYTES
from loggos.client.files.mirror.headers import Headers
from loggos.client.files.mirror.listings import TOP, Listed, Tree, as_keys

# A mirror's temporary files are named by a dot, 24 random hexadecimal digits, and this suffix.
TEMPORARY_SUFFIX: Final = "._MIRRORING_"
TEMPORARY_NAME: Final = re.compile(rf"\.[0-9a-f]{{24}}{re.escape(TEMPORARY_SUFFIX)}")
BROKEN_LINK: Final = "the symbolic link is broken: repair or remove it"
Pieces = Callable[[], Iterable[bytes]]  # A function that returns content in chunks. Each call starts again from the first byte.


class Content(NamedTuple):
    """An opened object. `headers` is None if its file system has no headers."""

    size: int
    headers: Headers | None
    pieces: Pieces
    mode: int = 0  # its permission bits, if it is an object of Loggos
    quick_checksum: Callable[[], tuple[int, int]] | None = None  # has the store compute `checksum`

    def checksum(self) -> tuple[int, int]:
        """Return the size and the CRC-32C of the content."""
        return self.quick_checksum() if self.quick_checksum else checksum(self.pieces())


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


def _small_local_content(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            content = file.read(SMALL_BYTES + 1)
    except OSError:
        return None
    return content if len(content) <= SMALL_BYTES else None


class Root:
    """The directory `path` of the file system `fs`, which the user has named as `url`. Names and keys are relative to it."""

    def __init__(self, url: str, fs: Any, path: str) -> None:
        self.url = url
        self.fs = fs
        self.top = f"{path.rstrip('/')}/"
        self.is_local = isinstance(fs, LocalFiles)
        # A listing sets this to a warning for the user if the store is known to leave some keys out of its listings.
        self.listing_caveat = ""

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
            name = self._relative(info["name"])
            entries[name] = info
            if info["type"] not in ("file", "directory"):
                refused[name] = "a pipe, socket or device cannot be copied: move it out of the source"
        return Tree(dict(sorted(entries.items())), refused)

    def _relative(self, path: str) -> str:
        if path.startswith(self.top):  # `relpath` would take as long as the rest of the listing.
            return posixpath.normpath(path.removeprefix(self.top).lstrip("/"))
        return posixpath.relpath(f"/{path}", f"/{self.top}")

    @cached_property
    def tree(self) -> Tree:
        """The root's files and directories, listed once. This is for a source, which the mirror does not change."""
        return self.list_tree(follow_links=True)

    @cached_property
    def keys(self) -> dict[str, Listed]:
        """The entries of `tree` as keys, each with its size and path."""
        return as_keys(self.tree.entries)

    @property
    def refused_keys(self) -> dict[str, str]:
        """The names that cannot be copied, and so are missing from `keys`, each with the reason."""
        return self.tree.refused

    @property
    def has_objects(self) -> bool:
        """Whether any file in the root was stored as an S3 object, and so has headers."""
        return any(info.get("s3_object") for info in self.tree.entries.values())

    def permissions(self, name: str, entries: Mapping[str, FileInfo]) -> Permissions:
        """Return the permissions of a file or directory among `entries`, which are a listing of this root."""
        return local_permissions(self.top + name) if self.is_local else permissions_of(entries[name])

    @property
    def has_modes(self) -> bool:
        """Whether a mirror can set the permissions of its copies here."""
        return self.is_local

    def allowed_at(self, name: str, source: Permissions) -> int:
        """Return the permission bits that a copy of `source` may have at the relative path `name`."""
        return allowed_bits(source)

    def bits_of_parents(self, name: str) -> int:
        """Return the bits that keep a copy of an entry of `tree` as private as the directories above it do, up to the root."""
        bits = ALL_BITS
        while name != TOP:
            name = posixpath.dirname(name) or TOP
            bits &= bits_below(self.permissions(name, self.tree.entries).mode)
        return bits

    def create_file(self, name: str, allowed: int) -> Any:
        """Open a file for writing, in place of any earlier one, with at most the `allowed` permission bits."""
        if not self.is_local:
            return self.fs.open(self.top + name, "wb")
        with suppress(FileNotFoundError):
            os.remove(self.top + name)
        return create_local_draft(self.top + name, allowed)

    def create_directory(self, name: str, allowed: int) -> None:
        """Create a directory with at most the `allowed` permission bits, unless it exists. The name "" is the root."""
        if self.is_local:
            os.makedirs(self.top + name, allowed, exist_ok=True)
        else:
            self.fs.makedirs(self.top + name, exist_ok=True)

    def pieces(self, name: str) -> Iterator[bytes]:
        """Yield the content of a file."""
        with self.fs.open(self.top + name, "rb") as file:
            while piece := file.read(PIECE_BYTES):
                yield piece

    def checksum(self, name: str) -> tuple[int, int]:
        """Read a file, and return its size and its CRC-32C."""
        return checksum(self.pieces(name))

    def small_contents(self, names: Sequence[str]) -> Iterator[bytes | None]:
        """Yield the content of each small file, or None for one that is not quick to read, or whose reading fails."""
        return (_small_local_content(self.top + name) if self.is_local else None for name in names)

    def open(self, key: str, listed: Listed) -> Content:
        """Return the size and the content of a key. `listed` is its entry in `keys`. Raises OSError for a broken link."""
        if self.tree.entries[listed.path].get("is_broken"):
            raise os_error(errno.ENOENT, self.top + listed.path, BROKEN_LINK)
        return Content(listed.size, None, partial(self.pieces, listed.path))

    def has(self, key: str) -> bool:
        """Return whether the root has a key that its listing left out. Raises OSError if the store refuses the query."""
        return False  # An ordinary file system lists everything. Stores that filter their listings override this method.

    def check_absent(self, key: str) -> None:
        """Raise OSError unless the source confirms that it really lacks a key that is missing from its listing."""
        try:
            is_present = self.has(key)
        except PermissionError as error:
            reason = f"the source may hide it from its listing ({error.strerror or error}): mirror a directory that you can read"
            raise os_error(errno.EACCES, key, reason) from None
        if is_present:
            raise os_error(errno.ESTALE, key, "the source has it, but has not listed it: mirror again, or copy it by its name")


class ObjectRoot(Root, ABC):
    """A root that stores objects with their headers, so that a mirror can write to it by key."""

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
        """Return a fresh listing of the keys. A root that does not exist has no keys."""

    @abstractmethod
    def make_buckets(self, keys: Collection[str]) -> None:
        """Create the missing buckets of these keys."""

    @abstractmethod
    def make_directory(self, key: str) -> None:
        """Create an empty directory."""

    @abstractmethod
    def put(self, key: str, size: int, headers: Headers, pieces: Pieces, allowed: int) -> Content:
        """Store an object atomically, and return it, opened for reading. With `has_modes`, it has at most the `allowed` bits."""

    @abstractmethod
    def delete(self, key: str) -> None:
        """Delete an object."""

    def remove_directories(self, kept: Collection[str]) -> None:
        """Remove the empty directories that are not objects, except those whose keys are `kept`. S3 has none."""
