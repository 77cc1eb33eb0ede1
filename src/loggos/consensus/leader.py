"""The leader: closing open slots, proposing, counting votes, keeping followers supplied, and knowing when to stop.

Rules: every open slot is closed before anything new, an adopted value keeps its origin, a gap gets a no-op of this ballot
(rule 1); then comes a no-op of its own, and only when that is chosen is the leader settled. It works only on slots up to
its chosen prefix plus the window (rule 4). Votes are bits per slot, at this ballot, of voters in their current life; its
own bit is set only when its own disk has the entry (rule 2). Without answers from a quorum for an election timeout it
steps down (rule 10). Source: van Renesse and Altinbuken, Paxos Made Moderately Complex; Chandra et al., Paxos Made Live;
safety rules 1-6, 10.
"""

from __future__ import annotations

from abc import abstractmethod

from loggos.base.ids import NO_BALLOT, Ballot, Incarnation, NodeId, Slot
from loggos.consensus.acceptor import NO_SLOT
from loggos.consensus.codec import encode_rejoin
from loggos.consensus.core import EngineLimits, Random
from loggos.consensus.disk_lag import DiskLag
from loggos.consensus.election import Campaign
from loggos.consensus.follower import Follower
from loggos.consensus.progress import PeerProgress
from loggos.consensus.types import (
    Accept,
    Accepted,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    Rejoin,
    Resign,
    RestoredState,
    Role,
)


class Leadership:
    """The state of one term."""

    __slots__ = (
        "announced", "ballot", "campaign", "fresh", "heartbeat_due_ms", "max_seen", "next", "own_slot", "peers", "race",
        "rejoining", "settled", "voted", "votes",
    )  # fmt: skip

    def __init__(self, campaign: Campaign, first: Slot, max_seen: Slot, peers: dict[NodeId, PeerProgress], now_ms: int) -> None:
        self.ballot = campaign.ballot
        self.campaign: Campaign | None = campaign  # None once every open slot is closed
        self.next = first  # the slot to be proposed next
        self.max_seen = max_seen  # the highest slot that anyone had accepted
        self.own_slot = NO_SLOT  # of this leader's opening no-op
        self.settled = False
        self.votes: dict[Slot, int] = {}  # bits of voters, by slot proposed and not yet chosen
        self.voted = NO_SLOT  # this leader's disk has everything up to this slot
        self.race = DiskLag(now_ms)
        self.peers = peers
        self.fresh: list[Entry] = []  # proposed since the last Ready
        self.announced = NO_SLOT  # the chosen prefix that followers were last told
        self.heartbeat_due_ms = now_ms
        self.rejoining: dict[NodeId, Incarnation] = {}  # Rejoins proposed in this term


class Leader(Follower):
    """Phase 2 as the proposer sees it."""

    lead: Leadership | None = None

    def __init__(
        self, node: NodeId, restored: RestoredState, *, now_ms: int, random: Random, bounds: EngineLimits = EngineLimits()
    ) -> None:
        super().__init__(node, restored, now_ms=now_ms, random=random, bounds=bounds)
        self.admissions: dict[NodeId, Incarnation] = {}  # voters that came back empty, by the word of the driver

    def is_leading(self) -> bool:
        return self.lead is not None

    def own_ballot(self) -> Ballot:
        return self.lead.ballot if self.lead is not None else NO_BALLOT

    # --- the term's beginning ------------------------------------------------------------------------------------------------

    def promises_changed(self, campaign: Campaign) -> None:
        if self.lead is None:
            if self.has_promise_quorum(campaign):
                self.begin_term(campaign)
        else:
            self.lead.max_seen = max([self.lead.max_seen, *campaign.best])
            self.close_open_slots(self.lead)

    def begin_term(self, campaign: Campaign) -> None:
        first = Slot(self.log.chosen + 1)
        peers = {node: PeerProgress(self.now) for node in self.followers}
        max_seen = max([self.log.chosen, *campaign.best])
        lead = self.lead = Leadership(campaign, first, max_seen, peers, self.now)
        self.role = Role.LEADER
        self.leader, self.leader_ballot = self.node, campaign.ballot
        self.reset_for_new_leader()
        self.close_open_slots(lead)

    def close_open_slots(self, lead: Leadership) -> None:
        """Adopt or fill every open slot that has testimony enough, in order; then open the term with a no-op of its own."""
        campaign = lead.campaign
        while campaign is not None and lead.next <= self.window_end():
            if self.promise_count(campaign, lead.next) < self.quorum:
                return
            if lead.next > lead.max_seen:
                lead.own_slot = lead.next
                self.propose_entry(lead, self.opening_entry(lead))
                campaign = lead.campaign = self.campaign = None
            else:
                adopted = campaign.best.get(lead.next)
                self.propose_entry(lead, self.gap_entry(lead) if adopted is None else self.adopted_entry(lead, adopted))

    def adopted_entry(self, lead: Leadership, accepted: Entry) -> Entry:
        """The value that may be chosen already, at this ballot; its origin is kept (rule 1)."""
        return accepted._replace(ballot=lead.ballot)

    def gap_entry(self, lead: Leadership) -> Entry:
        """A quorum accepted nothing here: a no-op of this leader's (rule 1: its origin is this ballot)."""
        return Entry(lead.next, lead.ballot, lead.ballot, EntryKind.NOOP, b"")

    def opening_entry(self, lead: Leadership) -> Entry:
        return Entry(lead.next, lead.ballot, lead.ballot, EntryKind.NOOP, b"")

    def window_end(self) -> int:
        """Rule 4: the last slot that may be proposed."""
        return self.log.chosen + self.bounds.window_slots

    # --- proposing -----------------------------------------------------------------------------------------------------------

    def can_propose(self) -> bool:
        """Would `propose` take a batch now?"""
        lead = self.lead
        if lead is None or not lead.settled or not self.may_store():
            return False
        return lead.next <= min(self.log.chosen + self.bounds.in_flight_slots, self.window_end())

    def in_flight(self) -> int:
        """How many slots this leader has proposed that are not chosen yet."""
        lead = self.lead
        return lead.next - 1 - self.log.chosen if lead is not None else 0

    def can_propose_config(self, lead: Leadership) -> bool:
        """A change of the membership need not compete with the load for a place in flight."""
        return lead.settled and self.may_store() and lead.next <= self.window_end()

    def propose(self, payload: bytes, kind: EntryKind = EntryKind.DATA) -> bool:
        """Append one batch. False: not the leader, not settled, or as many slots are in flight as may be."""
        lead = self.lead
        if lead is None or not (self.can_propose() or (kind is EntryKind.CONFIG and self.can_propose_config(lead))):
            return False
        assert kind is not EntryKind.NOOP or not payload
        self.propose_entry(lead, Entry(lead.next, lead.ballot, lead.ballot, kind, payload))
        return True

    def propose_entry(self, lead: Leadership, entry: Entry) -> None:
        """Accepts leave at once, overlapping this node's own disk; its own vote waits for that disk."""
        assert entry.slot == lead.next, (entry.slot, lead.next)
        assert entry.ballot == lead.ballot == self.promised, (entry.ballot, lead.ballot, self.promised)
        self.store(entry)
        self.must_sync = True
        lead.fresh.append(entry)
        lead.votes[entry.slot] = 0
        lead.next = Slot(entry.slot + 1)
        self.record_own_vote(entry.slot)

    def record_own_vote(self, slot: Slot) -> None:
        """This node's own vote for `slot` comes with the durability of the next Ready."""
        first = slot if self.own_votes is None else self.own_votes[0]
        self.own_votes = (first, slot)

    def own_votes_durable(self, ballot: Ballot, first: Slot, last: Slot) -> None:
        """A Ready with this leader's own entries is on the disk."""
        if self.lead is not None and self.lead.ballot == ballot:
            self.lead.voted = last
            self.count_votes(self.lead, self.voter_bit[self.node], first, last)

    # --- counting ------------------------------------------------------------------------------------------------------------

    def on_accepted(self, sender: NodeId, incarnation: Incarnation, message: Accepted) -> None:
        lead = self.lead
        if lead is None:
            super().on_accepted(sender, incarnation, message)
            return
        if message.ballot != lead.ballot:
            return
        peer = self.record_contact(lead, sender, incarnation)
        if peer is None:
            return
        peer.chosen = max(peer.chosen, message.chosen)
        if message.first <= max(peer.held, peer.chosen) + 1:
            peer.held = max(peer.held, message.last)
        if message.first <= max(peer.voted, peer.chosen) + 1:
            peer.record_vote(message.last, self.now)
        peer.record_reply(self.now)
        if self.is_current_voter(sender, incarnation):
            self.count_votes(lead, self.voter_bit[sender], message.first, message.last)

    def count_votes(self, lead: Leadership, bit: int, first: Slot, last: Slot) -> None:
        votes = lead.votes
        for slot in range(max(first, self.log.chosen + 1), min(last, lead.next - 1) + 1):
            votes[Slot(slot)] |= bit
        self.advance(lead)

    def advance(self, lead: Leadership) -> None:
        """The chosen prefix grows over slots with a quorum of votes."""
        log = self.log
        while self.is_chosen(lead, Slot(log.chosen + 1)):
            log.choose_next()
            del lead.votes[log.chosen]
        if lead.own_slot and not lead.settled and log.chosen >= lead.own_slot:
            lead.settled = True
        if lead.campaign is not None:
            self.close_open_slots(lead)

    def is_chosen(self, lead: Leadership, slot: Slot) -> bool:
        return lead.votes.get(slot, 0).bit_count() >= self.quorum

    def record_contact(self, lead: Leadership, sender: NodeId, incarnation: Incarnation) -> PeerProgress | None:
        """A follower answered at this ballot. A new life of it starts from nothing."""
        peer = lead.peers.get(sender)
        if peer is None:
            return None
        if peer.incarnation != incarnation:
            if peer.incarnation:
                lead.peers[sender] = peer = PeerProgress(self.now)
            peer.incarnation = incarnation
        if not self.is_recently_active(peer):
            peer.reset_timing()
        peer.heard_ms = self.now
        return peer

    def on_heartbeat_reply(self, sender: NodeId, incarnation: Incarnation, message: HeartbeatReply) -> None:
        lead = self.lead
        if lead is None or message.ballot != lead.ballot:
            return
        peer = self.record_contact(lead, sender, incarnation)
        if peer is None:
            return
        peer.chosen = message.chosen
        peer.held = message.last
        peer.has_waiters = message.has_waiters
        peer.record_reply(self.now)
        if message.read_round > peer.read_round:
            peer.read_round = message.read_round
            self.complete_confirmed_reads(lead)

    # --- supplying -----------------------------------------------------------------------------------------------------------

    def flush_leader(self, lead: Leadership) -> None:
        """What was proposed since the last Ready goes out with the news of what is chosen, or that news alone."""
        if lead.campaign is not None:
            self.close_open_slots(lead)  # a change of the membership that slots waited for may be delivered now, and be void
        chosen = self.log.chosen
        fresh = lead.fresh
        if fresh:
            lead.fresh = []
            for run in self.split_into_messages(fresh):
                accept = Accept(lead.ballot, run, chosen)
                for node, peer in lead.peers.items():
                    if self.is_in_window(peer, run[0].slot):
                        self.send(node, accept)
                        peer.record_sent(run[-1].slot, self.now)
            self.send_own_vote(lead)
            lead.announced = chosen
        elif lead.announced < chosen:
            self.announce(lead)

    def is_in_window(self, peer: PeerProgress, slot: int) -> bool:
        """Is the slot within the follower's window? One that lags further fetches what is chosen first."""
        return slot <= peer.chosen + self.bounds.window_slots or not peer.incarnation

    def send_own_vote(self, lead: Leadership) -> None:
        """Where a follower and its leader are a quorum, a follower at which somebody waits hears of its leader's votes as the
        leader hears of its: both know at the same time that a slot is chosen. Each vote is for all slots that are open, so
        that one that was lost, or not told, leaves no gap."""
        if self.two_are_a_quorum():
            vote = Accepted(lead.ballot, Slot(self.log.chosen + 1), Slot(lead.next - 1), self.log.chosen)
            for node in self.other_voters:
                peer = lead.peers[node]
                if peer.has_waiters and self.may_count(node, peer):
                    peer.told = vote.last
                    self.send_after(node, vote)

    def announce(self, lead: Leadership) -> None:
        """Followers hear at once what is chosen, if anybody there waits for it and they do not find out by themselves."""
        chosen = lead.announced = self.log.chosen
        news = Accept(lead.ballot, (), chosen)
        for node, peer in lead.peers.items():
            if peer.has_waiters and min(peer.voted, peer.told, lead.voted) < chosen:
                self.send(node, news)

    def peer_has_waiters(self, node: NodeId) -> None:
        """Somebody at a peer has begun to wait."""
        peer = self.lead.peers.get(node) if self.lead is not None else None
        if peer is not None:
            peer.has_waiters = True

    def split_into_messages(self, entries: list[Entry]) -> list[tuple[Entry, ...]]:
        """Consecutive entries in messages of bounded size."""
        found: list[tuple[Entry, ...]] = []
        run: list[Entry] = []
        size = 0
        for entry in entries:
            size += len(entry.payload)
            if run and size > self.bounds.entries_bytes:
                found.append(tuple(run))
                run, size = [], len(entry.payload)
            run.append(entry)
        return [*found, tuple(run)]

    def heartbeat(self, lead: Leadership) -> None:
        lead.heartbeat_due_ms = self.now + self.bounds.heartbeat_ms
        lead.announced = self.log.chosen
        heard, unreachable = (Heartbeat(lead.ballot, self.log.chosen, self.read_round(), told) for told in (True, False))
        for node, peer in lead.peers.items():
            self.send(node, heard if self.is_recently_active(peer) else unreachable)

    def retransmit(self, lead: Leadership) -> None:
        """Open slots that a follower in contact seems to lack, a small piece of them; what is chosen it fetches by itself."""
        bounds = self.bounds
        for node, peer in lead.peers.items():
            wait_ms = self.retransmit_wait_ms(peer)
            if self.now - peer.patient_ms < wait_ms or not self.is_recently_active(peer):
                continue
            first = max(peer.held, self.log.chosen) + 1
            if first < lead.next and self.is_in_window(peer, first):
                peer.patient_ms = self.now
                peer.backoff_ms = min(2 * wait_ms, bounds.retransmit_backoff_ms)
                entries = self.log.since(first, lead.next - 1, bounds.retransmit_bytes)
                self.send(node, Accept(lead.ballot, entries, self.log.chosen))

    def retransmit_wait_ms(self, peer: PeerProgress) -> int:
        """How long an answer is waited for: a few times what answers took lately, for on a slow way copies only queue before
        what is on its way already; and longer after each repeat that had no effect."""
        bounds = self.bounds
        return max(bounds.retransmit_ms, peer.backoff_ms, min(3 * peer.took_ms, bounds.retransmit_backoff_ms))

    def is_recently_active(self, peer: PeerProgress) -> bool:
        return self.now - peer.heard_ms < self.bounds.election_timeout_ms

    # --- the clock -----------------------------------------------------------------------------------------------------------

    def tick_leader(self, lead: Leadership) -> None:
        if not self.has_active_quorum(lead):
            self.step_down("no answers from a quorum")
            return
        if lead.settled:
            lead.race.update(lead.voted, self.log.chosen, self.now)
        if lead.campaign is not None and self.now >= self.election_due_ms:
            self.send_prepares(lead.campaign)
        if self.now >= lead.heartbeat_due_ms:
            self.heartbeat(lead)
        self.retransmit(lead)
        if self.admissions:
            self.admit_caught_up(lead)

    def disk_late_ms(self) -> int:
        """For how long the cell has gone on without this leader's disk, less twice what the disks of the quorum that chose take
        themselves; 0 if it has not."""
        lead = self.lead
        if lead is None or not lead.race.late_ms:
            return 0
        took_ms = sorted([lead.peers[node].vote_took_ms for node in self.other_voters])[: self.quorum]
        return max(0, lead.race.late_ms - 2 * max(took_ms, default=0))

    def has_active_quorum(self, lead: Leadership) -> bool:
        """Check-quorum: did voters enough, this one included, answer within an election timeout?"""
        heard = 1
        for node in self.other_voters:
            peer = lead.peers[node]
            if self.is_recently_active(peer) and self.may_count(node, peer):
                heard += 1
        return heard >= self.quorum

    def may_count(self, node: NodeId, peer: PeerProgress) -> bool:
        """Is it a voter in its current life, as far as this node knows?"""
        return not peer.incarnation or self.is_current_voter(node, peer.incarnation)

    # --- lost voters ---------------------------------------------------------------------------------------------------------

    def admit(self, node: NodeId, incarnation: Incarnation) -> None:
        """The driver says: this voter came back empty under a new incarnation. Whoever leads proposes its Rejoin once it has
        caught up."""
        member = self.membership.voters.get(node)
        if member is None or member.incarnation == incarnation or node == self.node:
            self.admissions.pop(node, None)
        else:
            self.admissions[node] = incarnation

    def admit_caught_up(self, lead: Leadership) -> None:
        for node, incarnation in sorted(self.admissions.items()):
            if self.membership.voters[node].incarnation == incarnation:
                del self.admissions[node]
            elif lead.rejoining.get(node) == incarnation or not self.has_caught_up(lead, node, incarnation):
                continue
            elif self.propose(encode_rejoin(Rejoin(node, incarnation)), EntryKind.CONFIG):
                lead.rejoining[node] = incarnation

    def has_caught_up(self, lead: Leadership, node: NodeId, incarnation: Incarnation) -> bool:
        peer = lead.peers[node]
        near = peer.chosen + self.bounds.in_flight_slots >= self.log.chosen
        return peer.incarnation == incarnation and self.is_recently_active(peer) and near

    # --- the term's end ------------------------------------------------------------------------------------------------------

    def step_down(self, reason: str) -> None:
        """Give up leading or standing; the followers are told, so that they need not wait for silence."""
        if self.lead is not None:
            self.broadcast(self.lead.peers, Resign(self.lead.ballot))
        if self.lead is not None or self.campaign is not None:
            self.abandon_ballot()
            self.lose_leader()
            self.election_due_ms = self.now + self.election_timeout_ms

    def abandon_ballot(self) -> None:
        if self.lead is not None:
            self.fail_reads(self.lead)
            self.lead = None
        self.campaign = None
        self.own_votes = None
        if self.role in (Role.LEADER, Role.CANDIDATE):
            self.role = Role.FOLLOWER

    def peer_lost(self, node: NodeId) -> None:
        super().peer_lost(node)
        if self.lead is not None and node in self.lead.peers:
            self.lead.peers[node].reset_timing()  # what was on its way is lost, and the way may be another

    def voter_changed(self, node: NodeId) -> None:
        super().voter_changed(node)
        if self.lead is not None:
            bit = ~self.voter_bit.get(node, 0)
            for slot in self.lead.votes:
                self.lead.votes[slot] &= bit

    def config_delivered(self) -> None:
        """A change of the membership holds from here on: slots that waited for it may be closed, promises may be wanted again."""
        lead = self.lead
        if lead is not None and lead.campaign is not None:
            self.election_due_ms = self.now
            self.close_open_slots(lead)

    # --- hooks ---------------------------------------------------------------------------------------------------------------

    @abstractmethod
    def read_round(self) -> int:
        raise NotImplementedError

    @abstractmethod
    def complete_confirmed_reads(self, lead: Leadership) -> None:
        raise NotImplementedError

    @abstractmethod
    def fail_reads(self, lead: Leadership) -> None:
        raise NotImplementedError
