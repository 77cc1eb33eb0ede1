"""Directories on any fsspec file system. This module hides the differences in durability and renaming that matter to a job."""

from __future__ import annotations

import os
import posixpath
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import IO, Any

import fsspec
from crc32c import crc32c

from loggos.base.extras import failed_import
from loggos.jobs.limits import BLOCK_BYTES
from loggos.jobs.records import JobError


def absolute_url(url: str | os.PathLike[str]) -> str:
    """Return a URL or path in a form that does not depend on the working directory."""
    text = os.fspath(url).removeprefix("file://")
    return text if "://" in text else os.path.abspath(os.path.expanduser(text))


def resolve_url(url: str) -> tuple[Any, str]:
    """Return the file system of a URL, and the path on it. Raises JobError if the file system is unavailable."""
    return _resolve(url, _profile_version() if url.startswith("loggos://") else None)


def _profile_version() -> tuple[str, int, int] | None:
    """Identify the file in $LOGGOS_PROFILE, so that a process does not keep the user or the secret of an earlier job."""
    path = os.environ.get("LOGGOS_PROFILE")
    if not path:
        return None
    try:
        status = os.stat(os.path.expanduser(path))
    except OSError:
        return path, 0, 0
    return path, status.st_ino, status.st_mtime_ns


@lru_cache(256)
def _resolve(url: str, profile_version: object) -> tuple[Any, str]:
    try:
        fs, path = fsspec.core.url_to_fs(url) if "://" in url else (fsspec.filesystem("file"), url)
    except ImportError as error:
        raise JobError(failed_import(url, error)) from None
    except (ValueError, OSError) as error:
        raise JobError(f"{url} cannot be reached: {error}; install what its scheme needs, or correct it") from None
    fs.dircache.use_listings_cache = False  # Other processes write to the same directories.
    return fs, path


def has_protocol(fs: Any, protocol: str) -> bool:
    """Return whether a file system has this fsspec protocol."""
    return protocol in ((fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol)


def _sync(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class FsDirectory:
    """A directory on an fsspec file system. Methods take names relative to it, and "" means the directory itself.

    `renames_atomically` is true if the file system renames a directory in one step, and never onto an existing one.
    """

    def __init__(self, url: str) -> None:
        self.url = url
        self.fs, self.path = resolve_url(url)
        self._is_local = has_protocol(self.fs, "file")
        self._is_loggos = has_protocol(self.fs, "loggos")
        self.renames_atomically = self._is_local or self._is_loggos

    def path_of(self, name: str) -> str:
        """Return the full path of `name`, which is relative to this directory."""
        return posixpath.join(self.path, name) if name else self.path

    def exists(self, name: str = "") -> bool:
        """Return whether `name` exists in this directory. An I/O error is raised, and never reported as a missing file."""
        try:
            self.fs.info(self.path_of(name))  # fsspec's `exists` would return False on an I/O error.
        except FileNotFoundError:
            return False
        return True

    def make(self, name: str = "") -> None:
        """Create a directory and its missing parents."""
        self.fs.makedirs(self.path_of(name), exist_ok=True)
        if self._is_local:
            _sync(posixpath.dirname(self.path_of(name)))

    @contextmanager
    def open_for_write(self, name: str, *, is_intermediate: bool = False) -> Iterator[IO[bytes]]:
        """Open a file for writing, as a context manager. The file is durable when the context exits.

        On Loggos's file system, a file with `is_intermediate`, such as map output, has only 2 replicas, because it can be
        computed again. Where possible, a missing parent directory is not created, so that a killed job's directory stays deleted.
        """
        replication = 2 if is_intermediate else None
        options = {"create_parent": False, "replication": replication} if self._is_loggos else {}
        with self.fs.open(self.path_of(name), "wb", **options) as file:
            yield file
        if self._is_local:
            _sync(self.path_of(name))
            _sync(posixpath.dirname(self.path_of(name)))

    def copy_in(self, name: str, fs: Any, path: str) -> None:
        """Copy the file at `path` on the file system `fs` to `name` in this directory."""
        with fs.open(path, "rb") as source, self.open_for_write(name) as file:
            shutil.copyfileobj(source, file, BLOCK_BYTES)

    def read(self, name: str, start: int | None = None, end: int | None = None) -> bytes:
        """Return the content of a file, or a byte range of it."""
        return bytes(self.fs.cat_file(self.path_of(name), start=start, end=end))

    def checksum(self, name: str) -> tuple[int, int]:
        """Return a file's size and CRC-32C."""
        size = crc = 0
        with self.fs.open(self.path_of(name), "rb") as file:
            while block := file.read(BLOCK_BYTES):
                size += len(block)
                crc = crc32c(block, crc)
        return size, crc

    def move(self, name: str, to: FsDirectory, other: str) -> None:
        """Rename `name` to `other` in the directory `to`. Between different types of file system, it is copied instead."""
        old = self.path_of(name)
        new = to.path_of(other)
        if type(to.fs) is not type(self.fs):
            to.copy_in(other, self.fs, old)
        elif self._is_local:
            os.rename(old, new)
            _sync(posixpath.dirname(new))
        elif self._is_loggos:
            self.fs.rename_atomically(old, new)
        else:
            self.fs.mv(old, new)

    def remove(self, name: str = "") -> None:
        """Delete the file `name`, or the whole directory if `name` is empty.

        A local directory is renamed before it is deleted, because a task that is being stopped may still write into it.
        """
        with suppress(FileNotFoundError):
            if not self._is_local:
                self.fs.rm(self.path_of(name), recursive=True)
            elif name:
                os.remove(self.path_of(name))
            else:
                with suppress(FileNotFoundError):
                    os.rename(self.path, f"{self.path}.gone")
                shutil.rmtree(f"{self.path}.gone", ignore_errors=True)
