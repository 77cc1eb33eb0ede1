"""The file system through which DuckDB reads and writes `loggos://` URLs. It reaches only the query's own cluster."""

from __future__ import annotations

import errno
import os
from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from functools import cached_property
from typing import TYPE_CHECKING, Any, NoReturn

from fsspec import AbstractFileSystem

from loggos.analytics.sql.sources import Sources

if TYPE_CHECKING:
    from loggos.client.files.filesystem import LoggosFileSystem


class ClusterFiles(AbstractFileSystem):  # type: ignore[misc]
    """Passes DuckDB's calls to the cluster's file system, after checking the URL's address and, for a change, `is_writable`.

    The caller keeps `copies` and `listed` current. `copies` has local paths by URL, which a confined DuckDB could not open
    itself. `listed` has the URLs of the statement's files, which are no patterns whatever characters they have.
    """

    protocol = "loggos"
    root_marker = "/"
    cachable = False

    def __init__(self, sources: Sources, copies: Mapping[str, str], listed: Collection[str], *, is_writable: bool) -> None:
        super().__init__()
        self._sources = sources
        self._is_writable = is_writable
        self._copies = copies
        self._listed = listed

    @cached_property
    def _files(self) -> LoggosFileSystem:
        return self._sources.files()

    def _path(self, url: str, *, is_changed: bool = False) -> str:
        if is_changed and not self._is_writable:
            _deny("this query may only read files")
        addresses, _, path = url.removeprefix("loggos://").partition("/")
        own = self._sources.cluster.partition("/")[0].split(",")
        if addresses and set(addresses.split(",")).isdisjoint(own):
            _deny(f"a query reads only its own cluster, not {addresses}: write loggos:///PATH, with three slashes")
        return f"/{path}"

    def resolve(self, url: str) -> tuple[LoggosFileSystem, str]:
        """Return the cluster's file system and the path of a URL on it, for reading."""
        return self._files, self._path(url)

    def open(self, path: str, mode: str = "rb", **options: Any) -> Any:
        """Open a file."""
        if path in self._copies:
            return open(self._copies[path], "rb")
        return self._files.open(self._path(path, is_changed=mode != "rb"), mode, **options)

    def info(self, path: str, **_: Any) -> Any:
        """Return the attributes of a path."""
        if path in self._copies:
            return {"name": path, "type": "file", "size": os.path.getsize(self._copies[path])}
        return self._files.info(self._path(path))

    def exists(self, path: str, **_: Any) -> bool:
        """Return whether the path exists. fsspec's own method would take any failure for a missing file."""
        return path in self._copies or self._files.exists(self._path(path))

    def isfile(self, path: str) -> bool:
        """Return whether the path is a file."""
        return path in self._copies or self._files.isfile(self._path(path))

    def isdir(self, path: str) -> bool:
        """Return whether the path is a directory."""
        return path not in self._copies and self._files.isdir(self._path(path))

    def modified(self, path: str) -> Any:
        """Return the time of a file's last change."""
        return datetime.now(UTC) if path in self._copies else self._files.modified(self._path(path))

    def ls(self, path: str, detail: bool = True, **_: Any) -> Any:
        """List a directory."""
        return self._files.ls(self._path(path), detail)

    def glob(self, path: str, **options: Any) -> Any:
        """Return the paths that match a pattern."""
        return [path] if path in self._copies or path in self._listed else self._files.glob(self._path(path), **options)

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        """Create a directory."""
        self._files.mkdir(self._path(path, is_changed=True), create_parents)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Create a directory and its parents."""
        self._files.makedirs(self._path(path, is_changed=True), exist_ok)

    def rm(self, path: str, recursive: bool = False, **_: Any) -> None:
        """Delete a file or a directory."""
        self._files.rm(self._path(path, is_changed=True), recursive)

    def mv(self, path1: str, path2: str, **_: Any) -> None:
        """Rename a file."""
        self._files.mv(self._path(path1, is_changed=True), self._path(path2, is_changed=True))


def _deny(reason: str) -> NoReturn:
    raise PermissionError(errno.EACCES, reason)
