"""Runs many file copies, for the `loggos fs` commands and for the methods of the file system.

Copying a small file is mostly waiting for the cluster, which syncs many files as quickly as one, so files are copied
concurrently. A file of several blocks is copied in the caller's thread, where Ctrl-C also interrupts the long wait for its
checksum. Errors and progress are always reported in the caller's thread, in the order in which it waits for the copies.

The threads are daemons, because a program joins those of a ThreadPoolExecutor when it exits, even if no node responds.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import CancelledError, Future, wait
from contextlib import AbstractContextManager, contextmanager, suppress
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final, NamedTuple, Self

from fsspec.callbacks import Callback

from loggos.client.files.atomic_write import remove_local_draft
from loggos.client.files.limits import CONCURRENT_BYTES_MAX, IDLE_CONNECTIONS_MAX, MEMORY_BYTES, PART_BYTES

_PROGRESS_S: Final = 0.1  # how often the progress of another thread is reported
_INTERRUPTED_DOWNLOADS_S: Final = 1.0  # how long they are waited for


class Transfer(NamedTuple):
    """The copy of one file or directory. `copy` makes it, and takes an fsspec progress callback.

    `size` is None for a directory or if it is unknown. A transfer `is_quick` if it sends no request, and so needs no thread.
    It `is_download` if it writes only to the local disk.
    """

    source: str
    target: str
    size: int | None
    copy: Callable[[Any], object]
    is_quick: bool = False
    is_download: bool = False

    @property
    def buffered_bytes(self) -> int:
        """The most memory that the copy's content takes."""
        return min(self.size or 0, MEMORY_BYTES)


# The block of this context manager gets a progress callback, and raises the transfer's error.
Watch = Callable[[Transfer], AbstractContextManager[Any]]


class _Running(Callback):  # type: ignore[misc]
    """A transfer in a pool thread. It is that copy's progress callback, and ends the copy there once it `is_cancelled`."""

    def __init__(self, transfer: Transfer) -> None:
        super().__init__()
        self.transfer = transfer
        self.is_cancelled = False
        self._outcome: Future[None] = Future()

    def run(self) -> None:
        """Make the copy, unless it is cancelled, and keep its error for `wait`."""
        try:
            self.call()
            self.transfer.copy(self)
        except BaseException as error:
            self._outcome.set_exception(error)
        else:
            self._outcome.set_result(None)

    def call(self, *_: Any, **__: Any) -> None:
        if self.is_cancelled:
            raise CancelledError

    def wait(self, callback: Any) -> None:
        """Pass the progress on to `callback` until the copy ends, and raise its error."""
        callback.set_size(self.transfer.size)
        while not self._outcome.done() and not wait([self._outcome], _PROGRESS_S).done:
            callback.absolute_update(self.value)
        self._outcome.result()
        callback.absolute_update(self.transfer.size)


class TransferQueue:
    """A bounded queue of transfers. Its `with` block waits for them, and after an exception cancels them."""

    def __init__(self, watch: Watch, threads: int = IDLE_CONNECTIONS_MAX) -> None:
        self._watch = watch
        self._threads: list[Thread] = []
        self._threads_max = threads
        self._waiting = SimpleQueue[_Running | None]()  # None ends a thread
        self._pending_max = 2 * threads
        self._pending: dict[str, _Running] = {}  # by target path
        self._pending_bytes = 0

    def add(self, transfer: Transfer) -> None:
        """Run a transfer: in a pool thread up to PART_BYTES, and otherwise at once. Those with one target keep their order."""
        while transfer.target in self._pending:
            self._finish_oldest()
        if transfer.is_quick or transfer.size is None or transfer.size > PART_BYTES:
            self._run_here(transfer)
            return
        while len(self._pending) >= self._pending_max or self._pending_bytes + transfer.buffered_bytes > CONCURRENT_BYTES_MAX:
            self._finish_oldest()
        if len(self._threads) < self._threads_max:
            self._start_thread()
        if not self._threads:
            self._run_here(transfer)
            return
        self._pending[transfer.target] = running = _Running(transfer)
        self._pending_bytes += transfer.buffered_bytes
        self._waiting.put(running)

    def _start_thread(self) -> None:
        thread = Thread(target=self._work, name="loggos-transfer", daemon=True)
        with suppress(RuntimeError):  # The interpreter is shutting down, or has too many threads.
            thread.start()
            self._threads.append(thread)

    def _work(self) -> None:
        for running in iter(self._waiting.get, None):
            running.run()

    def _run_here(self, transfer: Transfer) -> None:
        try:
            with self._watch(transfer) as callback:
                transfer.copy(callback)
        except OSError:
            self.finish()  # The earlier transfers are not affected, and their errors come first.
            raise

    def finish(self) -> None:
        """Wait for all pending transfers."""
        while self._pending:
            self._finish_oldest()

    def _finish_oldest(self) -> None:
        target, running = next(iter(self._pending.items()))
        with self._watch(running.transfer) as callback:
            running.wait(callback)
        del self._pending[target]
        self._pending_bytes -= running.transfer.buffered_bytes

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        try:
            if error is None:
                self.finish()
        except BaseException as raised:
            error = raised
            raise
        finally:
            self._close(is_interrupted=isinstance(error, KeyboardInterrupt | SystemExit))

    def _close(self, is_interrupted: bool) -> None:
        """Cancel the pending transfers, and wait for the threads. Only an upload's own thread can delete its draft."""
        for running in self._pending.values():
            running.is_cancelled = True
        for _ in self._threads:
            self._waiting.put(None)
        can_leave = is_interrupted and all(running.transfer.is_download for running in self._pending.values())
        deadline = time.monotonic() + _INTERRUPTED_DOWNLOADS_S
        try:
            for thread in self._threads:
                thread.join(deadline - time.monotonic() if can_leave else None)
        finally:
            for thread in filter(Thread.is_alive, self._threads):
                remove_local_draft(thread)


def run_transfers(
    transfers: Iterable[Transfer],
    count: int,
    callback: Any,
    tolerated: tuple[int, ...] = (),
    ignored: tuple[type[OSError], ...] = (),
) -> None:
    """Run `count` transfers, and report them to an fsspec callback. The first error ends the work, and is raised.

    An OSError whose errno is `tolerated` does not stop the other transfers, and is raised at the end. An error of
    an `ignored` type is not raised at all.
    """
    errors: list[OSError] = []

    @contextmanager
    def watch(transfer: Transfer) -> Iterator[Any]:
        try:
            with suppress(*ignored), callback.branched(transfer.source, transfer.target) as child:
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
