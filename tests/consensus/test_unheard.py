"""A follower that the leader does not hear: notified by heartbeats, it counts as leaderless for its services and leaves the
cluster in peace."""

from __future__ import annotations

from loggos.base.ids import Incarnation, NodeId, Slot, make_ballot
from loggos.base.limits import ELECTION_TIMEOUT_MS, HEARTBEAT_MS, UNREACHABLE_GRACE_MS
from loggos.consensus.engine import Engine
from loggos.consensus.paxos.engine import Paxos
from loggos.consensus.paxos.messages import Heartbeat, PreVote
from loggos.consensus.raft import messages as raft
from loggos.consensus.types import Message, Role
from tests.consensus.harness import Node, World
from tests.consensus.test_scenarios import drain, lone

INCARNATION = Incarnation(1)
BALLOT = make_ballot(2, NodeId(2))


def heartbeat(engine_type: type[Engine], *, is_reachable: bool) -> Message:
    """Return the heartbeat of a leader with an empty log."""
    if engine_type is Paxos:
        return Heartbeat(BALLOT, Slot(0), 0, is_reachable)
    return raft.Heartbeat(term=2, prev_index=0, prev_term=0, commit=0, attempt=0, read_round=0, is_reachable=is_reachable)


def cut_to_leader(world: World) -> tuple[Node, Node]:
    """A leader, and a follower of which nothing reaches it."""
    leader = world.elect()
    victim = next(node for node in world.nodes.values() if node is not leader)
    world.run(200)
    assert victim.engine.status().is_reachable and victim.engine.status().leader == leader.node
    world.cut[(victim.node, leader.node)] = True
    return leader, victim


def test_a_follower_detects_a_one_way_partition_and_starts_no_election(engine_type: type[Engine]) -> None:
    world = World(seed=3, engine=engine_type)
    leader, victim = cut_to_leader(world)
    ballot = leader.engine.status().ballot
    other = next(node for node in world.nodes.values() if node not in (leader, victim))
    world.run(ELECTION_TIMEOUT_MS - 2 * HEARTBEAT_MS)
    assert victim.engine.status().is_reachable, "an election timeout has not passed"
    world.run(3 * HEARTBEAT_MS + UNREACHABLE_GRACE_MS + HEARTBEAT_MS)
    assert not victim.engine.status().is_reachable and other.engine.status().is_reachable and leader.engine.status().is_reachable
    victim.sent.clear()
    world.run(5_000)
    status = victim.engine.status()
    assert (status.role, status.leader, status.ballot, status.is_reachable) == (Role.FOLLOWER, leader.node, ballot, False)
    assert not any(isinstance(message, PreVote | raft.RequestVote) for _, message in victim.sent)
    assert leader.engine.status().settled and leader.engine.status().ballot == ballot


def test_a_follower_keeps_applying_during_a_one_way_partition_and_recovers_after_it(engine_type: type[Engine]) -> None:
    world = World(seed=4, engine=engine_type)
    leader, victim = cut_to_leader(world)
    world.run(1_000)
    assert not victim.engine.status().is_reachable
    assert world.propose(leader, b"meanwhile")
    world.run(200)
    assert victim.state == [b"meanwhile"]
    world.cut.clear()
    world.run(3 * HEARTBEAT_MS)
    assert victim.engine.status().is_reachable and victim.engine.status().leader == leader.node


def test_its_votes_count_if_they_arrive(engine_type: type[Engine]) -> None:
    """The leader is asked to distrust what it hears of it: nothing in how votes are counted asks."""
    world = World(seed=5, engine=engine_type)
    leader, victim = cut_to_leader(world)
    world.run(1_000)
    other = next(node for node in world.nodes.values() if node not in (leader, victim))
    world.isolate(other.node)
    world.cut[(victim.node, leader.node)] = False
    assert not victim.engine.status().is_reachable
    assert world.propose(leader, b"two of three")
    world.flush()
    assert leader.state == [b"two of three"]


def test_barriers_that_it_asked_for_are_refused_at_once(engine_type: type[Engine]) -> None:
    world = World(seed=6, engine=engine_type)
    _, victim = cut_to_leader(world)
    context = world.request_read(victim)
    world.run(ELECTION_TIMEOUT_MS + UNREACHABLE_GRACE_MS + 3 * HEARTBEAT_MS)
    assert victim.reads == [(context, Slot(-1))]


def test_a_follower_ignores_reports_of_unreachability_within_the_grace_period(engine_type: type[Engine]) -> None:
    """A follower that stood still is notified too, by heartbeats older than its answers."""
    follower = lone(node=3, engine=engine_type)
    follower.tick(1_000)
    for received in (True, False, False, False):
        follower.step(NodeId(2), INCARNATION, heartbeat(engine_type, is_reachable=received))
    assert follower.status().is_reachable
    follower.tick(1_050)
    follower.step(NodeId(2), INCARNATION, heartbeat(engine_type, is_reachable=True))
    follower.tick(1_000 + UNREACHABLE_GRACE_MS)
    follower.step(NodeId(2), INCARNATION, heartbeat(engine_type, is_reachable=False))
    assert follower.status().is_reachable, "it was heard in between"


def test_the_news_reaches_the_driver_and_ends_with_the_leader(engine_type: type[Engine]) -> None:
    follower = lone(node=3, engine=engine_type)
    for now_ms in (1_000, 1_000 + UNREACHABLE_GRACE_MS):
        follower.tick(now_ms)
        follower.step(NodeId(2), INCARNATION, heartbeat(engine_type, is_reachable=False))
    assert [ready.status.is_reachable for ready in drain(follower) if ready.status is not None][-1] is False
    follower.peer_lost(NodeId(2))
    reported = [ready.status for ready in drain(follower) if ready.status is not None][-1]
    assert (reported.leader, reported.is_reachable) == (0, True)
