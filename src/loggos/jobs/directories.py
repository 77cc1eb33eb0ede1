"""Folders on any file system of fsspec's, and the little in which those differ for a job."""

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

from loggos.jobs.limits import BLOCK_BYTES
from loggos.jobs.records import JobError


def absolute_url(url: str | os.PathLike[str]) -> str:
    """The same from any working directory."""
    text = os.fspath(url).removeprefix("file://")
    return text if "://" in text else os.path.abspath(os.path.expanduser(text))


@lru_cache(256)
def resolve_url(url: str) -> tuple[Any, str]:
    """Its file system, and its path there."""
    try:
        fs, path = fsspec.core.url_to_fs(url) if "://" in url else (fsspec.filesystem("file"), url)
    except (ImportError, ValueError, OSError) as error:
        raise JobError(f"{url} cannot be reached: {error}; install what its scheme needs, or correct it") from None
    fs.dircache.use_listings_cache = False  # other processes write there
    return fs, path


def has_protocol(fs: Any, protocol: str) -> bool:
    return protocol in ((fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol)


def _sync(path: str) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class FsDirectory:
    """`renames_atomically`: a folder, in one step, and never onto another."""

    def __init__(self, url: str) -> None:
        self.url, (self.fs, self.path) = url, resolve_url(url)
        self._is_local, self._is_loggos = has_protocol(self.fs, "file"), has_protocol(self.fs, "loggos")
        self.renames_atomically = self._is_local or self._is_loggos

    def path_of(self, name: str) -> str:
        return posixpath.join(self.path, name) if name else self.path

    def exists(self, name: str = "") -> bool:
        try:
            self.fs.info(self.path_of(name))  # `exists` says no when it cannot ask
        except FileNotFoundError:
            return False
        return True

    def make(self, name: str = "") -> None:
        self.fs.makedirs(self.path_of(name), exist_ok=True)
        if self._is_local:
            _sync(posixpath.dirname(self.path_of(name)))

    @contextmanager
    def open_for_write(self, name: str, *, is_intermediate: bool = False) -> Iterator[IO[bytes]]:
        """Durable at its end. Where the file system can say so, its folder is not made: a killed job's stays gone."""
        options = {"create_parent": False, "replication": 2 if is_intermediate else None} if self._is_loggos else {}
        with self.fs.open(self.path_of(name), "wb", **options) as file:
            yield file
        if self._is_local:
            _sync(self.path_of(name))
            _sync(posixpath.dirname(self.path_of(name)))

    def copy_in(self, name: str, fs: Any, path: str) -> None:
        with fs.open(path, "rb") as source, self.open_for_write(name) as file:
            shutil.copyfileobj(source, file, BLOCK_BYTES)

    def read(self, name: str, start: int | None = None, end: int | None = None) -> bytes:
        return bytes(self.fs.cat_file(self.path_of(name), start=start, end=end))

    def checksum(self, name: str) -> tuple[int, int]:
        """Size and CRC-32C."""
        size = crc = 0
        with self.fs.open(self.path_of(name), "rb") as file:
            while block := file.read(BLOCK_BYTES):
                size, crc = size + len(block), crc32c(block, crc)
        return size, crc

    def move(self, name: str, to: FsDirectory, other: str) -> None:
        old, new = self.path_of(name), to.path_of(other)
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
        """An attempt that is being stopped may still be writing in there."""
        with suppress(FileNotFoundError):
            if not self._is_local:
                self.fs.rm(self.path_of(name), recursive=True)
            elif name:
                os.remove(self.path_of(name))
            else:
                with suppress(FileNotFoundError):
                    os.rename(self.path, f"{self.path}.gone")
                shutil.rmtree(f"{self.path}.gone", ignore_errors=True)
