"""Sends a node's file system changes, such as a rename, to the replicated log, so that each is applied once and in order.

One batch of changes is in flight at a time, while the next accumulates. A batch carries the epoch of the sending process, which
works like a Kafka broker epoch. It is proposed repeatedly until the local copy of the state shows its results, or shows that the
epoch has expired. In the second case the batch can never be applied, so its changes are sent again in the next epoch. A leader
election therefore delays clients but causes no error. The outcome is unknown only if the request times out, or another process
replaces this one.

The clients of a batch usually send their next changes at once. The next batch waits briefly for them, because they would
otherwise stay split into two groups that each pay for a log entry. A single client never waits.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

import msgspec

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.ids import Index
from loggos.base.state_machine import Command, Outcome
from loggos.files.batching import batch_gap_s
from loggos.files.commands import AcquireLease, BeginUpload, ChangeBatch, ReleaseLease
from loggos.files.context import FilesContext, resolve_future
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import BATCH_CHANGES_BYTES, BATCH_CHANGES_MAX, CHANGE_TIMEOUT_MS, RETRY_MS
from loggos.files.state_machine import FILES, ChangeResult
from loggos.node.alarm import Alarm
from loggos.node.log_listeners import BaseLogListener

NO_QUORUM: Final = "This node cannot reach a quorum of its cluster"
_NOT_SENT: Final[ChangeResult] = ErrorKind.RETRY, f"{NO_QUORUM}, and nothing was changed: retry, or use another node"
_UNKNOWN: Final[ChangeResult] = ErrorKind.UNKNOWN, f"{NO_QUORUM}, and the change may still be applied: check before you retry"


class _PendingChange(msgspec.Struct, frozen=True):
    change: Command
    done: asyncio.Future[ChangeResult]
    until_s: float | None


def unwrap_result(result: ChangeResult) -> int:
    """Return the integer result of an applied file system change, or raise FilesError if the change was rejected."""
    if isinstance(result, int):
        return result
    raise FilesError(*result)


class ChangeSender(BaseLogListener):
    """Queues file system changes, proposes them to the replicated log in batches, and reports each result through a future."""

    def __init__(self, context: FilesContext) -> None:
        self._context = context
        self._loop = context.env.loop
        self._queue: deque[_PendingChange] = deque()
        self._in_flight: list[_PendingChange] = []
        self._batch: ChangeBatch | None = None
        self._serial = 0
        self._began_s = 0.0  # when the last batch was first proposed
        self._awaited = 0  # the changes that the next batch waits for: as many as were in or behind the last one
        self._alarm = Alarm(self._loop, self._advance)
        self._is_proposed = False  # The batch was proposed, and the log has not reported an outcome yet.
        self._timer: asyncio.TimerHandle | None = None
        context.log.subscribe(FILES, self)

    @property
    def epoch(self) -> int:
        """The epoch of this process's registration (like a Kafka broker epoch), or 0 while it is fenced and cannot write."""
        receipt = self._context.machine.receipts.get(self._context.config.id)
        return receipt.epoch if receipt is not None and receipt.epoch == self._context.registration.epoch else 0

    def send(self, change: Command, *, waits_forever: bool = True) -> asyncio.Future[ChangeResult]:
        """Queue a file system change for the replicated log, and return a future for its result, which need not be awaited.

        Unless `waits_forever` is true, the result is an error after CHANGE_TIMEOUT_MS.
        """
        until_s = None if waits_forever else self._loop.time() + CHANGE_TIMEOUT_MS / 1000
        waiting = _PendingChange(change, self._loop.create_future(), until_s)
        self._queue.append(waiting)
        if self._batch is None and len(self._queue) in (1, self._awaited):
            self._loop.call_soon(self._advance)
        self._timer = self._timer or self._loop.call_later(RETRY_MS / 1000, self._tick)
        return waiting.done

    async def submit(self, change: Command) -> int:
        """Send a client's file system change through the replicated log, and return its result, such as a lease id.

        Raises FilesError if the change is rejected or times out.
        """
        return unwrap_result(await self.send(change, waits_forever=False))

    async def prepare(self, change: Command) -> int:
        """Commit a metadata change that only prepares a client's write, such as a block allocation, and return its result.

        Raises FilesError if the replicated log rejects the change or it times out. The client cannot see the effect of such a
        change, so after a timeout the error says that a retry is safe.
        """
        result = await self.send(change, waits_forever=False)
        return unwrap_result(_NOT_SENT if result is _UNKNOWN else result)

    def batch_done(self, index: Index) -> None:
        """Resolve the futures of the file system changes, such as renames, that this node proposed and that have been applied.

        Then propose the next queued changes to the replicated log. The log calls this each time that it has applied an entry,
        whose position is `index`.
        """
        self._advance()

    def restored(self) -> None:
        """Resolve the futures of this node's proposed file system changes, such as renames, that a restored snapshot includes.

        The replicated log calls this when a snapshot has replaced the local file system metadata.
        """
        self._loop.call_soon(self._advance)

    def _advance(self) -> None:
        if self._batch is not None:
            self._check_receipt(self._batch)
        if self._batch is not None or not self._queue:
            return
        epoch = self.epoch
        if not epoch:
            return
        now_s = self._loop.time()
        if len(self._queue) < self._awaited:
            wait_ms = int((self._began_s + batch_gap_s(self._awaited) - now_s) * 1000)
            if wait_ms > 0:
                self._alarm.within(wait_ms)
                return
        self._began_s = now_s
        self._batch = self._next_batch(epoch)
        self._propose(self._batch)

    def _check_receipt(self, batch: ChangeBatch) -> None:
        receipt = self._context.machine.receipts[batch.node]
        own = (batch.epoch, batch.serial)
        if receipt.done == own:
            self._awaited = min(len(self._in_flight) + len(self._queue), BATCH_CHANGES_MAX)
            for waiting, result in zip(self._in_flight, receipt.results, strict=True):
                if not waiting.done.done():
                    waiting.done.set_result(result)
                elif isinstance(waiting.change, BeginUpload | AcquireLease) and isinstance(result, int):
                    self.send(ReleaseLease(result))  # The requester has timed out, so nothing else would release this lease.
        elif receipt.done > own:  # Another process of this node has replaced this one.
            for waiting in self._in_flight:
                resolve_future(waiting.done, _UNKNOWN)
        elif receipt.epoch != batch.epoch:
            self._queue.extendleft([waiting for waiting in reversed(self._in_flight) if not waiting.done.done()])
        else:
            return
        self._batch = None
        self._in_flight = []

    def _next_batch(self, epoch: int) -> ChangeBatch:
        changes = list[msgspec.Raw]()
        size = 0
        while self._queue and len(changes) < BATCH_CHANGES_MAX and size < BATCH_CHANGES_BYTES:
            self._in_flight.append(self._queue.popleft())
            changes.append(msgspec.Raw(self._in_flight[-1].change.encoded()))
            size += len(changes[-1])
        self._serial += 1
        return ChangeBatch(self._context.config.id, epoch, self._serial, tuple(changes))

    def _propose(self, batch: ChangeBatch) -> None:
        def answered(outcome: Outcome | None) -> None:
            if self._batch is batch:
                self._is_proposed = False

        self._is_proposed = True
        try:
            self._context.log.propose(FILES, batch.encoded(), answered)
        except (OverloadedError, NotReadyError):
            self._is_proposed = False

    def _tick(self) -> None:
        """Fail the file system changes, such as renames, that have waited too long to be committed to the replicated log.

        If the proposal of the current batch of changes may have been lost, propose it again. This runs periodically while any
        change is pending.
        """
        self._advance()
        now_s = self._loop.time()
        for changes, result in ((self._in_flight, _UNKNOWN), (self._queue, _NOT_SENT)):
            for waiting in changes:
                if waiting.until_s is not None and waiting.until_s < now_s:
                    resolve_future(waiting.done, result)
        self._queue = deque([waiting for waiting in self._queue if not waiting.done.done()])
        if self._batch is not None and not self._is_proposed:
            self._propose(self._batch)
        self._timer = self._loop.call_later(RETRY_MS / 1000, self._tick) if self._queue or self._in_flight else None
