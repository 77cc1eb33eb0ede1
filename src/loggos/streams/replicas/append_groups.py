"""Decides when the batches that a broker has appended as leader go to its disk and its followers.

A group of batches costs a sync on each replica and two messages per follower, which is several times the cost of a small batch.

- Normally a group starts at the end of the loop iteration, so no batch waits.
- A group that many producers wait for holds the next one back until it is committed, as in Nagle's algorithm.
- It does so for GROUP_HOLD_MS at most. On a distant link, or behind a slow replica, many groups are therefore in flight.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from loggos.streams.replicas.partition import AppendResult, LocalReplica

GROUP_HOLD_MS: Final = 3
GROUP_HOLD_BATCHES: Final = 6  # waiting batches from which a group holds; one idempotent producer has at most 5 per partition


class AppendGroups:
    """Collects the partitions with appended batches, and has them written and replicated together."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._next: dict[LocalReplica, None] = {}
        self._hold: asyncio.TimerHandle | None = None
        self._uncommitted = 0  # partitions of the group that holds

    def add(self, partition: LocalReplica) -> None:
        """Add a partition to the next group."""
        if not self._next and self._hold is None:
            self._loop.call_soon(self._start, 0)
        self._next[partition] = None

    def _start(self, answered: int) -> None:
        """Start a group. The `answered` producers of the group that held it count as waiting, since they are about to send."""
        group, self._next = self._next, {}
        waiting = 0
        for partition in group:
            partition.feed()
            waiting += partition.waiting_batches
        if waiting and waiting + answered >= GROUP_HOLD_BATCHES:
            awaited = [partition for partition in group if partition.waiting_batches]
            self._uncommitted = len(awaited)
            self._hold = self._loop.call_later(GROUP_HOLD_MS / 1000, self._release, 0)
            on_done = partial(self._on_committed, self._hold, waiting)
            for partition in awaited:
                partition.await_commit(partition.log.end, on_done)

    def _on_committed(self, hold: asyncio.TimerHandle, answered: int, result: AppendResult) -> None:
        if hold is self._hold:
            self._uncommitted -= 1
            if not self._uncommitted:
                hold.cancel()
                self._release(answered)

    def _release(self, answered: int) -> None:
        self._hold = None
        if self._next:
            self._loop.call_soon(self._start, answered)
