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
from loggos.base.machine import Command, Outcome
from loggos.files.commands import Batch, Begin, Release, Reserve
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import BATCH_CHANGES_BYTES, BATCH_CHANGES_MAX, CHANGE_PATIENCE_MS, RETRY_MS
from loggos.files.machine import FILES, Result
from loggos.files.site import Site, settle
from loggos.node.followers import Listening

NO_CELL: Final = "This node does not reach a majority of its cell"
_NOT_SENT: Final[Result] = Kind.RETRY, f"{NO_CELL}, and has changed nothing: try again, or another node"
_UNKNOWN: Final[Result] = Kind.UNKNOWN, f"{NO_CELL}, and the change may yet be made: look before you repeat it"


class _Waiting(NamedTuple):
    change: Command
    done: asyncio.Future[Result]
    until_s: float | None


def given(result: Result) -> int:
    """Refusal: it is one."""
    if isinstance(result, int):
        return result
    raise Refusal(*result)


class Sender(Listening):
    def __init__(self, site: Site) -> None:
        self._site, self._loop = site, site.world.loop
        self._queue: deque[_Waiting] = deque()
        self._out: list[_Waiting] = []
        self._batch: Batch | None = None
        self._serial = 0
        self._is_proposed = False  # and the log has not said that its fate is unknown
        self._timer: asyncio.TimerHandle | None = None
        site.log.follow(FILES, self)

    @property
    def epoch(self) -> int:
        """Under which this process may send; 0: it may not."""
        receipt = self._site.machine.receipts.get(self._site.config.id)
        return receipt.epoch if receipt is not None and receipt.epoch == self._site.registration.epoch else 0

    def send(self, change: Command, *, is_patient: bool = True) -> asyncio.Future[Result]:
        """Nobody need wait for it. `is_patient`: however long it takes."""
        if not self._queue and self._batch is None:
            self._loop.call_soon(self._look)
        until_s = None if is_patient else self._loop.time() + CHANGE_PATIENCE_MS / 1000
        self._queue.append(waiting := _Waiting(change, self._loop.create_future(), until_s))
        self._timer = self._timer or self._loop.call_later(RETRY_MS / 1000, self._tick)
        return waiting.done

    async def do(self, change: Command) -> int:
        """For a client. Gives what the rule gave; Refusal."""
        return given(await self.send(change, is_patient=False))

    async def prepare(self, change: Command) -> int:
        """The same for a step after which the client's own change is still to come."""
        result = await self.send(change, is_patient=False)
        return given(_NOT_SENT if result is _UNKNOWN else result)

    def batch_done(self, index: Index) -> None:
        self._look()

    def restored(self) -> None:
        self._loop.call_soon(self._look)

    def _look(self) -> None:
        if self._batch is not None:
            self._settle(self._batch)
        if self._batch is None and self._queue and self.epoch:
            self._batch = self._gathered()
            self._propose(self._batch)

    def _settle(self, batch: Batch) -> None:
        receipt, own = self._site.machine.receipts[batch.node], (batch.epoch, batch.serial)
        if receipt.done == own:
            for waiting, result in zip(self._out, receipt.results, strict=True):
                if waiting.done.done() and isinstance(waiting.change, Begin | Reserve) and isinstance(result, int):
                    self.send(Release(result))  # nobody else knows of this lease
                settle(waiting.done, result)
        elif receipt.done > own:  # another process of this node has taken its place
            for waiting in self._out:
                settle(waiting.done, _UNKNOWN)
        elif receipt.epoch != batch.epoch:
            self._queue.extendleft([waiting for waiting in reversed(self._out) if not waiting.done.done()])
        else:
            return
        self._batch, self._out = None, []

    def _gathered(self) -> Batch:
        changes, size = list[msgspec.Raw](), 0
        while self._queue and len(changes) < BATCH_CHANGES_MAX and size < BATCH_CHANGES_BYTES:
            self._out.append(self._queue.popleft())
            changes.append(msgspec.Raw(self._out[-1].change.encoded()))
            size += len(changes[-1])
        self._serial += 1
        return Batch(self._site.config.id, self.epoch, self._serial, tuple(changes))

    def _propose(self, batch: Batch) -> None:
        def answered(outcome: Outcome | None) -> None:
            if self._batch is batch:
                self._is_proposed = False

        self._is_proposed = True
        try:
            self._site.log.propose(FILES, batch.encoded(), answered)
        except (OverloadedError, NotReadyError):
            self._is_proposed = False

    def _tick(self) -> None:
        """While anything waits."""
        self._look()
        now_s = self._loop.time()
        for those, result in ((self._out, _UNKNOWN), (self._queue, _NOT_SENT)):
            for waiting in those:
                if waiting.until_s is not None and waiting.until_s < now_s:
                    settle(waiting.done, result)
        self._queue = deque([waiting for waiting in self._queue if not waiting.done.done()])
        if self._batch is not None and not self._is_proposed:
            self._propose(self._batch)
        self._timer = self._loop.call_later(RETRY_MS / 1000, self._tick) if self._queue or self._out else None
