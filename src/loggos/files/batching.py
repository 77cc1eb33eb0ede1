"""Lets concurrent requests share round trips: the quorum check before a read, the sync of small writes, and a log entry.

A round trip to a quorum or to the disks costs the same however many requests share it. Under load, batches are therefore spaced
slightly apart, so that they grow. A single client never waits.
"""

from __future__ import annotations

import asyncio

from loggos.base.ids import Index
from loggos.base.interfaces import Log
from loggos.files.context import resolve_future
from loggos.files.limits import BATCH_GAP_MS, BATCH_GAP_MS_MAX


def batch_gap_s(waiters: int) -> float:
    """Return the seconds to leave between the starts of two batches of reads or writes, given the number of active requests.

    The gap grows with `waiters`, so that batches get larger under load. It is 0 for a single request.
    """
    return min((waiters - 1) * BATCH_GAP_MS, BATCH_GAP_MS_MAX) / 1000


class ReadBarriers:
    """Lets concurrent reads share a read barrier: a quorum round trip after which local state is current, like Raft's ReadIndex.

    One barrier is in flight at a time. A request that arrives during a barrier waits for the next one, because only a barrier
    that starts later makes its read linearizable.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, log: Log) -> None:
        self._loop = loop
        self._log = log
        self._waiting: list[asyncio.Future[bool]] = []
        self._is_busy = False

    def next(self) -> asyncio.Future[bool]:
        """Return a future that becomes True once this node has applied every write acknowledged before this call.

        It becomes False if no quorum confirms that.
        """
        passed: asyncio.Future[bool] = self._loop.create_future()
        self._waiting.append(passed)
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
