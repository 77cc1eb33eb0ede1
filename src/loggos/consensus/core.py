"""The state that all parts of the Paxos engine share: the acceptor's log, the pending writes and messages, and the membership.

The engine is one object, built from one class per file. Each layer calls only the layers below it, or abstract hooks:

    Paxos → ReadBarriers → Reconfiguration → Leader → Follower → Election → Learner → Acceptor → Core

Every decision that safety depends on is a small method of its own, so that a test can override it with a bug. Time and randomness
are passed in, and payloads are opaque.
"""

from __future__ import annotations

from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from loggos.base import limits
from loggos.base.ids import NO_BALLOT, NO_NODE, Ballot, Incarnation, NodeId, Slot, ballot_round, make_ballot
from loggos.consensus.log import SlotLog
from loggos.consensus.types import Entry, HardState, HeartbeatReply, Membership, Message, Outgoing, RestoredState, Role, Voter

Random = Callable[[int], int]  # random(n) returns a uniform integer in [0, n)


StatusKey = tuple[Role, NodeId, bool, Ballot, bool]  # role, leader, settled, promised, is_reachable


class EngineLimits(NamedTuple):
    """The timeouts and size limits of the Paxos engine. The defaults come from base/limits.py; tests pass smaller values."""

    heartbeat_ms: int = limits.HEARTBEAT_MS
    election_timeout_ms: int = limits.ELECTION_TIMEOUT_MS
    election_jitter_ms: int = limits.ELECTION_JITTER_MS
    election_stagger_ms: int = limits.ELECTION_STAGGER_MS
    candidate_grace_ms: int = limits.CANDIDATE_GRACE_MS
    candidate_disk_ms: int = limits.CANDIDATE_DISK_MS_MAX
    pre_vote_retry_ms: int = limits.PRE_VOTE_RETRY_MS
    retransmit_ms: int = limits.RETRANSMIT_MS
    retransmit_backoff_ms: int = limits.RETRANSMIT_BACKOFF_MS_MAX
    retransmit_bytes: int = limits.RETRANSMIT_BYTES_MAX
    unreachable_grace_ms: int = limits.UNREACHABLE_GRACE_MS
    barrier_timeout_ms: int = limits.BARRIER_TIMEOUT_MS
    snapshot_wait_ms: int = limits.SNAPSHOT_WAIT_MS
    in_flight_slots: int = limits.IN_FLIGHT_SLOTS_MAX
    window_slots: int = limits.WINDOW_SLOTS
    entries_bytes: int = limits.MESSAGE_ENTRIES_BYTES_MAX
    learn_bytes: int = limits.LEARN_BYTES_MAX
    fetch_backoff_ms: int = limits.FETCH_BACKOFF_MS_MAX
    fetch_timeout_ms: int = limits.FETCH_TIMEOUT_MS_MAX
    read_rounds: int = limits.READ_ROUNDS_MAX
    read_waiting: int = limits.READ_WAITING_MAX


class PendingWrite(NamedTuple):
    """A disk write in progress, with this node's own promises and votes, which count only once the write is durable.

    It is identified by a sequence number and not by a slot, because a slot may be overwritten meanwhile (safety rule 2).
    """

    number: int
    promise: Ballot  # this node's own promise as a candidate, or NO_BALLOT
    sent_promise: Ballot  # the promise that is then sent to a candidate, or NO_BALLOT
    ballot: Ballot  # the ballot of the votes: this node's as leader, otherwise its leader's
    votes: tuple[Slot, Slot] | None  # as leader: the first and last slot proposed since the previous Ready, or None
    held: Slot  # as follower: all slots from the chosen prefix up to this one are held at `ballot`
    chosen: Slot  # the chosen prefix at that time, whose entries are then durable
    since_ms: int  # when the write was handed to the driver


def with_waiters(message: Message) -> Message:
    """Return `message`, with the flag `has_waiters` set if it is a follower's reply to a heartbeat.

    The flag asks the leader to announce each commit at once, because clients on this node are waiting for it.
    """
    return message._replace(has_waiters=True) if isinstance(message, HeartbeatReply) else message


class AppliedState(NamedTuple):
    """The consensus state that a snapshot at the log slot `slot` stores, including the cluster's membership.

    `origin_applied` is the ballot of the leader whose proposals were being applied at that slot. It is 0 if one of them was lost,
    so that its later ones must be skipped.
    """

    slot: Slot
    membership: Membership
    origin_applied: Ballot


class Core:
    """The base class of the Paxos engine: its shared state, its unsent messages and unwritten entries, and the membership."""

    def __init__(
        self, node: NodeId, restored: RestoredState, *, now_ms: int, random: Random, bounds: EngineLimits = EngineLimits()
    ) -> None:
        self.node = node
        self.incarnation = restored.incarnation
        self.bounds = bounds
        self.random = random
        self.now = now_ms
        self.membership = restored.membership
        self.log = SlotLog(restored.snapshot_slot)
        for entry in restored.entries:
            if entry.slot > restored.snapshot_slot:
                self.log.put(entry)
        while self.log.chosen < restored.hard_state.chosen and self.log.get(self.log.chosen + 1) is not None:
            self.log.choose_next()
        # Accepting at a ballot implies promising it, even if the hard state was not saved.
        self.promised = Ballot(max([restored.hard_state.promised, *(entry.ballot for entry in restored.entries)]))
        self.saved = HardState(self.promised, self.log.chosen)  # the last hard state handed to the driver
        self.durable_chosen = self.log.chosen  # the chosen prefix whose entries are durable on this node
        self.ballot_seen = self.promised  # the highest ballot seen; the promise may have passed it since
        self.delivered = restored.snapshot_slot  # the last slot that was handed to the driver for applying
        self.applied_slot = restored.snapshot_slot
        self.origin_applied = restored.origin_applied  # only entries first proposed at this ballot take effect (learner.py)
        self.config_slot = restored.snapshot_slot  # the slot of the latest membership change
        self.applied_states: deque[AppliedState] = deque()
        self.last_applied_state = AppliedState(restored.snapshot_slot, restored.membership, restored.origin_applied)

        self.role = Role.FOLLOWER if self.may_vote() else Role.LEARNER
        self.leader = NO_NODE
        self.leader_ballot = NO_BALLOT  # meaningful only while `leader` is set
        self.leader_contact_ms = now_ms
        self.is_reachable = True  # False while the leader keeps reporting that it receives nothing from this node
        self.unreachable_since_ms: int | None = None  # when the leader first reported that
        self.election_due_ms = now_ms + random(bounds.pre_vote_retry_ms)  # at once: pre-vote protects an existing leader
        self.election_timeout_ms = bounds.election_timeout_ms + random(bounds.election_jitter_ms)
        self.favored_candidate = NO_NODE  # the candidate that is in its grace period
        self.granted_until_ms = now_ms  # no other node is granted a pre-vote until then

        self.number = 0  # of the latest Ready
        self.pending_writes: deque[PendingWrite] = deque()
        self.disk_ms = 0  # a decaying maximum of this node's recent write times
        self.messages: list[Outgoing] = []
        self.messages_after: list[Outgoing] = []
        self.unsaved: list[Entry] = []
        self.must_save = False  # the promise must be persisted with the next Ready
        self.must_sync = False
        self.has_waiters = True  # clients on this node are waiting for chosen entries
        self.has_backpressure = False  # the disk's backlog is at its limit
        self.is_apply_paused = False  # the state machine accepts no entries
        self.prefers_others = False
        self.own_promise = NO_BALLOT  # this node's promise to itself as a candidate, which the next Ready persists
        self.sent_promise = NO_BALLOT  # sent to a candidate once the next Ready is durable
        self.waiting_promise = NO_BALLOT  # the same ballot, until its write has completed
        self.own_votes: tuple[Slot, Slot] | None = None  # the first and last slot proposed since the last Ready
        self.snapshots_wanted: list[NodeId] = []
        self.reads_done: list[tuple[int, Slot]] = []
        self.reported_status: StatusKey | None = None
        self._index_members()

    # --- membership ----------------------------------------------------------------------------------------------------------

    def _index_members(self) -> None:
        voters = sorted(self.membership.voters)
        self.voter_bit = {node: 1 << node for node in voters}  # by id, because positions shift when the voters change
        self.quorum = self.membership.quorum
        self.other_voters = [node for node in voters if node != self.node]
        self.followers = [node for node in sorted({*voters, *self.membership.learners}) if node != self.node]

    def is_current_voter(self, sender: NodeId, incarnation: Incarnation) -> bool:
        """Return whether the sender's votes count: it is a voter, and `incarnation` is the one in the membership.

        An incarnation identifies a node's data directory, and changes when the node loses its data (safety rule 6).
        """
        member = self.membership.voters.get(sender)
        return member is not None and member.incarnation == incarnation

    def two_are_a_quorum(self) -> bool:
        """Return whether the leader and one other voter form a quorum."""
        return self.quorum == 2

    def may_vote(self) -> bool:
        """Return whether this node may vote. A learner may not, nor may a voter that lost its data and is not readmitted yet."""
        return self.is_current_voter(self.node, self.incarnation)

    def own_vouches_from(self) -> Slot:
        """Return the first slot from which this node knows everything that it has accepted (safety rule 6).

        That is slot 1, unless the node lost its data; then it is the slot after the one that readmitted it.
        """
        return self.membership.voters[self.node].vouches_from

    def vouches_from(self, sender: NodeId, claimed: Slot) -> Slot:
        """Return the first log slot for which the Paxos promise of the voter `sender` can be trusted to be complete.

        A voter that lost its disk has forgotten what it accepted in earlier slots. The result is the slot that the voter has
        `claimed`, but never less than the one that the cluster's membership records for it.
        """
        return max(claimed, self.membership.voters[sender].vouches_from)

    def change_member(self, node: NodeId, incarnation: Incarnation, slot: Slot) -> None:
        """Readmit a voter that lost its data, under its new `incarnation` id. Its votes count only for slots after `slot`."""
        old = self.membership.voters.get(node)
        if old is None or old.incarnation == incarnation:
            return
        voters = {**self.membership.voters, node: Voter(incarnation, Slot(slot + 1))}
        self.set_membership(self.membership._replace(voters=voters))

    def set_membership(self, membership: Membership) -> None:
        """Put a membership into effect, and discard the promises and votes of every voter that it removes or replaces."""
        before = self.membership
        for node, voter in before.voters.items():
            if membership.voters.get(node) != voter:
                self.voter_changed(node)
        self.membership = membership
        self._index_members()
        if membership.version != before.version:
            self.members_changed()
        if before.voters.get(self.node) != membership.voters.get(self.node):
            self.own_vote_changed()

    # --- effects ----------------------------------------------------------------------------------------------------------------

    def send(self, to: NodeId, message: Message) -> None:
        """Queue a consensus message for the node `to`. It may be sent at once, without waiting for pending disk writes."""
        self.messages.append(Outgoing(to, message))

    def send_after(self, to: NodeId, message: Message) -> None:
        """Queue a message that may be sent only after everything that this node has stored so far is durable."""
        self.messages_after.append(Outgoing(to, message))

    def broadcast(self, to: Iterable[NodeId], message: Message) -> None:
        """Queue the same message for several nodes."""
        for node in to:
            self.messages.append(Outgoing(node, message))

    def set_backpressure(self, on: bool) -> None:
        """Set whether too many writes are waiting for the disk. If so, this node stores and proposes no log entries."""
        self.has_backpressure = on

    def prefer_others(self, on: bool) -> None:
        """Set whether this node should lead only if no other voter can."""
        self.prefers_others = on

    def set_has_waiters(self, on: bool) -> None:
        """Set whether clients on this node are waiting for commits, so that the leader reports each commit here immediately.

        The flag reaches the leader in heartbeat replies. Replies that are already queued get it too, because they could otherwise
        arrive after a forwarded client write and make the leader think that no client is waiting.
        """
        if on and not self.has_waiters:
            self.messages = [Outgoing(to, with_waiters(message)) for to, message in self.messages]
        self.has_waiters = on

    def may_store(self) -> bool:
        """Return whether this node may add log entries, which it may not while too many writes are waiting for its disk.

        Entries that it skips meanwhile are retransmitted or fetched later.
        """
        return not self.has_backpressure

    def store(self, entry: Entry) -> None:
        """Add an entry to the log in memory, and queue it for the next disk write."""
        self.log.put(entry)
        self.unsaved.append(entry)
        self.see_ballot(entry.ballot)

    def save_promise(self) -> None:
        """Include the promised ballot in the next disk write, if it has changed since it was last saved."""
        if self.promised != self.saved.promised:
            self.must_save = self.must_sync = True

    # --- disk speed -------------------------------------------------------------------------------------------------------------

    def disk_allowance_ms(self) -> int:
        """Return how long a candidate may need for the disk writes of phase 1: first its own, then those of the other voters.

        Their disks are assumed to be about as slow as this node's.
        """
        return min(2 * self.disk_ms, self.bounds.candidate_disk_ms)

    def grace_ms(self) -> int:
        """Return for how many milliseconds a voter supports no rival of a candidate, so that it can finish Paxos phase 1.

        That is a fixed grace period plus the estimated time for the disk writes of that phase.
        """
        return self.bounds.candidate_grace_ms + self.disk_allowance_ms()

    # --- ballots -------------------------------------------------------------------------------------------------------------

    def see_ballot(self, ballot: Ballot) -> None:
        """Remember a Paxos ballot that this node has seen, so that it picks a higher one when it next runs for leader."""
        if ballot > self.ballot_seen:
            self.ballot_seen = ballot

    def next_ballot(self) -> Ballot:
        """Return a ballot of this node that is higher than every ballot it has seen or promised."""
        return make_ballot(ballot_round(max(self.ballot_seen, self.promised)) + 1, self.node)

    # --- hooks that higher layers implement -------------------------------------------------------------------------------------

    @abstractmethod
    def voter_changed(self, node: NodeId) -> None:
        """Discard the promises and votes of a voter that is being removed, or readmitted after it lost its data."""
        raise NotImplementedError

    @abstractmethod
    def members_changed(self) -> None:
        """Adjust what this node tracks about its peers, after nodes have joined, left, or gained or lost their vote."""
        raise NotImplementedError

    @abstractmethod
    def own_vote_changed(self) -> None:
        """Update this node's role after a membership change has given it the right to vote, or has taken that away."""
        raise NotImplementedError

    @abstractmethod
    def abandon_ballot(self) -> None:
        """Stop leading or campaigning, if this node does either."""
        raise NotImplementedError

    @abstractmethod
    def lose_leader(self) -> None:
        """Forget the current leader."""
        raise NotImplementedError
