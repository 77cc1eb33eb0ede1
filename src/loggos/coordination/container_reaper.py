"""Deletion of empty container znodes. The leader scans for them and proposes a REAP log command, which deletes them.

- A container is deleted some time after its last child. A container that never had a child stays, because it may be about to get
  its first.
- The leader scans every `check_ms`. It proposes a container that was empty in two consecutive scans and had no child in between.
  So a container stays empty for one to two intervals, which gives a client time to use it again.
- A REAP names the pzxid that the leader saw. The state machine skips the container if it has had a child since.
- The containers per scan and per tick are bounded. A later scan finds the remainder.

The behaviour follows ContainerManager.java of Apache ZooKeeper 3.9.
"""

from __future__ import annotations

from collections import deque
from itertools import islice
from typing import Final

from loggos.base.errors import OverloadedError
from loggos.base.interfaces import Log
from loggos.base.limits import CONTAINER_CHECK_MS, CONTAINERS_REAPED_PER_TICK_MAX
from loggos.coordination.commands import MACHINE_ID, ReapItem, encode_reap
from loggos.coordination.state_machine import CoordinationStateMachine

CONTAINERS_REAPED_PER_CHECK_MAX: Final = 10_000  # as in ZooKeeper: 10,000 per minute


class ContainerReaper:
    """Finds empty container znodes and proposes their deletion while this node is the leader."""

    def __init__(self, log: Log, machine: CoordinationStateMachine, check_ms: int = CONTAINER_CHECK_MS) -> None:
        self._log = log
        self._machine = machine
        self._check_ms = check_ms
        self._seen: dict[bytes, int] = {}  # path -> pzxid of the containers that were empty in the last scan
        self.due: deque[ReapItem] = deque()  # empty containers whose deletion has yet to be proposed
        self._next_scan_ms: int | None = None  # None while this node is not the leader
        self.reaps_proposed = 0

    def tick(self, monotonic_ms: int, leading: bool) -> None:
        """If this node is the leader, scan for empty container znodes every `check_ms`, and propose to delete them.

        Call this with the monotonic time: every HEARTBEAT_MS on the leader, and once when the leadership ends.
        """
        if not leading:
            if self._next_scan_ms is not None:
                self._seen = {}
                self.due = deque()
                self._next_scan_ms = None
            return
        if self._next_scan_ms is None or monotonic_ms >= self._next_scan_ms:
            self._next_scan_ms = monotonic_ms + self._check_ms
            self.scan()
        if self.due:
            self.reap()

    def scan(self) -> None:
        """Queue for deletion the container znodes that were empty in the previous scan and have had no child since."""
        tree = self._machine.tree
        empty = [
            ReapItem(path, tree.nodes[path].pzxid) for path in islice(tree.empty_containers, CONTAINERS_REAPED_PER_CHECK_MAX)
        ]
        self.due = deque(item for item in empty if self._seen.get(item.path) == item.pzxid)
        self._seen = dict(empty)

    def reap(self) -> None:
        """Propose one log command that deletes queued empty containers. If the log is overloaded, they stay queued."""
        items = list(islice(self.due, CONTAINERS_REAPED_PER_TICK_MAX))
        try:
            self._log.propose(MACHINE_ID, encode_reap(items))
        except OverloadedError:
            return
        self.reaps_proposed += len(items)
        for _ in items:
            self.due.popleft()
