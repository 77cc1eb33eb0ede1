"""The values that the Paxos engine exchanges with its peers and with the code that does its I/O: entries, messages and `Ready`.

All of them are immutable, and payloads are opaque bytes. A message does not name its sender; the caller passes the sender to the
engine's `step`. Sequences of entries have consecutive slots unless stated otherwise.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

from loggos.base.ids import Ballot, Incarnation, NodeId, Slot


class EntryKind(IntEnum):
    """What a log entry holds: a no-op, a batch of commands, or a membership change."""

    NOOP = 0  # fills a gap or opens a leader's term; the payload is empty
    DATA = 1  # one batch of commands, opaque
    CONFIG = 2  # a membership change: an encoded Rejoin, or a whole Membership (codec.py)


class Entry(NamedTuple):
    """One entry of the replicated log: a payload that was accepted in a slot at a Paxos ballot.

    `origin` is the ballot that first proposed it, and stays the same when a later leader proposes it again (safety rule 1).
    """

    slot: Slot
    ballot: Ballot  # the ballot at which it was last accepted
    origin: Ballot
    kind: EntryKind
    payload: bytes


class HardState(NamedTuple):
    """An acceptor's durable state apart from its entries: its promised ballot, and a slot up to which all are known chosen."""

    promised: Ballot
    chosen: Slot


class Voter(NamedTuple):
    """A voter in the membership. `incarnation` identifies its data directory, and changes when the voter loses its data.

    Only votes under this incarnation count, and only for slots from `vouches_from` on (safety rule 6).
    """

    incarnation: Incarnation
    vouches_from: Slot


class Membership(NamedTuple):
    """The set of a cluster's nodes: voters, and learners, which follow the log without voting. Every snapshot stores it."""

    voters: dict[NodeId, Voter]
    learners: dict[NodeId, Incarnation]
    version: Slot = Slot(0)  # the slot of the entry that last changed the members; 0 while they are those of the first start
    details: bytes = b""  # opaque to the engine; the driver keeps the members' addresses here

    @property
    def quorum(self) -> int:
        """The number of voters that form a majority."""
        return len(self.voters) // 2 + 1

    def with_learners(self, learners: dict[NodeId, Incarnation]) -> Membership:
        """Return this membership with further learners.

        Until the members first change, learners come from each node's configuration, so a snapshot may predate them. After that
        only the log counts, and the membership is returned as it is.
        """
        if self.version:
            return self
        added = {node: learners[node] for node in sorted(learners) if node not in self.voters and node not in self.learners}
        return Membership(self.voters, {**self.learners, **added})


class Rejoin(NamedTuple):
    """A membership change that readmits voter `node` after it lost its data. `incarnation` identifies its new data directory."""

    node: NodeId
    incarnation: Incarnation


# --- messages ------------------------------------------------------------------------------------------------------------


class PreVote(NamedTuple):
    """Asks whether the receiver would promise `ballot`, without changing any state, as in Raft's pre-vote.

    `chosen` is the sender's chosen prefix.
    """

    ballot: Ballot
    chosen: Slot


class PreVoteReply(NamedTuple):
    """The reply to a PreVote. A voter also sends it in reply to a repeated Prepare while it is still writing its promise."""

    ballot: Ballot
    granted: bool
    promised: Ballot  # the replier's promise, so that the candidate can pick a higher round
    leader: NodeId  # the leader that the replier knows, or 0
    chosen: Slot = Slot(0)  # the replier's chosen prefix; a candidate that is behind it fetches


class Prepare(NamedTuple):
    """Paxos phase 1a: asks a voter to promise `ballot` for every slot from `first` on."""

    ballot: Ballot
    first: Slot


class Promise(NamedTuple):
    """Phase 1b. `entries` are all entries accepted from `first` on; they may have gaps, and those up to `chosen` are chosen.

    A missing slot means that the replier accepted nothing there if the slot is at least `vouches_from`; it may have lost
    its data for earlier slots. Slots up to `compacted` are chosen and dropped, so a proposer that is behind that point must give
    up and catch up first (safety rule 3).

    A large promise is sent in parts. This part covers the slots from `first` to `upto`, and the next begins at `upto` + 1. In the
    last part `upto` is 0, which means unbounded.
    """

    ballot: Ballot
    first: Slot
    entries: tuple[Entry, ...]
    chosen: Slot
    compacted: Slot
    vouches_from: Slot
    upto: Slot = Slot(0)


class Accept(NamedTuple):
    """Phase 2a for consecutive slots. It also announces that all slots up to `chosen` are chosen (safety rule 3).

    Without entries it is only that announcement, and gets no reply.
    """

    ballot: Ballot
    entries: tuple[Entry, ...]  # each with .ballot == ballot
    chosen: Slot


class Accepted(NamedTuple):
    """Phase 2b: the slots from `first` to `last` are durable on the sender at `ballot`. `chosen` is its chosen prefix.

    Acceptors send it to the leader. The leader, which is an acceptor too, sends it to followers that can use it (learner.py).
    """

    ballot: Ballot
    first: Slot
    last: Slot
    chosen: Slot


class Nack(NamedTuple):
    """A voter's rejection of `ballot`, because it has promised the higher ballot `promised`."""

    ballot: Ballot
    promised: Ballot


class Heartbeat(NamedTuple):
    """The leader's heartbeat, which also announces that all slots up to `chosen` are chosen.

    `read_round` numbers the latest leadership check for linearizable reads; the follower echoes it.

    `is_reachable` is False if the leader has received nothing from this follower within an election timeout.
    """

    ballot: Ballot
    chosen: Slot
    read_round: int
    is_reachable: bool = True


class HeartbeatReply(NamedTuple):
    """A follower's reply to a heartbeat. It confirms the leadership, also for the linearizable reads numbered `read_round`.

    `chosen` is the follower's chosen prefix, and it holds all later slots up to `last` at this ballot, so that the leader can
    send what is missing. `has_waiters` means that its clients are waiting, so the leader must announce each commit at once.
    """

    ballot: Ballot
    chosen: Slot
    last: Slot
    read_round: int
    has_waiters: bool = True


class Fetch(NamedTuple):
    """A lagging node's request for the chosen entries from slot `first` on."""

    first: Slot


class Learn(NamedTuple):
    """The reply to a lagging node's Fetch: chosen entries from the requested slot on, and the sender's chosen prefix."""

    entries: tuple[Entry, ...]
    chosen: Slot


class ReadIndex(NamedTuple):
    """A follower's request for the slot that it must apply before a linearizable read. The reply echoes the id `context`."""

    context: int


class ReadIndexReply(NamedTuple):
    """The leader's reply to ReadIndex: every write acknowledged before the request is in a slot up to `slot`; -1 is a failure."""

    context: int
    slot: int


class SnapshotOffer(NamedTuple):
    """The reply to a request for entries that are already compacted: the sender will stream a snapshot that covers `slot`."""

    ballot: Ballot
    slot: Slot


class Resign(NamedTuple):
    """The leader of `ballot` has stepped down (hung disk, no quorum, shutdown), so its followers need not wait for a timeout."""

    ballot: Ballot


Message = (
    PreVote
    | PreVoteReply
    | Prepare
    | Promise
    | Accept
    | Accepted
    | Nack
    | Heartbeat
    | HeartbeatReply
    | Fetch
    | Learn
    | ReadIndex
    | ReadIndexReply
    | SnapshotOffer
    | Resign
)


class Outgoing(NamedTuple):
    """A consensus message that is waiting to be sent, and the id of the node that it is for."""

    to: NodeId
    message: Message


class Role(IntEnum):
    """A node's role in consensus: non-voting learner, follower, candidate or leader."""

    LEARNER = 0  # follows without voting: a configured learner, or a voter whose Rejoin is not chosen yet
    FOLLOWER = 1
    CANDIDATE = 2
    LEADER = 3  # phase 1 is complete; it may still be closing open slots


class Status(NamedTuple):
    """A node's consensus role, its leader and its log positions, for status output, metrics and services."""

    role: Role
    leader: NodeId  # 0 if none is known
    ballot: Ballot  # the promised ballot
    chosen: Slot
    applied: Slot
    last: Slot  # the highest slot with an entry on this node
    first: Slot  # the lowest slot that is still held as an entry
    settled: bool  # this node leads and its first own entry is chosen, so it serves reads and writes
    is_reachable: bool = True  # False if the leader receives nothing from this node, or if applying is paused


class Ready(NamedTuple):
    """The I/O that the Paxos engine asks its caller to do next, as in etcd's Raft: what to write, send and apply.

    The package docstring lists the caller's duties.
    """

    number: int  # Readys are numbered consecutively
    hard_state: HardState | None = None  # to persist together with `entries`, unless None
    entries: tuple[Entry, ...] = ()  # to persist; may have gaps, and may overwrite earlier slots at a higher ballot
    must_sync: bool = False  # whether the write must be durable before `persisted(number)` is called
    messages: tuple[Outgoing, ...] = ()  # may be sent at once
    messages_after: tuple[Outgoing, ...] = ()  # may be sent only after this Ready is durable
    committed: tuple[Entry, ...] = ()  # to apply in slot order; superseded entries have the kind NOOP
    send_snapshot: tuple[NodeId, ...] = ()  # the peers to which the driver must stream a snapshot
    reads: tuple[tuple[int, Slot], ...] = ()  # (context, slot): the barrier passes once `slot` is applied; -1 if it failed
    status: Status | None = None  # set if the role, leader, promise, `settled` or `is_reachable` has changed


@dataclass(frozen=True, slots=True)
class RestoredState:
    """The consensus state that a node found on disk at startup, from which its Paxos engine continues.

    `entries` may have gaps and may extend beyond `hard_state.chosen`.
    """

    hard_state: HardState
    snapshot_slot: Slot
    membership: Membership
    entries: tuple[Entry, ...] = ()
    incarnation: Incarnation = field(default=Incarnation(1))
    origin_applied: Ballot = field(default=Ballot(0))  # whose entries take effect after snapshot_slot, or 0 (learner.py)
