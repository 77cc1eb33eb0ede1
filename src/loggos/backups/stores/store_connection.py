"""The interface of a connection to a backup store, and its implementations for folders and fsspec packages."""

from __future__ import annotations

import errno
import os
import socket
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from loggos.security.private_files import write_private

Options = Mapping[str, Any]
Listing = dict[str, int | None]  # by name: the size of a file in bytes, or None for a directory

_BYTES_PER_TIMEOUT: Final = 512 * 1024  # an upload that is slower than this counts as stalled
_TIMEOUTS_PER_DOWNLOAD: Final = 20  # the size of a file or listing is not known in advance
_BUCKET_PROTOCOLS: Final = frozenset({"s3", "gs", "gcs", "abfs", "az", "oss"})
_NETWORK_ERRNOS: Final = frozenset({errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ESTALE})


def causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error, and those that led to it."""
    while error is not None:
        yield error
        error = error.__cause__


def is_network_error(error: BaseException) -> bool:
    """Return whether an error, or its cause, is one that the standard library raises for a failed connection."""
    kinds = (ConnectionError, TimeoutError, EOFError, socket.gaierror)
    return any(isinstance(each, kinds) or getattr(each, "errno", None) in _NETWORK_ERRNOS for each in causes(error))


class Connection(ABC):
    """Makes one attempt at each operation, with full paths. It raises FileNotFoundError, PermissionError, or any other error."""

    is_shared = False  # whether many threads may use it at once, also after an error

    @abstractmethod
    def entries(self, directory: str) -> Listing:
        """Return what a directory holds."""

    def tree(self, directory: str) -> Listing:
        """Like `entries`, but it may return the files of a subdirectory, by relative path, in place of that directory."""
        return self.entries(directory)

    @abstractmethod
    def read(self, path: str) -> bytes:
        """Return the contents of a file."""

    @abstractmethod
    def write(self, path: str, data: bytes) -> None:
        """Create or replace a file in a directory that exists."""

    @abstractmethod
    def make_directory(self, directory: str) -> None:
        """Create a directory and its parents, unless they exist."""

    @abstractmethod
    def remove(self, path: str) -> None:
        """Delete a file."""

    @abstractmethod
    def sync(self, directory: str) -> None:
        """Make the creations and deletions in a directory durable."""

    @abstractmethod
    def close(self) -> None:
        """Release the connection's sockets and threads."""

    def is_transient(self, error: Exception) -> bool:
        """Return whether another attempt may succeed."""
        return is_network_error(error)


class FsspecConnection(Connection):
    """A store behind any fsspec file system. One that is not asynchronous has only the timeouts of its own package."""

    def __init__(self, fs: Any, timeout_s: float) -> None:
        self._fs = fs
        self._timeout_s = timeout_s
        # Wrappers claim to be asynchronous even around a file system that is not.
        self._is_async = fs.async_impl and not hasattr(fs, "fs")
        self.is_shared = self._is_async
        self._is_bucket = not _BUCKET_PROTOCOLS.isdisjoint([fs.protocol] if isinstance(fs.protocol, str) else fs.protocol)

    def _limit(self, timeouts: float = _TIMEOUTS_PER_DOWNLOAD) -> dict[str, float]:
        return {"timeout": timeouts * self._timeout_s} if self._is_async else {}

    def entries(self, directory: str) -> Listing:
        self._fs.invalidate_cache()
        return {
            info["name"].rstrip("/").rpartition("/")[2]: None if info["type"] == "directory" else int(info["size"] or 0)
            for info in self._fs.ls(directory, detail=True, **self._limit())
        }

    def tree(self, directory: str) -> Listing:
        if not self._is_bucket:  # there, `find` takes a directory that it fails to list for an empty one
            return self.entries(directory)
        self._fs.invalidate_cache()
        found = self._fs.find(directory, detail=True, **self._limit())
        prefix = f"{directory.lstrip('/')}/"  # some stores list paths without their leading slash
        return {path.lstrip("/").removeprefix(prefix): int(info["size"]) for path, info in found.items()}

    def read(self, path: str) -> bytes:
        return bytes(self._fs.cat_file(path, **self._limit()))

    def write(self, path: str, data: bytes) -> None:
        self._upload(path, data)

    def _upload(self, path: str, data: bytes, **arguments: object) -> None:
        self._fs.pipe_file(path, data, **arguments, **self._limit(1 + len(data) / _BYTES_PER_TIMEOUT))

    def make_directory(self, directory: str) -> None:
        if not self._is_bucket:  # `makedirs` would create a mistyped bucket, without any encryption or policy
            self._fs.makedirs(directory, exist_ok=True)

    def remove(self, path: str) -> None:
        self._fs.rm_file(path, **self._limit(1))

    def sync(self, directory: str) -> None:
        """Do nothing: fsspec has no such operation, and an object store acknowledges only durable changes."""

    def close(self) -> None:
        """Do nothing: an fsspec file system closes when it is freed."""


class FolderConnection(FsspecConnection):
    """A local folder. Writes are atomic and durable, and only the owner can read the files."""

    def write(self, path: str, data: bytes) -> None:
        write_private(Path(path), data)

    def make_directory(self, directory: str) -> None:
        path = Path(directory)
        if not path.is_dir():
            self.make_directory(str(path.parent))
            path.mkdir(exist_ok=True)
            self.sync(str(path.parent))

    def sync(self, directory: str) -> None:
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
