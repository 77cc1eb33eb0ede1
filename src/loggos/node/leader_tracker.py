"""Who leads, as this node acts on it: what its services are told of that, and the cell's clock.

News of the engine count once all that was chosen before them is applied here. When another node leads, or the way to the leader
breaks, the fate of what this node has handed over is unknown, and its services are interrupted (rule 12, outbox.py). A leader's
clock goes on from the last batch that was applied (rule 14).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from loggos.base.ids import NO_NODE, NodeId
from loggos.consensus.types import Status

if TYPE_CHECKING:
    from loggos.node.replica import Replica


class LeaderTracker:
    """Of one replica."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.status = replica.engine.status()  # as this node acts on it
        self._pending_status: Status | None = None  # not yet acted on
        self._announced_leader = NO_NODE  # what services know
        self._term_cluster_ms = 0  # the cell's clock when this node's term as leader began
        self._term_began_s = 0.0
        self._has_led = False  # since the last interruption

    @property
    def leader(self) -> NodeId:
        """Who leads and takes proposals; 0 while nobody known does, or hears what this node sends."""
        status = self.status
        if not status.is_reachable or (status.leader == self._replica.node and not status.settled):
            return NO_NODE
        return status.leader

    @property
    def cluster_ms(self) -> int:
        if self.status.settled:
            return self._term_cluster_ms + int(self.term_elapsed_s * 1000)
        return self._replica.registry.stamps.cluster_ms

    @property
    def term_elapsed_s(self) -> float:
        """For how long it has led; means nothing of a follower."""
        return self._replica.env.clock.monotonic() - self._term_began_s

    def update(self, status: Status | None) -> None:
        """What the engine says has changed, if anything."""
        self._pending_status = status or self._pending_status
        self.apply_pending()

    def apply_pending(self) -> None:
        """Act on the news, unless what was chosen before this node's term is not applied yet."""
        status = self._pending_status
        if status is not None and not (status.settled and self._replica.registry.slot < status.chosen):
            self._pending_status = None
            self._change(status)

    def _change(self, new: Status) -> None:
        replica, old = self._replica, self.status
        if new.settled and not old.settled:
            self.begin_term()
        self.status = new
        if (old.leader, old.ballot) != (new.leader, new.ballot):
            if new.leader != NO_NODE:  # until another leads, what is on its way may yet be applied, and where should clients go?
                self.interrupt()
            replica.log("leader", leader=new.leader, ballot=new.ballot, role=new.role.name.lower())
        if old.is_reachable and not new.is_reachable:
            self.interrupt()  # what is on its way may never arrive
            replica.log("not heard by the leader", leader=new.leader)
        self._has_led = self._has_led or new.settled
        if self.leader != self._announced_leader:
            self._announced_leader = self.leader
            replica.schedule()  # what waited for a leader goes on
            replica.metrics.count("leader_changes")
            for listener in replica.registry.listeners.values():
                listener.leader_changed(self._announced_leader, self._announced_leader == replica.node)

    def begin_term(self) -> None:
        self._term_cluster_ms = self._replica.registry.stamps.cluster_ms
        self._term_began_s = self._replica.env.clock.monotonic()

    def interrupt(self) -> None:
        """What this node waits for may never be seen applied."""
        has_led, self._has_led = self._has_led, self.status.settled
        if self._replica.outbox.interrupt(has_led):
            self._replica.metrics.count("interruptions")
            for listener in self._replica.registry.listeners.values():
                listener.interrupted()
