"""Makes one directory tree a copy of another, between any two fsspec file systems, like rsync or DistCp.

The mirror keeps no state, so running it again resumes it. A file with the same size and CRC-32C is skipped, and a copy gets its
final name only after it has been read back and verified.
"""

from __future__ import annotations

import errno
import os
import posixpath
import re
import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import blake2s
from operator import itemgetter
from pathlib import Path, PurePosixPath
from typing import Any

import fsspec
from crc32c import crc32c
from fsspec.implementations.local import LocalFileSystem

from loggos.base.errors import ClientError
from loggos.base.fs_glob import ANY_DEPTH, glob_entries
from loggos.client.files.atomic_write import is_temporary
from loggos.client.files.errors import os_error
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.limits import PIECE_BYTES

_TEMPORARY_SUFFIX = "._MIRRORING_"
_TEMPORARY_NAME = re.compile(rf"\.[0-9a-f]{{24}}{re.escape(_TEMPORARY_SUFFIX)}")
_URL = re.compile(r"(\w+::)*(?P<scheme>[\w+.-]+)://")
_Inode = tuple[int, int]  # the device and the inode number


class _Local(LocalFileSystem):  # type: ignore[misc]
    """The local file system, except that a broken symbolic link is listed as a file instead of failing the whole listing."""

    def info(self, path: Any, **options: Any) -> Any:
        try:
            return super().info(path, **options)
        except OSError:
            if not os.path.islink(path):
                raise
            return {"name": os.fspath(path), "type": "file", "size": 0, "islink": True, "is_broken": True}


def _resolve(url: str, profile: str) -> tuple[Any, str]:
    """Return the fsspec file system of a URL, and the path on it.

    fsspec takes every `::` as chaining two file systems. Here it does so only before another URL, so a file name may contain
    `::`.
    """
    if not url:
        raise ValueError("the path is empty")
    match = _URL.match(url)
    if match is None or url.startswith(("file://", "local://")):
        local = _Local()
        is_url = url.startswith(("file:/", "local:/"))
        return local, os.path.realpath(local._strip_protocol(url) if is_url else os.path.expanduser(url))
    options = {"profile": profile} if profile and url.startswith("loggos://") else {}
    if "::" not in url or "://" in url.rpartition("::")[2]:
        fs, path = fsspec.core.url_to_fs(url, **options)
        return fs, path
    if match[1]:
        raise ValueError("a chained URL cannot have :: in its path")
    kind = fsspec.get_filesystem_class(match["scheme"])
    return kind(**kind._get_kwargs_from_urls(url), **options), kind._strip_protocol(url)


def _inode(path: str | Path) -> _Inode:
    status = os.stat(path)
    return status.st_dev, status.st_ino


class _Root:
    def __init__(self, url: str, profile: str) -> None:
        try:
            self.fs, path = _resolve(url, profile)
        except (ImportError, ValueError) as error:
            raise ClientError(f"{url} cannot be reached: {error}; install what its scheme needs, or correct it") from None
        self.top = f"{path.rstrip('/')}/"

    def entries(self, follow_links: bool) -> dict[str, Any]:
        """Return fsspec's info dict for every file and directory of the source or target tree of a copy, by relative path.

        With `follow_links`, symbolic links to directories are followed.
        """
        top = {"name": self.top, "type": "directory"}
        found = glob_entries(self.fs, top, [ANY_DEPTH], lambda name: not is_temporary(name), follow_links, matches_keys=False)
        return dict(sorted([(posixpath.relpath(f"/{info['name']}", f"/{self.top}"), info) for info in found], key=itemgetter(0)))

    def inodes(self, entries: dict[str, Any]) -> dict[str, _Inode]:
        """Return (device, inode number) for each directory among `entries`, by relative path, following symbolic links.

        The result is empty unless the file system is local and reports inode numbers.
        """
        if not isinstance(self.fs, _Local):
            return {}
        return {
            name: _inode(info["name"]) for name, info in entries.items() if info["type"] == "directory" and info.get("ino", 1)
        }

    def pieces(self, name: str) -> Iterator[bytes]:
        with self.fs.open(self.top + name, "rb") as file:
            while piece := file.read(PIECE_BYTES):
                yield piece

    def checksum(self, name: str) -> tuple[int, int]:
        size = crc = 0
        for piece in self.pieces(name):
            size += len(piece)
            crc = crc32c(piece, crc)
        return size, crc


def _overlap(source: _Root, target: _Root, dry_run: bool) -> bool:
    """Return whether one of two directories contains the other, even if they are reached through different URLs."""
    if not source.top.startswith(target.top) and not target.top.startswith(source.top):
        return False
    if isinstance(source.fs, LoggosFileSystem) and "/.snapshot/" in source.top[len(target.top) - 1 :]:
        return False  # A snapshot never changes, and its directory does not list it.
    if source.fs == target.fs:
        return True
    if isinstance(source.fs, _Local) or isinstance(target.fs, _Local):
        return False
    with suppress(OSError):
        if not dry_run and target.fs.isdir(target.top):
            return _sees_writes(source, target)
    with suppress(OSError):  # Without a write, the directory's id and modification time have to decide.
        return bool(source.fs.info(source.top) == target.fs.info(source.top))
    return False


def _sees_writes(source: _Root, target: _Root) -> bool:
    """Return whether `source` and `target` are one file system, by creating a file in one and looking for it in the other."""
    probe = f"{target.top}.{secrets.token_hex(12)}{_TEMPORARY_SUFFIX}"
    target.fs.pipe_file(probe, b"")
    try:
        return bool(source.fs.exists(probe))
    finally:
        with suppress(OSError):  # `finish` removes it otherwise
            target.fs.rm_file(probe)


def _share_a_directory(in_source: dict[str, _Inode], in_target: dict[str, _Inode]) -> bool:
    """Return whether the source and target trees overlap through a bind mount or a symbolic link.

    Both arguments map relative paths to inodes. The trees overlap if the target's root is a directory of the source, or if an
    inode of the source is at another relative path in the target.
    """
    inodes = set(in_source.values())
    return any(inode in inodes and (name == "." or in_source.get(name) != inode) for name, inode in in_target.items())


class DirectoryMirror:
    """Makes the directory `target` a copy of `source`. The caller invokes the steps: compare, copy and delete.

    The constructor lists both trees, and raises ClientError if they overlap. `sizes` holds the size of each source file, and
    `surplus` lists the target's files that the source lacks. `profile` is the path of the profile for loggos:// URLs.
    """

    def __init__(self, source: str, target: str, dry_run: bool = False, profile: str = "") -> None:
        self._source = _Root(source, profile)
        self._target = _Root(target, profile)
        overlap = f"one of {source} and {target} is inside the other"
        if _overlap(self._source, self._target, dry_run):
            raise ClientError(f"{overlap}: choose directories that do not overlap")
        for url, side in ((source, self._source), (target, self._target)):
            must_be_directory = side is self._source or side.fs.exists(side.top)
            if must_be_directory and side.fs.info(side.top)["type"] != "directory":
                raise os_error(errno.ENOTDIR, url, "mirror needs directories")
        self._entries = self._source.entries(follow_links=True)
        self._target_entries = self._target.entries(follow_links=False) if self._target.fs.exists(self._target.top) else {}
        in_source = self._source.inodes(self._entries)
        in_target = self._target.inodes(self._target_entries)
        if _share_a_directory(in_source, self._writable_directories(in_target)):
            raise ClientError(f"{overlap}, through a mount or a symbolic link: choose directories that do not overlap")
        self._aliases = self._find_aliases(in_source, in_target)
        self.sizes = {name: info["size"] for name, info in self._entries.items() if info["type"] == "file"}
        self.surplus = [
            name for name, info in self._target_entries.items() if info["type"] == "file" and name not in self._entries
        ]

    def _writable_directories(self, in_target: dict[str, _Inode]) -> dict[str, _Inode]:
        """Return the inodes of the directories into which the copy may write, by relative path.

        These are the target's directories, without symbolic links. If the target does not exist, it is its nearest existing
        parent.
        """
        if self._target_entries or not isinstance(self._target.fs, _Local):
            return {name: inode for name, inode in in_target.items() if not self._target_entries[name].get("islink")}
        return {".": _inode(next(parent for parent in Path(self._target.top).parents if parent.exists()))}

    def _find_aliases(self, in_source: dict[str, _Inode], in_target: dict[str, _Inode]) -> set[str]:
        """Return the target's symbolic links, such as `current -> v1`, that lead to another directory of either tree.

        Copying a file through such a link would overwrite a file of that other directory.
        """
        uses = Counter([*in_source.values(), *in_target.values()])
        links = [name for name in in_target if self._target_entries[name].get("islink") and name in self._entries]
        return {name for name in links if uses[in_target[name]] > 1 and not self._entries[name].get("is_broken")}

    def _check_not_alias(self, name: str) -> None:
        for alias in self._aliases:
            if f"{name}/".startswith(f"{alias}/"):
                reason = f"{alias} links to another directory of the source or target: remove the link, or use --delete"
                raise os_error(errno.ELOOP, self._target.top + name, reason)

    def is_same(self, name: str) -> bool:
        """Return whether the target directory already has an identical copy of the source's file at the relative path `name`.

        Raises OSError if the file cannot be copied, for example because the target has a directory of that name.
        """
        if self._entries[name].get("is_broken"):
            raise os_error(errno.ENOENT, self._source.top + name, "the symbolic link is broken: repair or remove it")
        in_target = self._target_entries.get(name, {})
        if in_target.get("type") == "directory":
            raise os_error(
                errno.EISDIR, self._target.top + name, "the source has a file of this name: remove the directory, or use --delete"
            )
        self._check_not_alias(name)
        # A link is not a copy, because this run may change or delete its file.
        if in_target.get("islink") or in_target.get("type") != "file":
            return False
        return in_target.get("size") == self.sizes[name] and self._source.checksum(name) == self._target.checksum(name)

    def copy(self, name: str, on_progress: Callable[[int], object]) -> None:
        """Copy the file `name` to a temporary name in the target, verify its checksum, and rename it into place.

        `on_progress` receives the number of bytes of each chunk that was written.
        """
        fs = self._target.fs
        top = self._target.top
        crc = 0
        temporary = posixpath.join(
            posixpath.dirname(name), f".{blake2s(os.fsencode(name), digest_size=12).hexdigest()}{_TEMPORARY_SUFFIX}"
        )
        fs.makedirs(posixpath.dirname(top + name), exist_ok=True)
        try:
            with fs.open(top + temporary, "wb") as file:
                for piece in self._source.pieces(name):
                    file.write(piece)
                    crc = crc32c(piece, crc)
                    on_progress(len(piece))
            if self._target.checksum(temporary) != (self.sizes[name], crc):
                raise os_error(errno.EIO, top + name, "its copy differs, and is not kept: was it changed meanwhile? Mirror again")
            self._publish(top + temporary, top + name)
        except OSError as error:
            with suppress(OSError):
                fs.rm_file(top + temporary)
            if error.filename == top + temporary:
                error.filename = top + name
            raise

    def _publish(self, temporary: str, path: str) -> None:
        fs = self._target.fs
        if isinstance(fs, LoggosFileSystem):
            fs.api.overwrite(temporary, path)
            return
        if fs.isdir(path):  # `mv` would move the temporary file into it.
            raise os_error(errno.EISDIR, path)
        fs.mv(temporary, path)
        if fs.exists(temporary):  # HDFS silently declines to rename onto a file.
            fs.rm_file(path)
            fs.mv(temporary, path)

    def remove_conflicts(self, dry_run: bool) -> int:
        """Delete the entries of the target that are in the way of the copy, and return the number of deleted files.

        An entry is in the way if it is a file where the source has a directory or the reverse, or if it is a symbolic link to
        another directory of either tree. With `dry_run`, the files are only counted.
        """
        known = {name: info for name, info in self._entries.items() if not info.get("is_broken")}
        conflicts = {name for name, info in self._target_entries.items() if known.get(name, info)["type"] != info["type"]}
        conflicts |= self._aliases
        self._aliases = set()
        to_delete = [
            name
            for name in self._target_entries
            if name in conflicts or conflicts.intersection(map(str, PurePosixPath(name).parents))
        ]
        count = len([name for name in to_delete if self._target_entries[name]["type"] == "file"])
        for name in reversed(to_delete):
            if not dry_run:
                self._remove(name)
            del self._target_entries[name]
        self.surplus = [name for name in self.surplus if name in self._target_entries]
        return count

    def _remove(self, name: str) -> None:
        """Delete the file or empty directory `name` from the copy's target, without expanding a pattern or following a link."""
        fs = self._target.fs
        path = self._target.top + name
        info = self._target_entries[name]
        try:
            if info["type"] != "directory" or info.get("islink"):
                fs.rm_file(path)
            elif not fs.ls(path, detail=False):
                fs.rmdir(path)
        except OSError as error:  # A directory stays while it holds the hidden temporary file of a writer.
            if not isinstance(error, FileNotFoundError) and error.errno != errno.ENOTEMPTY:
                raise

    def missing_directories(self) -> list[str]:
        """Return the source's directories that the target lacks."""
        directories = [name for name, info in self._entries.items() if info["type"] == "directory"]
        return [
            name for name in directories if self._target_entries.get(name, {}).get("type") != "directory" or name in self._aliases
        ]

    def make_directory(self, name: str) -> None:
        """Create a directory in the target."""
        self._check_not_alias(name)
        self._target.fs.makedirs(self._target.top + ("" if name == "." else name), exist_ok=True)

    def finish(self, deletes: bool) -> None:
        """Clean up the target directory after a copy: remove the temporary files that interrupted copies left behind.

        With `deletes`, also remove the files and directories that the source lacks, like `rsync --delete`.
        """
        for name in self.surplus:
            if deletes or _TEMPORARY_NAME.fullmatch(posixpath.basename(name)):
                self._remove(name)
        for name, info in reversed(self._target_entries.items()):
            if deletes and info["type"] == "directory" and name not in self._entries and not info.get("islink"):
                self._remove(name)
