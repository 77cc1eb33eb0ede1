"""Ends lock-delays. The leader proposes a REAP log command for each placeholder whose delay has passed.

Every node times each delay on its own monotonic clock, from when it first sees the placeholder. That is after the holder's expiry
was committed, so a delay is never short, whichever node leads at its end. A timestamp in the log would not do: it is taken before
the commit, which can come much later. A node that restarts counts from the start again.
"""

from __future__ import annotations

import heapq

from loggos.base.errors import OverloadedError
from loggos.base.interfaces import Log
from loggos.base.limits import CONTAINERS_REAPED_PER_TICK_MAX, EXPIRE_RETRY_MS
from loggos.coordination.commands import MACHINE_ID, ReapItem, encode_reap
from loggos.coordination.state_machine import CoordinationStateMachine
from loggos.protocols.lock_delay import LockLoss


class LockDelayTimer:
    """Times the running lock-delays, and proposes their end while this node is the leader."""

    def __init__(self, log: Log, machine: CoordinationStateMachine) -> None:
        self._log = log
        self._machine = machine
        self._table = machine.tree.locks
        self._added_seen = -1
        self._timed: set[ReapItem] = set()
        self._deadlines: list[tuple[float, ReapItem]] = []  # a heap, with one entry for each item of `_timed`

    def tick(self, now_s: float, leading: bool) -> None:
        """Start timing placeholders that have appeared, and end those that are due. `now_s` is the monotonic time."""
        self._notice_placeholders(now_s)
        due = self._pop_due(now_s)
        retry_s = now_s + EXPIRE_RETRY_MS / 1000 if due and leading and self._propose(due) else now_s
        for item in due:
            heapq.heappush(self._deadlines, (retry_s, item))

    def deadline_s(self, loss: LockLoss, now_s: float) -> float:
        """Return the monotonic time at which a delay ends that this node first sees at `now_s`."""
        return now_s + loss.delay_ms / 1000

    def _notice_placeholders(self, now_s: float) -> None:
        tree = self._machine.tree
        if tree.locks is self._table and tree.locks.placeholders_added == self._added_seen:
            return
        self._table = tree.locks
        self._added_seen = tree.locks.placeholders_added
        for path, loss in tree.locks.placeholders.items():
            item = ReapItem(path, tree.nodes[path].pzxid)
            if item not in self._timed:
                self._timed.add(item)
                heapq.heappush(self._deadlines, (self.deadline_s(loss, now_s), item))

    def _pop_due(self, now_s: float) -> list[ReapItem]:
        due: list[ReapItem] = []
        while self._deadlines and self._deadlines[0][0] <= now_s and len(due) < CONTAINERS_REAPED_PER_TICK_MAX:
            _, item = heapq.heappop(self._deadlines)
            if self._machine.may_reap(*item):
                due.append(item)
            else:
                self._timed.remove(item)
        return due

    def _propose(self, items: list[ReapItem]) -> bool:
        try:
            self._log.propose(MACHINE_ID, encode_reap(items))
        except OverloadedError:
            return False
        return True
