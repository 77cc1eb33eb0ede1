"""Plans the reading, writing and copying of many files with few requests.

Each shortcut here only ever succeeds. A file for which it fails is copied in the ordinary way, which raises the proper error, and
which also serves Apache HDFS and older nodes.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from loggos.base.file_modes import allowed_bits
from loggos.base.run_ahead import start_in_thread
from loggos.client.files.atomic_write import atomic_local_file
from loggos.client.files.copy_modes import permissions_of
from loggos.client.files.limits import BATCH_FILES_MAX, BATCH_PATHS_BYTES, PIECE_BYTES
from loggos.client.files.transfers import Transfer
from loggos.client.files.webhdfs import Fetched, WebHdfs

_WHOLE: Final = slice(None)


class Planned(NamedTuple):
    """A file or directory to copy. `size` is None for a directory, or if it is unknown."""

    source: str
    target: str
    size: int | None = None


def batch_at(all_paths: Sequence[str], first: int) -> Sequence[str]:
    """Return the paths from the index `first` on that fit into one request, and at least one."""
    paths = all_paths[first : first + BATCH_FILES_MAX]
    size = 0
    for count, path in enumerate(paths):
        size += len(os.fsencode(path))
        if count and size > BATCH_PATHS_BYTES:
            return paths[:count]
    return paths


def read_ahead(api: WebHdfs, paths: Sequence[str]) -> Iterator[Fetched | None]:
    """Yield what `WebHdfs.open_files` finds for each path. The next batch is fetched while the caller works on this one."""
    if len(paths) < 2:
        yield from [None] * len(paths)
        return

    def fetch(first: int) -> list[Fetched | None]:
        return api.open_files(batch_at(paths, first))

    batch = fetch(0)
    count = len(batch)
    while count < len(paths):
        wait = start_in_thread(partial(fetch, count))
        yield from batch
        batch = wait()
        count += len(batch)
    yield from batch


def streams(fs: Any, paths: Sequence[str], part: slice = _WHOLE) -> Iterator[Callable[[], Iterable[bytes]]]:
    """Yield for each path a function that returns a part of the file in pieces. Small files arrive in batches."""
    for path, fetched in zip(paths, read_ahead(fs.api, paths), strict=True):
        if fetched is None or fetched.content is None:
            yield partial(fs.stream, path, part.start, part.stop)
        else:
            yield partial(list, [fetched.content[part]])


def _save(fetched: Fetched, path: str, callback: Any) -> None:
    assert fetched.content is not None
    callback.set_size(len(fetched.content))
    with atomic_local_file(path, allowed_bits(permissions_of(fetched.status))) as file:
        callback.relative_update(file.write(fetched.content))


def downloads(fs: Any, plan: Sequence[Planned], **options: Any) -> Iterator[Transfer]:
    """Yield a transfer from the LoggosFileSystem `fs` for each entry of the plan. Small files arrive in batches."""
    found = read_ahead(fs.api, [fs._strip_protocol(each.source) for each in plan])
    for (source, target, size), fetched in zip(plan, found, strict=True):
        if fetched is not None and fetched.content is not None:
            yield Transfer(source, target, len(fetched.content), partial(_save, fetched, target), is_quick=True)
        else:
            known_size = size if fetched is None else fetched.status["length"]
            yield Transfer(source, target, known_size, partial(fs.get_file, source, target, **options), is_download=True)


def local_size(path: str) -> int | None:
    """Return the size of a regular local file, and None for anything else."""
    return os.path.getsize(path) if os.path.isfile(path) else None


class _Writing:
    """Writes files to the LoggosFileSystem `fs` with the `mode` and `options` of `put_file`.

    With "create", small files are written without an early look at their targets, until one fails. A file that may replace
    another always needs that look, because it must not be more open for a moment.
    """

    def __init__(self, fs: Any, mode: str = "overwrite", **options: Any) -> None:
        self._options = {"mode": mode, **options}
        self._expects_new = mode == "create" and not fs._intrans  # A transaction would fail only at its end.

    def transfer(self, each: Planned, write: Callable[..., None]) -> Transfer:
        """Return the transfer that calls `write` with the options and a `callback`."""
        return Transfer(*each, partial(self._write, each.size, write))

    def _write(self, size: int | None, write: Callable[..., None], callback: Any) -> None:
        if self._expects_new and size is not None and size <= PIECE_BYTES:
            try:
                write(callback=callback, fails_early=False, **self._options)
                return
            except OSError:
                self._expects_new = False
        write(callback=callback, **self._options)


def uploads(fs: Any, plan: Iterable[Planned], **options: Any) -> Iterator[Transfer]:
    """Yield a transfer to the LoggosFileSystem `fs` for each entry of the plan. `options` are those of `put_file`."""
    writing = _Writing(fs, **options)
    return (writing.transfer(each, partial(fs.put_file, each.source, each.target)) for each in plan)


def writes(fs: Any, values: Mapping[Any, bytes], **options: Any) -> Iterator[Transfer]:
    """Yield a transfer for each content in `values`, which are by path. `options` are those of `pipe_file`."""
    writing = _Writing(fs, **options)
    for name, value in values.items():
        path = fs._strip_protocol(name)
        yield writing.transfer(Planned(path, path, memoryview(value).nbytes), partial(fs.pipe_file, path, value))


def copies(fs: Any, plan: Sequence[Planned], **options: Any) -> Iterator[Transfer]:
    """Yield a transfer within the LoggosFileSystem `fs` for each entry of the plan. `options` are those of `cp_file`."""
    writing = _Writing(fs, **options)
    sources = [fs._strip_protocol(each.source) for each in plan]
    targets = [fs._strip_protocol(each.target) for each in plan]
    if not set(sources).isdisjoint(targets):  # One copy may read what another has written, so none has a size or a thread.
        for source, target in zip(sources, targets, strict=True):
            yield writing.transfer(Planned(source, target), partial(fs.cp_file, source, target))
        return
    for each, source, target, fetched in zip(plan, sources, targets, read_ahead(fs.api, sources), strict=True):
        write = partial(fs.cp_file, source, target)
        if fetched is not None and fetched.content is not None:
            write = partial(fs.pipe_file, target, fetched.content, copy_of=permissions_of(fetched.status))
        yield writing.transfer(Planned(source, target, each.size if fetched is None else fetched.status["length"]), write)
