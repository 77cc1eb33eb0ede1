"""A Raft cluster whose elections and deliveries a test dictates. Time stands still, and each message has one entry."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from loggos.base.ids import NodeId
from loggos.consensus.engine import EngineLimits
from loggos.consensus.raft.engine import Raft
from loggos.consensus.raft.log import Term
from loggos.consensus.raft.messages import Appended, AppendEntries, RequestVote, VoteReply
from loggos.consensus.types import Message
from tests.consensus.harness import Node, Packet, World

SINGLE_ENTRIES = EngineLimits(entries_bytes=1, learn_bytes=1)


def is_vote(message: Message) -> bool:
    return isinstance(message, RequestVote | VoteReply) and not message.is_pre_vote


def has_entries(message: Message) -> bool:
    return isinstance(message, AppendEntries) and bool(message.entries)


class Script(World):
    """A scripted Raft cluster. At the start, node 1 leads in term 1, and every node has applied its no-op at index 1."""

    def __init__(
        self, engine: type[Raft] = Raft, voters: int = 3, learners: Iterable[int] = (), bounds: EngineLimits = SINGLE_ENTRIES
    ) -> None:
        super().__init__(0, range(1, voters + 1), learners, engine=engine, bounds=bounds)
        assert self.campaign(1, term=1, asking=self.nodes)
        self.replicate(1, to=self.nodes)

    def __getitem__(self, node: int) -> Node:
        return self.nodes[NodeId(node)]

    def terms(self, node: int) -> list[int]:
        """Return the term of each entry in a node's log, as the dissertation's figures show it."""
        return [entry.origin for entry in self[node].engine.log.entries.values()]

    def exchange(self, *nodes: int, only: Callable[[Message], bool]) -> list[Packet]:
        """Deliver the matching messages among these nodes until none is left. Remove and return all other packets."""
        withheld = []
        while self.network:
            packet = self.network.pop(0)
            if packet.sender in nodes and packet.to in nodes and only(packet.message):
                self.deliver(packet)
            else:
                withheld.append(packet)
        return withheld

    def start_election(self, node: int, term: int) -> None:
        """Make a node a candidate in `term`, as if it had lost the elections before. Messages in transit are lost."""
        self.network.clear()
        self[node].engine.observe_term(Term(term - 1))
        self[node].engine.start_election()
        self[node].pump()
        assert self[node].engine.term == term

    def campaign(self, node: int, *, term: int, asking: Iterable[int]) -> bool:
        """Return whether a node wins an election that only these voters take part in. Its no-op reaches none of them."""
        self.start_election(node, term)
        self.exchange(node, *asking, only=is_vote)
        return self[node].engine.is_leading()

    def delayed_vote(self, node: int, *, term: int, voter: int) -> Packet:
        """Start an election, and return a voter's vote instead of delivering it."""
        self.start_election(node, term)
        withheld = self.exchange(node, voter, only=lambda message: isinstance(message, RequestVote))
        (vote,) = [packet for packet in withheld if packet.sender == voter]
        assert vote.message.granted
        return vote

    def replicate(self, leader: int, *, to: Iterable[int], upto: int | None = None) -> None:
        """Let a leader send its log, or the part up to an index, and its commit index to these nodes only."""

        def passes(message: Message) -> bool:
            if isinstance(message, AppendEntries) and upto is not None:
                return message.prev_index + len(message.entries) <= upto
            return not isinstance(message, RequestVote)

        engine = self[leader].engine
        for _ in range(2):  # The second heartbeat carries the commit index that results from the first.
            if engine.lead is not None:
                engine.heartbeat(engine.lead)
                self[leader].pump()
                self.exchange(leader, *to, only=passes)

    def commit_unannounced(self, leader: int, *followers: int) -> None:
        """Deliver the entries in transit and their acknowledgements, but not the resulting commit index."""
        self.exchange(leader, *followers, only=lambda message: isinstance(message, Appended) or has_entries(message))
        assert all(self[follower].slot < self[leader].slot for follower in followers)

    def write(self, leader: int, *payloads: bytes) -> None:
        for payload in payloads:
            assert self.propose(self[leader], payload)

    def change(self, leader: int, voters: Iterable[int]) -> bool:
        """Return whether the leader appends a configuration with these voters, in which all other nodes are learners."""
        is_appended = self[leader].engine.change_members([NodeId(node) for node in voters], self.disks, b"", b"")
        self[leader].pump()
        return is_appended

    def stall_disk(self, node: int) -> None:
        self.held[NodeId(node)] = True

    def restart(self, node: int) -> None:
        """Crash a node, which loses its pending writes, and start it with a working disk."""
        self.crash(node)
        self.held.pop(NodeId(node), None)
        self.start(node)

    def heal_and_read_log(self) -> list[bytes]:
        """End all faults, check that the cluster takes another write, and return the batches that all applied before it."""
        self.held.clear()
        self.cut.clear()
        for node in self.nodes.values():
            node.persist()
        self.run(1_500)
        leader = self.elect()
        self.write(leader.node, b"last")
        self.flush()
        self.check_converged()
        assert leader.state[-1] == b"last"
        return leader.state[:-1]


def diverged(engine: type[Raft] = Raft) -> Script:
    """Return a cluster in which the stale leader, node 1, has three uncommitted entries that conflict with node 2's log."""
    script = Script(engine)
    script.write(1, b"lost 2", b"lost 3", b"lost 4")
    assert script.campaign(2, term=2, asking=[3])
    script.replicate(2, to=[3])
    script.write(2, b"kept")
    script.replicate(2, to=[3])
    assert [script.terms(node) for node in (1, 2, 3)] == [[1, 1, 1, 1], [1, 2, 2], [1, 2, 2]]
    return script
