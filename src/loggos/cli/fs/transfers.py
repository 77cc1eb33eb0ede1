"""Runs the file copies of one command, with one progress bar, and prints their errors."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from fsspec.callbacks import Callback

from loggos.base.errors import ConfigError
from loggos.cli.fs.shell import FsShell, parse_number
from loggos.cli.progress_bar import ShowProgress, progress_bar
from loggos.client.files.limits import IDLE_CONNECTIONS_MAX
from loggos.client.files.transfers import Transfer, TransferQueue

_THREADS_MAX: Final = 256


class _ProgressCallback(Callback):  # type: ignore[misc]
    def __init__(self, show: Callable[[int], None]) -> None:
        super().__init__()
        self._show = show

    def call(self, *_: Any, **__: Any) -> None:
        self._show(self.value)


class ShownTransfers(TransferQueue):
    """A queue that shows its progress, and prints each OSError as an error of the transfer's source.

    The caller sets `total` to the number of bytes to copy, for the progress bar.
    """

    def __init__(self, shell: FsShell, threads: int, show: ShowProgress) -> None:
        super().__init__(self._showing, threads)
        self._shell = shell
        self._show = show
        self.total = self._done = 0

    @contextmanager
    def _showing(self, transfer: Transfer) -> Iterator[Callback]:
        def show(more: int) -> None:
            self._show(transfer.source, self._done + more, max(self.total, self._done + more))

        with self._shell.reporting_errors(transfer.source):
            yield _ProgressCallback(show)
        self._done += transfer.size or 0
        show(0)


@contextmanager
def open_transfers(shell: FsShell, threads: str | None) -> Iterator[ShownTransfers]:
    """Yield a queue of file copies, and wait for them at the end of the block. `threads` is the unparsed value of option -t."""
    count = parse_number(threads) if threads else IDLE_CONNECTIONS_MAX
    if not 1 <= count <= _THREADS_MAX:
        raise ConfigError(f"-t {threads} is not a valid number of threads: give 1 to {_THREADS_MAX}")
    with progress_bar() as show, ShownTransfers(shell, count, show) as transfers:
        yield transfers
