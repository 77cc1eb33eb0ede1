"""Runs many file copies, for the `loggos fs` commands and for the methods of the file system.

Copying a small file is mostly waiting for the cluster, which syncs many files as quickly as one, so small files are copied
concurrently. A large file is copied in the caller's thread, where Ctrl-C can interrupt it. Errors and progress are always
reported in the caller's thread, in the order in which it waits for the copies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from typing import Any, NamedTuple, Self

from fsspec.callbacks import DEFAULT_CALLBACK

from loggos.base.run_ahead import start
from loggos.client.files.limits import IDLE_CONNECTIONS_MAX, PIECE_BYTES


class Transfer(NamedTuple):
    """The copy of one file or directory. `copy` makes it, and takes an fsspec progress callback.

    `size` is None for a directory or if it is unknown. A transfer `is_quick` if it sends no request, and so needs no thread.
    """

    source: str
    target: str
    size: int | None
    copy: Callable[[Any], object]
    is_quick: bool = False


# The block of this context manager gets a progress callback, and raises the transfer's error.
Watch = Callable[[Transfer], AbstractContextManager[Any]]


class TransferQueue:
    """A bounded queue of transfers. Its `with` block waits for them, and after an exception only for those that have begun."""

    def __init__(self, watch: Watch, threads: int = IDLE_CONNECTIONS_MAX) -> None:
        self._watch = watch
        self._pool = ThreadPoolExecutor(threads)
        self._pending_max = 2 * threads
        self._pending: dict[str, tuple[Transfer, Callable[[], object]]] = {}  # by target path

    def add(self, transfer: Transfer) -> None:
        """Run a transfer: in a pool thread up to PIECE_BYTES, and otherwise at once. Those with one target keep their order."""
        while transfer.target in self._pending or len(self._pending) >= self._pending_max:
            self._finish_oldest()
        if transfer.is_quick or transfer.size is None or transfer.size > PIECE_BYTES:
            with self._watch(transfer) as callback:
                transfer.copy(callback)
        else:
            self._pending[transfer.target] = transfer, start(self._pool, lambda: transfer.copy(DEFAULT_CALLBACK))

    def finish(self) -> None:
        """Wait for all pending transfers."""
        while self._pending:
            self._finish_oldest()

    def _finish_oldest(self) -> None:
        transfer, wait = self._pending.pop(next(iter(self._pending)))
        with self._watch(transfer) as callback:
            wait()
            callback.set_size(transfer.size)
            callback.absolute_update(transfer.size)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                self.finish()
        finally:
            self._pool.shutdown(cancel_futures=True)


def run_transfers(transfers: Iterable[Transfer], count: int, callback: Any, tolerated: tuple[int, ...] = ()) -> None:
    """Run `count` transfers, and report them to an fsspec callback. The first error ends the work, and is raised.

    An OSError whose errno is `tolerated` does not stop the other transfers, and is raised at the end.
    """
    errors: list[OSError] = []

    @contextmanager
    def watch(transfer: Transfer) -> Iterator[Any]:
        try:
            with callback.branched(transfer.source, transfer.target) as child:
                yield child
        except OSError as error:
            if error.errno not in tolerated:
                raise
            errors.append(error)
        callback.relative_update(1)

    callback.set_size(count)
    with TransferQueue(watch) as queue:
        for transfer in transfers:
            queue.add(transfer)
    for other in errors[1:]:
        errors[0].add_note(f"Also not copied: {other}")
    if errors:
        raise errors[0]
