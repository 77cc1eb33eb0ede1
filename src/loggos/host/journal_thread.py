"""The thread that carries out `File.write_sync`, and so makes journal batches durable.

- A file's writes are done in call order, and all writes complete in call order. Writes that queue up share one fdatasync per file
  and one wake-up of the event loop.
- System calls are minimised, because each releases the GIL and the thread must then win it back from the event loop. So a lone
  write is a single call that writes and syncs.
- A small write is submitted at the end of the loop iteration; any earlier, the thread would wake only to wait for the GIL. A
  large write is submitted at once, because large writes come with long iterations.
- The two threads wake each other through pipes, because a write to a pipe releases the GIL. A thread that is woken by a queue or
  by `call_soon_threadsafe` finds the GIL still held, and must sleep and be woken a second time.
- The callback of a write runs in the loop iteration that reads the wake-up.
- A sync that hangs blocks neither the event loop nor the exit of the process.

Linux native AIO (a copy on the loop's thread, and fdatasync through io_submit) was measured and rejected. It needs no thread, but
the kernel syncs on a worker that is bound to the submitting CPU. With that CPU busy, p50 rose from 0.2 to 4 ms, and total CPU
time did not fall.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

import msgspec

from loggos.base.errors import OutOfSpaceError, StorageError
from loggos.base.interfaces import Buffer, WriteCallback
from loggos.host.sync_pool import SyncPool

JOURNAL_HOLD_BYTES_MAX: Final = 4 << 10  # a batch up to this size is submitted at the end of the turn, a larger one at once
PARALLEL_SYNCS_MAX: Final = 8  # files synced in parallel; more gained nothing on the disks that were measured
_WAKEUPS_BYTES: Final = 256  # wake-ups that one read takes from a pipe

Outcome = StorageError | OutOfSpaceError | None


class WritableFile(Protocol):
    """The blocking operations that the journal's I/O thread needs from a file. All may raise StorageError or OutOfSpaceError."""

    path: str

    def write_now(self, offset: int, chunks: Sequence[Buffer]) -> None:
        """Write the chunks without syncing."""

    def sync_now(self) -> None:
        """Make the file durable."""

    def write_sync_now(self, offset: int, chunks: Sequence[Buffer]) -> None:
        """Write and sync, with as few system calls as the platform allows."""


class Write(msgspec.Struct, frozen=True):
    """A file write that is queued for the journal's I/O thread, with the callback that receives its outcome."""

    file: WritableFile
    offset: int
    chunks: Sequence[Buffer]
    done: WriteCallback
    abandon: Callable[[], object] | None = None  # called instead if the disk is closed while the write hangs


class JournalThread:
    """A background thread that writes and syncs submitted file writes in order, and reports their outcomes on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._queue: deque[list[Write]] = deque()
        self._is_stopping = False
        self._queued_reader, self._queued_writer = os.pipe()
        self._done_reader, self._done_writer = os.pipe()
        self._pipes = [self._queued_reader, self._queued_writer, self._done_reader, self._done_writer]
        for descriptor in (self._queued_writer, self._done_reader, self._done_writer):
            os.set_blocking(descriptor, False)
        loop.add_reader(self._done_reader, self._on_wakeup)
        self._held: list[Write] = []  # until the end of the loop iteration
        self._pending: deque[Write] = deque()
        self._done: deque[Outcome] = deque()  # the outcomes of the first pending writes
        self._drained: asyncio.Future[None] | None = None  # what `drain` waits for
        # created when several files are first written at once
        self._sync_pool: SyncPool[list[Write], list[Outcome]] | None = None
        self._thread = threading.Thread(target=self._work, name="loggos-journal", daemon=True)
        self._thread.start()

    def submit(self, write: Write) -> None:
        """Queue a write. Raises StorageError if the thread has been stopped."""
        if self._is_stopping:
            raise StorageError(f"{write.file.path}: the data directory is closed")
        self._pending.append(write)
        self._held.append(write)
        if sum(map(len, write.chunks)) > JOURNAL_HOLD_BYTES_MAX:
            self._hand_over()
        elif len(self._held) == 1:
            self._loop.call_soon(self._hand_over)

    def submit_awaited(self, file: WritableFile, offset: int, chunks: Sequence[Buffer]) -> asyncio.Future[None]:
        """Queue a write, and return a future that completes when the write is durable, or raises its error."""
        future: asyncio.Future[None] = self._loop.create_future()
        self.submit(Write(file, offset, chunks, partial(_resolve, future), future.cancel))
        return future

    def _hand_over(self) -> None:
        if self._held:
            self._queue.append(self._held)
            self._held = []
            _wake(self._queued_writer)

    async def drain(self, timeout_s: float) -> bool:
        """Wait until no write is pending, and return False if that takes more than `timeout_s`."""
        if not self._pending:
            return True
        self._drained = self._loop.create_future()
        drained, _ = await asyncio.wait((self._drained,), timeout=timeout_s)
        return bool(drained)

    def stop(self, timeout_s: float) -> bool:
        """Stop the thread after the pending writes, waiting at most `timeout_s`. Return False if the disk hangs.

        In that case the last writes may still reach the disk. The thread is left behind, but does not keep the process alive.
        """
        if not self._is_stopping:
            self._hand_over()
            self._is_stopping = True
            self._loop.remove_reader(self._done_reader)
            _wake(self._queued_writer)
        self._thread.join(timeout_s)
        is_done = not self._thread.is_alive()
        while is_done and self._pipes:  # a hanging thread may still use them
            os.close(self._pipes.pop())
        if self._sync_pool is not None:
            self._sync_pool.stop()
        self._complete()
        while self._pending:
            write = self._pending.popleft()
            if write.abandon is not None:
                write.abandon()
        return is_done

    # --- on the journal thread --------------------------------------------------------------------------------------------------

    def _work(self) -> None:
        is_last = False
        while not is_last:
            os.read(self._queued_reader, _WAKEUPS_BYTES)
            is_last = self._is_stopping  # read before the queue, which is complete once this is set
            batch: list[Write] = []
            while self._queue:
                batch += self._queue.popleft()
            if batch:
                self._done.extend(_write_file(batch) if len(batch) == 1 else self._write_files(batch))
                batch.clear()  # free the data before this thread waits
                _wake(self._done_writer)

    def _write_files(self, batch: list[Write]) -> list[Outcome]:
        """Carry out the queued writes in `batch`, using one thread and one sync for each file that they go to.

        Return each write's error, or None for success, in the order of `batch`.
        """
        files: dict[WritableFile, list[Write]] = {}
        for write in batch:
            files.setdefault(write.file, []).append(write)
        if len(files) == 1:
            return _write_file(batch)
        self._sync_pool = self._sync_pool or SyncPool(_write_file, PARALLEL_SYNCS_MAX)
        outcomes = dict(zip(files, map(iter, self._sync_pool.all(list(files.values()))), strict=True))
        return [next(outcomes[write.file]) for write in batch]

    # --- on the event loop ------------------------------------------------------------------------------------------------------

    def _on_wakeup(self) -> None:
        os.read(self._done_reader, _WAKEUPS_BYTES)
        self._complete()

    def _complete(self) -> None:
        while self._done and self._pending:
            self._pending.popleft().done(self._done.popleft())
        if self._drained is not None and not self._pending:
            _resolve(self._drained, None)


def _wake(pipe: int) -> None:
    try:
        os.write(pipe, b"\0")
    except BlockingIOError:
        return  # the pipe is full of wake-ups already


def _write_file(writes: list[Write]) -> list[Outcome]:
    """Carry out writes to one file with a single sync, and return each write's error, or None for success."""
    file = writes[0].file
    if len(writes) == 1:
        return [_attempt(file.write_sync_now, writes[0].offset, writes[0].chunks)]
    outcomes = [_attempt(file.write_now, write.offset, write.chunks) for write in writes]
    synced = _attempt(file.sync_now) if None in outcomes else None
    return [outcome or synced for outcome in outcomes]


def _attempt(work: Callable[..., None], *args: object) -> Outcome:
    try:
        work(*args)
    except (StorageError, OutOfSpaceError) as error:
        return error
    return None


def _resolve(future: asyncio.Future[None], error: BaseException | None) -> None:
    if future.done():
        return  # the waiter was cancelled
    if error is None:
        future.set_result(None)
    else:
        future.set_exception(error)
