"""A data process's changes on their way to the log: in order, and each made once.

One batch is out at a time, and the next gathers meanwhile. It is proposed again until this process's copy of the state shows its
receipt, or shows that its epoch is over: then it never will be applied, and goes again under the next. So an election costs
clients time, and no error. Only who stops waiting is left without knowing.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final, NamedTuple

import msgspec

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.ids import Index
from loggos.base.state_machine import Command, Outcome
from loggos.files.commands import AcquireLease, BeginUpload, ChangeBatch, ReleaseLease
from loggos.files.context import FilesContext, resolve_future
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import BATCH_CHANGES_BYTES, BATCH_CHANGES_MAX, CHANGE_TIMEOUT_MS, RETRY_MS
from loggos.files.state_machine import FILES, ChangeResult
from loggos.node.log_listeners import BaseLogListener

NO_QUORUM: Final = "This node does not reach a majority of its cell"
_NOT_SENT: Final[ChangeResult] = ErrorKind.RETRY, f"{NO_QUORUM}, and has changed nothing: try again, or another node"
_UNKNOWN: Final[ChangeResult] = ErrorKind.UNKNOWN, f"{NO_QUORUM}, and the change may yet be made: look before you repeat it"


class _PendingChange(NamedTuple):
    change: Command
    done: asyncio.Future[ChangeResult]
    until_s: float | None


def unwrap_result(result: ChangeResult) -> int:
    """Refusal: it is one."""
    if isinstance(result, int):
        return result
    raise FilesError(*result)


class ChangeSender(BaseLogListener):
    def __init__(self, context: FilesContext) -> None:
        self._context, self._loop = context, context.env.loop
        self._queue: deque[_PendingChange] = deque()
        self._in_flight: list[_PendingChange] = []
        self._batch: ChangeBatch | None = None
        self._serial = 0
        self._is_proposed = False  # and the log has not said that its fate is unknown
        self._timer: asyncio.TimerHandle | None = None
        context.log.subscribe(FILES, self)

    @property
    def epoch(self) -> int:
        """Under which this process may send; 0: it may not."""
        receipt = self._context.machine.receipts.get(self._context.config.id)
        return receipt.epoch if receipt is not None and receipt.epoch == self._context.registration.epoch else 0

    def send(self, change: Command, *, waits_forever: bool = True) -> asyncio.Future[ChangeResult]:
        """Nobody need wait for it. `waits_forever`: however long it takes."""
        if not self._queue and self._batch is None:
            self._loop.call_soon(self._advance)
        until_s = None if waits_forever else self._loop.time() + CHANGE_TIMEOUT_MS / 1000
        self._queue.append(waiting := _PendingChange(change, self._loop.create_future(), until_s))
        self._timer = self._timer or self._loop.call_later(RETRY_MS / 1000, self._tick)
        return waiting.done

    async def submit(self, change: Command) -> int:
        """For a client. Gives what the rule gave; Refusal."""
        return unwrap_result(await self.send(change, waits_forever=False))

    async def prepare(self, change: Command) -> int:
        """The same for a step after which the client's own change is still to come."""
        result = await self.send(change, waits_forever=False)
        return unwrap_result(_NOT_SENT if result is _UNKNOWN else result)

    def batch_done(self, index: Index) -> None:
        self._advance()

    def restored(self) -> None:
        self._loop.call_soon(self._advance)

    def _advance(self) -> None:
        if self._batch is not None:
            self._check_receipt(self._batch)
        if self._batch is None and self._queue and self.epoch:
            self._batch = self._next_batch()
            self._propose(self._batch)

    def _check_receipt(self, batch: ChangeBatch) -> None:
        receipt, own = self._context.machine.receipts[batch.node], (batch.epoch, batch.serial)
        if receipt.done == own:
            for waiting, result in zip(self._in_flight, receipt.results, strict=True):
                if waiting.done.done() and isinstance(waiting.change, BeginUpload | AcquireLease) and isinstance(result, int):
                    self.send(ReleaseLease(result))  # nobody else knows of this lease
                resolve_future(waiting.done, result)
        elif receipt.done > own:  # another process of this node has taken its place
            for waiting in self._in_flight:
                resolve_future(waiting.done, _UNKNOWN)
        elif receipt.epoch != batch.epoch:
            self._queue.extendleft([waiting for waiting in reversed(self._in_flight) if not waiting.done.done()])
        else:
            return
        self._batch, self._in_flight = None, []

    def _next_batch(self) -> ChangeBatch:
        changes, size = list[msgspec.Raw](), 0
        while self._queue and len(changes) < BATCH_CHANGES_MAX and size < BATCH_CHANGES_BYTES:
            self._in_flight.append(self._queue.popleft())
            changes.append(msgspec.Raw(self._in_flight[-1].change.encoded()))
            size += len(changes[-1])
        self._serial += 1
        return ChangeBatch(self._context.config.id, self.epoch, self._serial, tuple(changes))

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
        """While anything waits."""
        self._advance()
        now_s = self._loop.time()
        for those, result in ((self._in_flight, _UNKNOWN), (self._queue, _NOT_SENT)):
            for waiting in those:
                if waiting.until_s is not None and waiting.until_s < now_s:
                    resolve_future(waiting.done, result)
        self._queue = deque([waiting for waiting in self._queue if not waiting.done.done()])
        if self._batch is not None and not self._is_proposed:
            self._propose(self._batch)
        self._timer = self._loop.call_later(RETRY_MS / 1000, self._tick) if self._queue or self._in_flight else None
