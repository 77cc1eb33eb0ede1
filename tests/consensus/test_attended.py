"""Where nobody waits, a follower is not informed at once what is chosen: it learns that with the next entries or heartbeat."""

from __future__ import annotations

import pytest

from loggos.base.errors import PeerError
from loggos.base.ids import Ballot, NodeId, Slot
from loggos.base.limits import HEARTBEAT_MS
from loggos.consensus.engine import Engine
from loggos.consensus.paxos.messages import CODEC, Accept, Heartbeat, HeartbeatReply
from loggos.consensus.raft import messages as raft
from loggos.consensus.types import Message
from tests.consensus.harness import Node, World


def with_an_idle_follower(engine_type: type[Engine], seed: int = 1) -> tuple[World, Node, Node, Node]:
    """A settled leader that has heard that nobody waits at one follower, that one, and another; all have learned everything."""
    world = World(seed=seed, engine=engine_type)
    leader = world.elect()
    idle, busy = [node for node in world.nodes.values() if node is not leader]
    idle.engine.set_has_waiters(False)
    world.run(2 * HEARTBEAT_MS)
    assert leader.slot == idle.slot == busy.slot
    leader.sent.clear()
    return world, leader, idle, busy


def reported(leader: Node, to: Node, kinds: tuple[type, ...]) -> list[Message]:
    """What it was notified of choices, oldest first."""
    return [message for receiver, message in leader.sent if receiver == to.node and isinstance(message, kinds)]


def empty_accepts(leader: Node, to: Node) -> int:
    return sum(not message.entries for message in reported(leader, to, (Accept, raft.AppendEntries)))


def test_an_idle_follower_gets_no_commit_only_messages(engine_type: type[Engine]) -> None:
    world, leader, idle, busy = with_an_idle_follower(engine_type)
    for number in range(3):
        assert world.propose(leader, b"%d" % number)
        world.flush()
        assert leader.state == busy.state == [b"%d" % each for each in range(number + 1)]
        assert idle.state == [b"%d" % each for each in range(number)], "what the entries said: all but the last"
    assert empty_accepts(leader, idle) == 0


def test_an_idle_follower_learns_of_a_commit_from_the_next_heartbeat(engine_type: type[Engine]) -> None:
    world, leader, idle, _ = with_an_idle_follower(engine_type)
    assert world.propose(leader, b"x")
    world.flush()
    assert idle.state == []
    began = world.now
    while not reported(leader, idle, (Heartbeat, raft.Heartbeat)):
        world.tick()
        world.flush()
    assert idle.state == [b"x"] and world.now - began <= HEARTBEAT_MS
    assert empty_accepts(leader, idle) == 0


def test_its_votes_count_as_any_others(engine_type: type[Engine]) -> None:
    world, leader, _, busy = with_an_idle_follower(engine_type)
    world.isolate(busy.node)
    assert world.propose(leader, b"x")
    world.flush()
    assert leader.state == [b"x"]


def test_a_follower_with_waiters_learns_of_a_commit_immediately(engine_type: type[Engine]) -> None:
    world, leader, idle, _ = with_an_idle_follower(engine_type)
    leader.engine.peer_has_waiters(idle.node)
    before = world.now
    assert world.propose(leader, b"x")
    world.flush()
    assert idle.state == [b"x"] and world.now == before
    assert empty_accepts(leader, idle) == 0, "it counts the votes itself"


def test_its_own_word_holds_from_the_next_heartbeat_on_either_way(engine_type: type[Engine]) -> None:
    world, leader, idle, _ = with_an_idle_follower(engine_type)
    leader.engine.peer_has_waiters(idle.node)
    world.run(2 * HEARTBEAT_MS)  # it said again that nobody waits
    assert world.propose(leader, b"x")
    world.flush()
    assert idle.state == []
    idle.engine.set_has_waiters(True)
    world.run(2 * HEARTBEAT_MS)
    assert world.propose(leader, b"y")
    world.flush()
    assert idle.state == [b"x", b"y"]


def test_a_queued_reply_reports_a_client_that_has_begun_to_wait(engine_type: type[Engine]) -> None:
    world, leader, idle, _ = with_an_idle_follower(engine_type)
    idle.sent.clear()
    world.run(2 * HEARTBEAT_MS)
    replies = [(to, message) for to, message in idle.sent if hasattr(message, "has_waiters")]
    assert replies and not any(message.has_waiters for _, message in replies)
    idle.engine.messages += replies
    idle.engine.set_has_waiters(True)
    idle.pump()
    world.flush()
    assert leader.engine.lead.peers[idle.node].has_waiters


def test_a_barrier_of_an_unattended_follower_does_not_wait_for_a_heartbeat(engine_type: type[Engine]) -> None:
    world, leader, idle, _ = with_an_idle_follower(engine_type)
    assert world.propose(leader, b"x")
    world.flush()
    before = world.now
    context = world.request_read(idle)
    world.flush()
    assert idle.reads == [(context, leader.slot)] and idle.slot == leader.slot and world.now == before


def test_a_fresh_leader_treats_all_as_attended(engine_type: type[Engine]) -> None:
    world = World(seed=1, learners=[4], engine=engine_type)
    old, idle = world.elect(), world.nodes[NodeId(4)]
    idle.engine.set_has_waiters(False)
    world.run(2 * HEARTBEAT_MS)
    world.crash(old.node)
    leader = world.elect()
    assert leader is not old and leader.engine.lead is not None
    assert all(peer.has_waiters for peer in leader.engine.lead.peers.values()), "until they say otherwise"
    assert empty_accepts(leader, idle) == 1 and idle.slot == leader.slot
    world.run(2 * HEARTBEAT_MS)
    assert [node for node, peer in leader.engine.lead.peers.items() if not peer.has_waiters] == [idle.node]


def test_a_restarted_follower_is_assumed_to_have_waiters(engine_type: type[Engine]) -> None:
    world, leader, idle, _ = with_an_idle_follower(engine_type)
    world.crash(idle.node)
    assert leader.engine.lead is not None and not leader.engine.lead.peers[idle.node].has_waiters
    world.start(idle.node)
    world.run(3 * HEARTBEAT_MS)
    assert leader.engine.lead.peers[idle.node].has_waiters, "its engine begins so"


def test_a_node_that_does_not_lead_takes_no_note(engine_type: type[Engine]) -> None:
    _, leader, idle, busy = with_an_idle_follower(engine_type)
    for node in (idle, busy):
        node.engine.peer_has_waiters(leader.node)
        assert node.engine.ready() is None
    leader.engine.peer_has_waiters(NodeId(9))
    assert leader.engine.ready() is None


@pytest.mark.parametrize("attended", [False, True])
def test_a_heartbeat_reply_round_trips_and_an_invalid_boolean_is_rejected(attended: bool) -> None:
    message = HeartbeatReply(Ballot(258), Slot(7), Slot(9), 3, attended)
    encoded = CODEC.encode(message)
    assert CODEC.decode(encoded) == message
    assert encoded[-1] == attended and len(encoded) == 34
    for wrong in (2, 128, 255):
        with pytest.raises(PeerError, match="invalid boolean"):
            CODEC.decode(encoded[:-1] + bytes((wrong,)))
    with pytest.raises(PeerError):
        CODEC.decode(encoded[:-1])  # as peers of protocol 2 said it
