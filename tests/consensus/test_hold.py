"""A node whose state machine takes nothing, for a snapshot is about to replace it."""

from __future__ import annotations

from loggos.base.ids import NO_NODE
from loggos.base.limits import ELECTION_TIMEOUT_MS
from loggos.consensus.engine import Engine
from tests.consensus.harness import World


def test_a_node_with_apply_paused_replicates_but_delivers_nothing_until_resumed(engine_type: type[Engine]) -> None:
    world = World(seed=3, engine=engine_type)
    leader = world.elect()
    held = next(node for node in world.nodes.values() if node is not leader)
    world.run(200)
    held.engine.pause_apply(True)
    assert world.propose(leader, b"meanwhile")
    world.run(200)
    assert held.state == [] and held.engine.status().chosen == leader.engine.status().chosen
    assert not held.engine.status().is_reachable, "its services have no leader"
    held.engine.pause_apply(False)
    world.run(200)
    assert held.state == [b"meanwhile"] and held.engine.status().is_reachable


def test_a_node_with_apply_paused_does_not_lead(engine_type: type[Engine]) -> None:
    world = World(seed=4, engine=engine_type)
    first = world.elect()
    world.run(200)
    first.engine.pause_apply(True)
    world.run(3 * ELECTION_TIMEOUT_MS)
    second = world.leader()
    assert second is not None and second is not first
    for node in world.nodes.values():
        if node is not first:
            node.engine.pause_apply(True)
    world.run(3 * ELECTION_TIMEOUT_MS)
    assert world.leader() is None
    first.engine.pause_apply(False)
    world.run(3 * ELECTION_TIMEOUT_MS)
    assert world.leader() is first


def test_a_leader_that_pauses_apply_no_longer_names_itself_as_the_leader(engine_type: type[Engine]) -> None:
    leader = World(engine=engine_type).elect()
    leader.engine.pause_apply(True)
    assert leader.engine.status().leader == NO_NODE
