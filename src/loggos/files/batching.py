"""Batching of read barriers and writes.

A round trip through the log or to the disks costs the same however many requests share it. Under load, rounds are therefore
spaced slightly apart. A single client never waits.
"""

from __future__ import annotations

import asyncio

from loggos.base.ids import Index
from loggos.base.interfaces import Log
from loggos.files.context import resolve_future
from loggos.files.limits import BATCH_GAP_MS, BATCH_GAP_MS_MAX


def batch_gap_s(waiters: int) -> float:
    """Return the seconds from the start of a round that served this many requests to the start of the next round."""
    return min((waiters - 1) * BATCH_GAP_MS, BATCH_GAP_MS_MAX) / 1000


class ReadBarriers:
    """Shares read barriers among requests, with one barrier in flight at a time.

    A request that arrives during a barrier waits for the next one, because only a barrier that starts later makes its read
    linearizable.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, log: Log) -> None:
        self._loop = loop
        self._log = log
        self._waiting: list[asyncio.Future[bool]] = []
        self._is_busy = False

    def next(self) -> asyncio.Future[bool]:
        """Return a future for the next barrier. Its result is True if the barrier succeeded."""
        self._waiting.append(passed := self._loop.create_future())
        if not self._is_busy:
            self._is_busy = True
            self._loop.call_soon(self._begin)
        return passed

    def _begin(self) -> None:
        waiters, self._waiting = self._waiting, []
        began_s = self._loop.time()

        def done(index: Index | None) -> None:
            for each in waiters:
                resolve_future(each, index is not None)
            self._loop.call_at(began_s + batch_gap_s(len(waiters) + len(self._waiting)), self._begin)

        self._is_busy = bool(waiters)
        if waiters:
            self._log.read_barrier(done)
