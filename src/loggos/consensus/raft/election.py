"""Leader election (section 3.4), with the election restriction (3.6.1), pre-vote (9.6) and TimeoutNow (3.10).

    follower ─ the leader is lost or silent ─► pre-vote ─ a quorum would vote ─► the next term ─ a quorum votes ─► leader

A server answers without consulting its configuration, which may be outdated (section 4.1); the candidate decides whose votes
count. Pre-vote keeps a partitioned or removed server from disturbing a leader. It also lets an election take as long as the
disks need: a candidate whose timer expires keeps collecting votes, and gets no pre-vote from a server that is still writing one.
"""

from __future__ import annotations

from abc import abstractmethod

from loggos.base.ids import NO_NODE, Incarnation, NodeId
from loggos.consensus.raft.core import Core
from loggos.consensus.raft.log import Term
from loggos.consensus.raft.messages import RequestVote, TimeoutNow, VoteReply


class Election(Core):
    """The part of the Raft engine that asks for votes and grants them."""

    # --- when to campaign -------------------------------------------------------------------------------------------------------

    def may_campaign(self) -> bool:
        """Return whether this node may run for leader. A learner may not, nor may a node that is installing a snapshot."""
        return self.is_electable and not self.is_apply_paused

    def on_election_timeout(self) -> None:
        """Give up the leader, and start a pre-vote unless an election is under way."""
        self.lose_leader()  # also on a node that cannot campaign, so that its clients move elsewhere
        if self.may_campaign() and not self.is_election_under_way():
            self.start_pre_vote()

    def is_election_under_way(self) -> bool:
        """Return whether this node is writing its vote, or wrote it so recently that others may still be writing theirs."""
        is_writing_vote = self.voted_for != NO_NODE and self.durable_vote != self.term_and_vote()
        return is_writing_vote or self.now < self.undisturbed_until_ms

    def on_leader_lost(self, delay_ms: int = 0) -> None:
        """Campaign without waiting for the timeout (safety rule 10). Voters start one after another, to avoid a split vote."""
        rank = sum([node < self.node for node in self.voters if node != self.leader])
        if self.prefers_others:
            rank += len(self.voters)
        self.lose_leader()
        self.awaited = NO_NODE
        self.has_yielded = False
        self.undisturbed_until_ms = self.now
        self.election_due_ms = self.now + delay_ms + rank * self.bounds.election_stagger_ms
        if self.now >= self.election_due_ms:
            self.on_election_timeout()

    def is_waiting_for_turn(self) -> bool:
        """Return whether this node knows neither a leader nor a candidate, and is willing to lead."""
        return self.leader == self.awaited == NO_NODE and self.pre_votes is None and not self.prefers_others

    def on_timeout_now(self, sender: NodeId, incarnation: Incarnation, message: TimeoutNow) -> None:
        """Take over from a leader that has stepped down, or campaign shortly after its successor in case that fails."""
        if message.term != self.term or sender != self.leader:
            return
        is_fit = self.may_campaign() and not self.prefers_others and self.matched >= message.last_index
        if message.successor == self.node and is_fit:
            self.start_election()
        else:
            self.on_leader_lost(self.grace_ms() if message.successor != NO_NODE else 0)
            self.awaited = message.successor

    # --- the candidate ----------------------------------------------------------------------------------------------------------

    def start_pre_vote(self) -> None:
        """Ask the voters whether they would elect this node in the next term."""
        self.lose_leader()
        self.pre_votes = {}
        self.note_status()
        self.election_due_ms = self.now + self.bounds.pre_vote_retry_ms + self.random(self.bounds.pre_vote_retry_ms)
        self.broadcast(self.other_voters(), self.vote_request(is_pre_vote=True))
        self.count_pre_vote(self.node, self.incarnation)

    def count_pre_vote(self, voter: NodeId, incarnation: Incarnation) -> None:
        """Count a pre-vote, and start the election once a quorum has granted it."""
        if self.pre_votes is not None:
            self.pre_votes[voter] = incarnation
            if self.is_quorum(self.pre_votes) and self.may_campaign():
                self.start_election()

    def start_election(self) -> None:
        """Begin the next term with a vote for this node. The others are asked once that is durable, so no term is used twice."""
        self.observe_term(Term(self.term + 1))
        self.votes = {}
        self.vote_for(self.node)
        request = self.vote_request(is_pre_vote=False)
        for node in self.other_voters():
            self.send_after(node, request)

    def other_voters(self) -> list[NodeId]:
        """Return the nodes that a candidate asks."""
        return [node for node in sorted(self.configuration.voters) if node != self.node]

    def vote_request(self, *, is_pre_vote: bool) -> RequestVote:
        """Return a request that describes this node's log."""
        log = self.log
        return RequestVote(self.term, is_pre_vote, log.last, log.last_term, self.commit, log.term_at(self.commit))

    def on_vote_reply(self, sender: NodeId, incarnation: Incarnation, message: VoteReply) -> None:
        """Count a vote or a pre-vote."""
        self.observe_term(message.term)
        self.learn_commit(message)
        if message.request_term != self.term:
            return
        if message.is_pre_vote:
            if message.granted:
                self.count_pre_vote(sender, incarnation)
        elif message.granted:
            self.count_vote(sender, incarnation)
        elif self.votes is not None:  # the vote may be split, so do not wait for the whole timeout
            self.election_due_ms = self.now + self.grace_ms() + self.random(self.bounds.election_jitter_ms)

    def count_vote(self, voter: NodeId, incarnation: Incarnation) -> None:
        """Count a durable vote, and become the leader once a quorum has voted."""
        if self.votes is not None:
            self.votes[voter] = incarnation
            if self.is_quorum(self.votes):
                self.become_leader()

    def learn_commit(self, message: RequestVote | VoteReply) -> None:
        """Advance the commit index to that of a peer, if this log has the same entry there."""
        if self.lead is None and self.log.contains(message.commit, message.commit_term):
            self.commit_to(message.commit)

    # --- the voter --------------------------------------------------------------------------------------------------------------

    def on_request_vote(self, sender: NodeId, incarnation: Incarnation, message: RequestVote) -> None:
        """Answer a candidate. A vote is sent only once it is durable, and a pre-vote changes neither the term nor the vote."""
        self.learn_commit(message)
        if message.is_pre_vote:
            granted = self.grants_pre_vote(sender, message)
            if granted:
                self.yield_to(sender, message)
            elif not self.is_up_to_date(message) and self.is_waiting_for_turn():
                self.election_due_ms = self.now  # the voter whose turn it is lacks entries that this one has
                self.on_election_timeout()
            self.send(sender, self.vote_reply(message, granted=granted))
            return
        self.observe_term(message.term)
        granted = message.term == self.term and self.may_vote_for(sender) and self.is_up_to_date(message)
        if granted:
            self.vote_for(sender)
        self.send_after(sender, self.vote_reply(message, granted=granted))

    def vote_reply(self, request: RequestVote, *, granted: bool) -> VoteReply:
        """Return the reply to `request`."""
        return VoteReply(self.term, request.is_pre_vote, request.term, granted, self.commit, self.log.term_at(self.commit))

    def may_vote_for(self, candidate: NodeId) -> bool:
        """Return whether this node has voted for no other candidate in this term."""
        return self.voted_for in (NO_NODE, candidate)

    def is_up_to_date(self, request: RequestVote) -> bool:
        """Return whether the candidate's log is at least as up-to-date as this one (section 3.6.1)."""
        return (request.last_term, request.last_index) >= (self.log.last_term, self.log.last)

    def grants_pre_vote(self, candidate: NodeId, request: RequestVote) -> bool:
        """Return whether this node would vote for the candidate, and sees a need for an election (sections 4.2.3 and 9.6)."""
        has_other_leader = self.is_leading() or (self.has_live_leader() and self.leader != candidate)
        if has_other_leader or self.is_election_under_way():
            return False
        return request.term >= self.term and self.is_up_to_date(request)

    def yield_to(self, candidate: NodeId, request: RequestVote) -> None:
        """Postpone this node's campaign for a candidate. Of two rivals with equal logs, the one with the lower id continues.

        A node yields only once, because a candidate that cannot receive replies would otherwise block all elections.
        """
        is_rival = self.pre_votes is not None and self.log.contains(request.last_index, request.last_term)
        if not self.has_yielded and not (is_rival and self.node < candidate):
            self.has_yielded = True
            self.pre_votes = None
            self.note_status()
            self.wait_for(candidate)

    def wait_for(self, candidate: NodeId) -> None:
        """Give a candidate an election timeout and the time for the disks, unless its connection breaks."""
        self.awaited = candidate
        timeout_ms = self.bounds.election_timeout_ms + self.random(self.bounds.election_jitter_ms)
        self.election_due_ms = self.now + timeout_ms + self.disk_allowance_ms()

    def vote_for(self, candidate: NodeId) -> None:
        """Cast this term's vote. The next Ready persists it."""
        self.voted_for = self.awaited = candidate
        self.pre_votes = None
        self.has_yielded = False
        self.restart_election_timer()
        self.note_hard_state()
        self.note_status()

    def vote_durable(self) -> None:
        """Give the election time to finish, since this node's vote has just been written. A candidate counts its own vote."""
        if self.leader == NO_NODE and self.awaited == self.voted_for:  # the candidate may have failed during the write
            self.undisturbed_until_ms = self.now + self.grace_ms()
            self.wait_for(self.voted_for)
        self.count_vote(self.node, self.incarnation)

    @abstractmethod
    def become_leader(self) -> None:
        """Begin to lead in the current term."""
