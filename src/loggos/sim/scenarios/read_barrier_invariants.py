"""Invariants of read barriers (safety rule 8). They are checked as they apply, without waiting for a client to see a stale read.

- A barrier is granted only after a quorum, including the leader, has confirmed the leadership since the request.
- A leader grants no barrier before its first own entry is chosen.
- A node may reply to clients as soon as a slot is delivered to it. So a barrier that is requested after any node received a slot
  is not granted at an earlier slot.
- The caller is answered only once its node has applied everything that any node had applied at the time of the request.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from loggos.base.ids import Index, NodeId, Slot
from loggos.consensus.types import HeartbeatReply, Outgoing, ReadIndexReply, Ready
from loggos.node.replica import Replica
from loggos.sim.checkers.history import Violation


class ReadBarrierChecker:
    """Checks the invariants for one run, and appends to `violations`."""

    def __init__(self, violations: list[Violation]) -> None:
        self._violations = violations
        self._delivered = Slot(0)  # the highest slot delivered to any node
        self._answers = 0  # the number of heartbeat replies that all nodes have sent
        self._answered: dict[NodeId, int] = {}  # by node: the number of its last heartbeat reply
        # By node and context, which is never reused: the delivered slot and the number of replies at the time of the request.
        self._requests: dict[tuple[NodeId, int], tuple[Slot, int]] = {}

    def delivered(self, slot: Slot) -> None:
        """Record that a slot was delivered to a node, which may then reply to clients."""
        self._delivered = max(self._delivered, slot)

    def sent(self, node: NodeId, messages: Iterable[Outgoing]) -> None:
        """Record messages that a node sends."""
        if any(isinstance(message, HeartbeatReply) for _, message in messages):
            self._answers += 1
            self._answered[node] = self._answers

    def requested(self, node: NodeId, context: int) -> None:
        """Record that a node requests a barrier."""
        self._requests[node, context] = self._delivered, self._answers

    def granted(self, node: NodeId, reads: Iterable[tuple[int, Slot]], quorum: int) -> None:
        """Check the barriers that were granted to a node. A slot below 0 means that the barrier failed."""
        for context, slot in reads:
            known, answers = self._requests.pop((node, context))
            confirmations = 1 + sum(1 for last in self._answered.values() if last > answers)
            if 0 <= slot < known:
                self._report(f"node {node} was granted a read at slot {slot}, though slot {known} was known before it asked")
            elif slot >= 0 and confirmations < quorum:
                self._report(f"node {node} was granted a read at slot {slot} by {confirmations} node, a quorum is {quorum}")

    def granted_by(self, leader: NodeId, first: Slot, slots: Iterable[int]) -> None:
        """Check that a leader's grants cover its first own entry, whose slot is `first` (0 if it has none yet).

        Until that entry is chosen, the leader may not know all slots that were chosen before.
        """
        for slot in slots:
            if 0 <= slot < first or (slot >= 0 and not first):
                self._report(f"node {leader} granted a read at slot {slot} before its first own entry was chosen")

    def completed(self, node: NodeId, index: Index | None, known: Index) -> None:
        """Check a barrier that completed at `index` (None if it failed) against `known`, the highest applied index at its
        request.
        """
        if index is not None and index < known:
            self._report(f"node {node} answered a barrier at index {index}, though {known} was known before it was asked")

    def _report(self, what: str) -> None:
        self._violations.append(Violation("barrier", what))


def barrier_checked_replica(base: type[Replica], checker: ReadBarrierChecker, last: Callable[[], Index]) -> type[Replica]:
    """Return a replica subclass that reports completed barriers. `last` returns the highest index that any node has applied."""

    class BarrierCheckedReplica(base):  # type: ignore[valid-type,misc]
        def read_barrier(self, done: Callable[[Index | None], None]) -> None:
            known = last()

            def completed(index: Index | None) -> None:
                checker.completed(self.node, index, known)
                done(index)

            super().read_barrier(completed)

    return BarrierCheckedReplica


def barrier_checked_engine(base: type[Any], checker: ReadBarrierChecker) -> type[Any]:
    """Return an engine subclass that reports its barriers to `checker`."""

    class BarrierCheckedEngine(base):  # type: ignore[misc]
        def read_barrier(self, context: int) -> None:
            checker.requested(self.node, context)
            super().read_barrier(context)

        def ready(self) -> Ready | None:
            ready: Ready | None = super().ready()
            if ready is not None:
                if ready.committed:
                    checker.delivered(ready.committed[-1].slot)
                if ready.reads:
                    checker.granted(self.node, ready.reads, self.quorum)
                checker.sent(self.node, ready.messages)
                if self.lead is not None:
                    grants = [message.slot for _, message in ready.messages if isinstance(message, ReadIndexReply)]
                    checker.granted_by(self.node, self.lead.opening_slot, [*grants, *(slot for _, slot in ready.reads)])
            return ready

    return BarrierCheckedEngine
