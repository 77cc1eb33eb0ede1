"""The follower: it answers its leader's heartbeats, and knows whether the leader hears it.

What is accepted and learned from a leader, the layers below know. A follower that is not heard can do nothing for its clients, so
its services count it as leaderless.
"""

from __future__ import annotations

from abc import abstractmethod

from loggos.base.ids import NO_NODE, Incarnation, NodeId, Slot
from loggos.consensus.acceptor import check_owner
from loggos.consensus.core import EngineLimits, Random
from loggos.consensus.election import Election
from loggos.consensus.types import Accepted, Heartbeat, HeartbeatReply, RestoredState


class Follower(Election):
    """Heartbeats as they arrive."""

    def __init__(
        self, node: NodeId, restored: RestoredState, *, now_ms: int, random: Random, bounds: EngineLimits = EngineLimits()
    ) -> None:
        super().__init__(node, restored, now_ms=now_ms, random=random, bounds=bounds)
        self.voted_again_ms = now_ms  # when votes were last repeated

    def on_heartbeat(self, sender: NodeId, incarnation: Incarnation, message: Heartbeat) -> None:
        check_owner(sender, message.ballot)
        if not self.may_accept(message.ballot):
            self.nack(sender, message.ballot)
            return
        self.follow(sender, message.ballot)
        self.record_reachability(message.is_reachable)
        self.learn_upto(sender, message.ballot, message.chosen)
        log = self.log
        last = log.held_at(message.ballot)
        self.send(sender, HeartbeatReply(message.ballot, log.chosen, last, message.read_round, self.has_waiters))
        if last > message.chosen and self.now - self.voted_again_ms >= self.bounds.heartbeat_ms:
            # The leader does not know these as chosen: perhaps votes were lost, which are cheaper to repeat than entries. What is
            # chosen here is what the leader proposes there, so that vote is true as well.
            self.voted_again_ms = self.now
            self.send_after(sender, Accepted(message.ballot, Slot(message.chosen + 1), last, log.chosen))

    def record_reachability(self, heard: bool) -> None:
        """Whether the leader hears this node. If not, it can do nothing for its clients, but it does not disturb the cell: it
        hears the leader, so it does not stand, and its votes count if they arrive."""
        if heard:
            self.is_reachable, self.unreachable_since_ms = True, None
        elif self.unreachable_since_ms is None:
            self.unreachable_since_ms = self.now
        elif self.is_reachable and self.now - self.unreachable_since_ms >= self.bounds.unreachable_grace_ms:
            self.is_reachable = False
            self.fail_read_requests()

    def lose_leader(self) -> None:
        if self.leader != NO_NODE:
            self.leader = NO_NODE
            self.record_reachability(True)
            self.fail_read_requests()

    @abstractmethod
    def fail_read_requests(self) -> None:
        raise NotImplementedError
