"""A round through the cell or to the disks costs every node the same, however many requests share it. So where many come, rounds
are kept a little apart; a client that is alone never waits."""

from __future__ import annotations

import asyncio

from loggos.base.ids import Index
from loggos.base.interfaces import Log
from loggos.files.context import resolve_future
from loggos.files.limits import ROUND_GAP_MS, ROUND_GAP_MS_MAX


def round_gap_s(waiters: int) -> float:
    """From the beginning of a round that so many shared to that of the next."""
    return min((waiters - 1) * ROUND_GAP_MS, ROUND_GAP_MS_MAX) / 1000


class ReadBarriers:
    """Read barriers, one at a time. Who comes while one is out waits for the next, which begins after he came."""

    def __init__(self, loop: asyncio.AbstractEventLoop, log: Log) -> None:
        self._loop, self._log = loop, log
        self._waiting: list[asyncio.Future[bool]] = []
        self._is_busy = False

    def next(self) -> asyncio.Future[bool]:
        """Gives whether it was passed."""
        self._waiting.append(passed := self._loop.create_future())
        if not self._is_busy:
            self._is_busy = True
            self._loop.call_soon(self._begin)
        return passed

    def _begin(self) -> None:
        waiters, self._waiting, began_s = self._waiting, [], self._loop.time()

        def done(index: Index | None) -> None:
            for each in waiters:
                resolve_future(each, index is not None)
            self._loop.call_at(began_s + round_gap_s(len(waiters) + len(self._waiting)), self._begin)

        self._is_busy = bool(waiters)
        if waiters:
            self._log.read_barrier(done)
