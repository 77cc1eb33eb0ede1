"""Directory listings in the forms of fsspec, and walks of a tree that list several directories at a time."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, islice
from typing import Any

from fsspec import AbstractFileSystem

from loggos.base.run_ahead import run_ahead
from loggos.client.files.webhdfs import FileStatus, WebHdfs

Entries = Iterator[tuple[str, FileStatus]]


class _ListedName(str):
    """A path string in the result of `ls` that also works like its info dict, as in `name["type"]`.

    DuckDB needs this: it calls `ls(url)` and expects dicts, because fsspec's default is `detail=True`.
    """

    info: dict[str, Any]

    def __getitem__(self, key: Any) -> Any:
        return self.info[key] if isinstance(key, str) else super().__getitem__(key)

    def __reduce__(self) -> tuple[Any, ...]:
        return str, (str(self),)


def listed_name(path: str, status: FileStatus) -> str:
    """Return a path that also works like its info dict."""
    name = _ListedName(path)
    name.info = file_info(path, status)
    return name


def file_info(path: str, status: FileStatus) -> dict[str, Any]:
    """Convert a FileStatus to fsspec's info dict. The access time is omitted, because caches treat any difference as a change."""
    return {
        "name": path,
        "size": status["length"],
        "type": status["type"].lower(),
        "mtime": status["modificationTime"] / 1000,
        "ino": status["fileId"],
        "blocksize": status["blockSize"],
        **{name: status[name] for name in ("owner", "group", "permission", "replication")},
        **({"aclBit": True} if status.get("aclBit") else {}),
        **({"s3_object": True} if "s3Object" in status else {}),
    }


def error_handler(on_error: Any) -> Callable[[OSError], object]:
    """Turn fsspec's `on_error` argument into a function that handles an error in listing a directory.

    By default the function raises the error, unless the directory was merely deleted during the traversal.
    """

    def handle(error: OSError) -> None:
        is_gone = isinstance(error, FileNotFoundError | NotADirectoryError)
        if on_error == "raise" or (on_error is None and not is_gone):
            raise error

    return on_error if callable(on_error) else handle


def _begin_listing(api: WebHdfs, directory: str) -> Entries:
    entries = api.listing(directory)
    return chain(list(islice(entries, 1)), entries)


def list_ahead(api: WebHdfs, directories: Iterable[str]) -> Iterator[tuple[str, Callable[[], Entries]]]:
    """Yield each directory with a function that returns its entries. The first pages of the next ones are fetched meanwhile."""
    return run_ahead(partial(_begin_listing, api), directories)


def walk_trees(
    fs: Any, tops: Iterable[str], maxdepth: int | None, topdown: bool, on_error: Callable[[OSError], object], **options: Any
) -> Iterator[tuple[str, Any, Any]]:
    """Yield each directory at and below `tops` with its subdirectories and files, as fsspec's `walk` does."""
    for _, wait in run_ahead(lambda top: list(AbstractFileSystem.walk(fs, top, 1, True, "raise", **options)), tops):
        try:
            listed = wait()
        except OSError as error:
            on_error(error)
            continue
        for top, directories, files in listed:
            if topdown:
                yield top, directories, files
            below = [posixpath.join(top, name) for name in directories] if maxdepth != 1 else []
            yield from walk_trees(fs, below, maxdepth and maxdepth - 1, topdown, on_error, **options)
            if not topdown:
                yield top, directories, files
