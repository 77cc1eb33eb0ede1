"""Who learns is each node's configuration: a snapshot, which may be older, takes no learner away."""

from __future__ import annotations

from loggos.base.ids import Ballot, Incarnation, NodeId, Slot
from loggos.consensus.engine import Engine, EngineLimits
from loggos.consensus.paxos.engine import Paxos
from loggos.consensus.types import Membership, Voter
from tests.consensus.harness import World

VOTERS = {NodeId(node): Voter(Incarnation(1), Slot(1)) for node in (1, 2, 3)}


def test_a_node_keeps_its_learners_over_a_snapshot_that_does_not_know_them(engine_type: type[Engine]) -> None:
    world = World(seed=2, learners=[4], engine=engine_type, bounds=EngineLimits())
    engine = world.nodes[NodeId(1)].engine
    engine.snapshot_installed(Slot(9), Membership(VOTERS, {NodeId(5): Incarnation(0)}), Ballot(0))
    assert dict(engine.membership.voters) == VOTERS
    assert sorted(engine.membership.learners) == [4, 5]
    assert engine.applied_state().membership == engine.membership, "the next snapshot knows them"
    if isinstance(engine, Paxos):
        assert engine.followers == [2, 3, 4, 5]
    else:
        assert engine.configuration == engine.membership


def test_a_voter_never_becomes_a_learner() -> None:
    membership = Membership(VOTERS, {}).with_learners({NodeId(3): Incarnation(0), NodeId(4): Incarnation(0)})
    assert list(membership.learners) == [4] and membership.quorum == 2


def test_learners_follow_the_log_but_neither_count_nor_lead(engine_type: type[Engine]) -> None:
    world = World(learners=[4, 5], engine=engine_type)
    leader = world.elect()
    assert world.propose(leader, b"with a quorum")
    world.run(100)
    for node in VOTERS.keys() - {leader.node}:
        world.crash(node)
    assert world.propose(leader, b"without one")
    context = world.request_read(leader)
    world.run(2_000)
    assert world.leader() is None and leader.reads == [(context, -1)]
    assert all(node.state == [b"with a quorum"] for node in world.nodes.values())
