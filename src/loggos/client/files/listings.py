"""Directory listings in the forms of fsspec, and walks of a tree that list many directories with one request."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from loggos.client.files.atomic_write import is_temporary
from loggos.client.files.bulk import batch_at
from loggos.client.files.webhdfs import FileStatus, WebHdfs, with_paths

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


def listed_name(info: dict[str, Any]) -> str:
    """Return a path that also works like its info dict."""
    name = _ListedName(info["name"])
    name.info = info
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


def list_ahead(api: WebHdfs, directories: Sequence[str]) -> Iterator[tuple[str, Entries]]:
    """Yield each directory with its entries, whose iteration raises the listing's error. Small ones arrive in batches."""
    count = 0
    while count < len(directories):
        batch = batch_at(directories, count)
        for directory, entries in zip(batch, api.list_directories(batch), strict=False):
            yield directory, api.listing(directory) if entries is None else with_paths(directory, entries)
            count += 1


def file_infos(entries: Entries) -> list[dict[str, Any]]:
    """Return the info dicts of a listing, sorted by name. The temporary files of unfinished writes are omitted."""
    return [file_info(path, status) for path, status in sorted(dict(entries).items()) if not is_temporary(path)]


def walk_trees(
    api: WebHdfs, tops: Sequence[str], maxdepth: int | None, topdown: bool, on_error: Callable[[OSError], object], detail: bool
) -> Iterator[tuple[str, Any, Any]]:
    """Yield each directory at and below `tops` with its subdirectories and files, as fsspec's `walk` does."""
    for top, entries in list_ahead(api, tops):
        try:
            infos = {"" if info["name"] == top else posixpath.basename(info["name"]): info for info in file_infos(entries)}
        except OSError as error:
            on_error(error)
            continue
        directories = {name: info for name, info in infos.items() if info["type"] == "directory"}
        files = {name: info for name, info in infos.items() if name not in directories}
        listed = (top, directories, files) if detail else (top, list(directories), list(files))
        if topdown:
            yield listed
        below = [posixpath.join(top, name) for name in listed[1]] if maxdepth != 1 else []  # The caller may have removed some.
        yield from walk_trees(api, below, maxdepth and maxdepth - 1, topdown, on_error, detail)
        if not topdown:
            yield listed
