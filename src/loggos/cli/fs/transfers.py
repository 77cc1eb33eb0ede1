"""Runs the file copies of one command, with one progress bar.

Copying a small file is mostly waiting for the cluster, which syncs many files as quickly as one, so small files are copied
concurrently. A large file is copied in the main thread, where Ctrl-C can interrupt it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final

from fsspec.callbacks import Callback

from loggos.base.errors import ConfigError
from loggos.cli.fs.shell import FsShell, parse_number
from loggos.client.files.errors import printable
from loggos.client.files.limits import IDLE_CONNECTIONS_MAX, PIECE_BYTES

_THREADS_MAX: Final = 256
CopyFile = Callable[[Any], object]  # takes an fsspec progress callback
ShowProgress = Callable[[str, int, int], None]  # takes a file name, the bytes copied, and the total bytes known so far


class _ProgressCallback(Callback):  # type: ignore[misc]
    def __init__(self, show: Callable[[int], None]) -> None:
        super().__init__()
        self._show = show

    def call(self, *_: Any, **__: Any) -> None:
        self._show(self.value)


class TransferQueue:
    """A bounded queue that runs the file copies of one command and shows their progress.

    A caller that knows the total number of bytes in advance can set `total`, for the progress bar.
    """

    def __init__(self, shell: FsShell, pool: ThreadPoolExecutor, pending_max: int, show: ShowProgress) -> None:
        self._shell = shell
        self._pool = pool
        self._pending_max = pending_max
        self._show = show
        self._pending: dict[str, tuple[str, int, Future[object]]] = {}  # by target path
        self.total = self._added = self._done = 0

    def add(self, source: str, target: str, size: int, copy: CopyFile) -> None:
        """Run `copy`, which copies one file of `size` bytes: in a pool thread up to PIECE_BYTES, and otherwise in this thread.

        An OSError is printed as an error of `source`. Copies with the same target run in the order of the calls.
        """
        self._added += size
        while target in self._pending or len(self._pending) >= self._pending_max:
            self._finish_oldest()
        if size <= PIECE_BYTES:
            self._pending[target] = source, size, self._pool.submit(copy, Callback())
            return
        with self._shell.reporting_errors(source):
            copy(_ProgressCallback(lambda done: self._report_progress(source, done)))
        self._done += size

    def finish(self) -> None:
        """Wait for all pending copies."""
        while self._pending:
            self._finish_oldest()

    def _finish_oldest(self) -> None:
        source, size, future = self._pending.pop(next(iter(self._pending)))
        with self._shell.reporting_errors(source):
            future.result()
        self._done += size
        self._report_progress(source, 0)

    def _report_progress(self, source: str, more: int) -> None:
        self._show(source, self._done + more, max(self.total, self._added))


@contextmanager
def _progress_bar() -> Iterator[ShowProgress]:
    if not sys.stderr.isatty():
        yield lambda name, done, total: None
        return
    from rich import progress as bars
    from rich.console import Console

    title = bars.TextColumn("{task.description}", markup=False)
    columns = title, bars.BarColumn(), bars.DownloadColumn(), bars.TransferSpeedColumn(), bars.TimeRemainingColumn()
    with bars.Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("", total=None)
        yield lambda name, done, total: bar.update(task, description=f"{printable(name)[-30:]:<30}", completed=done, total=total)


@contextmanager
def open_transfers(shell: FsShell, threads: str | None) -> Iterator[TransferQueue]:
    """Yield a queue of file copies, and wait for them at the end of the block. `threads` is the unparsed value of option -t."""
    count = parse_number(threads) if threads else IDLE_CONNECTIONS_MAX
    if not 1 <= count <= _THREADS_MAX:
        raise ConfigError(f"-t {threads} is not a valid number of threads: give 1 to {_THREADS_MAX}")
    pool = ThreadPoolExecutor(count)
    try:
        with _progress_bar() as show:
            transfers = TransferQueue(shell, pool, 2 * count, show)
            yield transfers
            transfers.finish()
    finally:
        pool.shutdown(cancel_futures=True)
