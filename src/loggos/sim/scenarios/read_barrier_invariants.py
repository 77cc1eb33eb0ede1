"""What a read barrier grants must cover all that anybody knew when it was asked for (rule 8): a check that does not wait for a
client to read what is stale.

Nobody can say so alone: since the question a quorum must have spoken, the leader and those that answered it; and a leader can
only once its first own entry is chosen.
A node tells its clients what is chosen as soon as that is delivered to it. So a barrier that is asked for after any node
got a slot may not be granted at an earlier one; and who waits for it is answered when this node, too, has applied what any
node had when he asked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from loggos.base.ids import Index, NodeId, Slot
from loggos.consensus.types import HeartbeatReply, Outgoing, ReadIndexReply, Ready
from loggos.node.replica import Replica
from loggos.sim.checkers.history import Violation


class ReadBarrierChecker:
    """One per run."""

    def __init__(self, violations: list[Violation]) -> None:
        self._violations = violations
        self._delivered = Slot(0)  # the last slot that any node got
        self._answers = 0  # to leaders, of all nodes
        self._answered: dict[NodeId, int] = {}  # which of them was a node's last
        # what was delivered by then, and how many answers there were; contexts do not repeat
        self._requests: dict[tuple[NodeId, int], tuple[Slot, int]] = {}

    def delivered(self, slot: Slot) -> None:
        """A node gets it, and may answer its clients."""
        self._delivered = max(self._delivered, slot)

    def sent(self, node: NodeId, messages: Iterable[Outgoing]) -> None:
        """These leave the node."""
        if any(isinstance(message, HeartbeatReply) for _, message in messages):
            self._answers += 1
            self._answered[node] = self._answers

    def requested(self, node: NodeId, context: int) -> None:
        self._requests[node, context] = self._delivered, self._answers

    def granted(self, node: NodeId, reads: Iterable[tuple[int, Slot]], quorum: int) -> None:
        """Or refused: a slot below 0."""
        for context, slot in reads:
            known, answers = self._requests.pop((node, context))
            confirmations = 1 + sum(1 for last in self._answered.values() if last > answers)
            if 0 <= slot < known:
                self._report(f"node {node} was granted a read at slot {slot}, though slot {known} was known before it asked")
            elif slot >= 0 and confirmations < quorum:
                self._report(f"node {node} was granted a read at slot {slot} by {confirmations} node, a quorum is {quorum}")

    def granted_by(self, leader: NodeId, first: Slot, slots: Iterable[int]) -> None:
        """`first`: of this leader's own entries; 0: there is none yet. Before that is chosen, it may not know what was."""
        for slot in slots:
            if 0 <= slot < first or (slot >= 0 and not first):
                self._report(f"node {leader} granted a read at slot {slot} before its first own entry was chosen")

    def completed(self, node: NodeId, index: Index | None, known: Index) -> None:
        """A caller is answered at `index`; None: refused. `known`: the last index that any node had applied when it asked."""
        if index is not None and index < known:
            self._report(f"node {node} answered a barrier at index {index}, though {known} was known before it was asked")

    def _report(self, what: str) -> None:
        self._violations.append(Violation("barrier", what))


def barrier_checked_replica(base: type[Replica], checker: ReadBarrierChecker, last: Callable[[], Index]) -> type[Replica]:
    """A replica type that tells the witness how its barriers were answered. `last`: the last index that any node has applied."""

    class BarrierCheckedReplica(base):  # type: ignore[valid-type,misc]
        def read_barrier(self, done: Callable[[Index | None], None]) -> None:
            known = last()

            def completed(index: Index | None) -> None:
                checker.completed(self.node, index, known)
                done(index)

            super().read_barrier(completed)

    return BarrierCheckedReplica


def barrier_checked_engine(base: type[Any], checker: ReadBarrierChecker) -> type[Any]:
    """An engine type that tells the witness of its barriers."""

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
                    checker.granted_by(self.node, self.lead.own_slot, [*grants, *(slot for _, slot in ready.reads)])
            return ready

    return BarrierCheckedEngine
