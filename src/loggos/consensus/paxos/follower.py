"""The follower: it replies to the leader's heartbeats and tracks whether its own messages reach the leader.

Accepting and learning entries are in acceptor.py and learner.py. A follower that cannot reach the leader cannot serve its
clients, so its services treat it as having no leader.
"""

from __future__ import annotations

from loggos.base.ids import Incarnation, NodeId, Slot
from loggos.consensus.paxos.acceptor import NO_SLOT
from loggos.consensus.paxos.election import Election
from loggos.consensus.paxos.messages import Accepted, Heartbeat, HeartbeatReply


class Follower(Election):
    """The part of the Paxos engine that handles the leader's heartbeats."""

    def on_heartbeat(self, sender: NodeId, incarnation: Incarnation, message: Heartbeat) -> None:
        """Treat the sender as the leader, advance to its chosen prefix, and reply with this node's progress."""
        if not self.accept_leader(sender, message.ballot):
            return
        if not message.is_reachable or self.unreachable_since_ms is not None:
            self.record_reachability(message.is_reachable)
        self.learn_upto(sender, message.ballot, message.chosen)
        log = self.log
        last = log.held_at(message.ballot)
        self.send(sender, HeartbeatReply(message.ballot, log.chosen, last, message.read_round, self.has_waiters))
        if last > message.chosen and self.now - self.voted_again_ms >= self.bounds.heartbeat_ms:
            # The leader does not know that these slots are chosen. Votes may have been lost, and are cheaper to repeat than
            # entries. The vote also holds for slots that are already chosen here, because the leader proposes the same values for
            # them.
            self.voted_again_ms = self.now
            self.send_after(sender, Accepted(message.ballot, Slot(message.chosen + 1), last, log.chosen))
        if not message.is_reachable:
            self.last_vote = NO_SLOT
        if self.last_vote < log.chosen:
            self.report_fetched(sender, message)

    def report_fetched(self, leader: NodeId, heartbeat: Heartbeat) -> None:
        """Show the leader that this node's disk has entries that it fetched, so that it counts as caught up (safety rule 40).

        The report is a vote for a slot that both know to be chosen, so it decides nothing. It is repeated in case it is lost.
        """
        slot = min(self.log.chosen, heartbeat.chosen)
        if slot - self.last_vote > self.bounds.caught_up_slots and self.now - self.voted_again_ms >= self.bounds.heartbeat_ms:
            self.voted_again_ms = self.now
            self.send_after(leader, Accepted(heartbeat.ballot, slot, slot, self.log.chosen))
