"""Elections end in one attempt on distant links, and do not wait for a candidate that has gone."""

from __future__ import annotations

from collections import deque

import pytest

from loggos.consensus.raft.messages import RequestVote, VoteReply
from loggos.consensus.types import Role
from tests.consensus.harness import World
from tests.consensus.raft.script import Script


@pytest.mark.parametrize("one_way_ms", [100, 150])
@pytest.mark.parametrize("voters", [3, 5])
def test_a_distant_election_takes_three_round_trips(engine_type, voters, one_way_ms) -> None:
    for seed in range(8):
        world = World(seed, range(1, voters + 1), engine=engine_type)
        leader = world.elect()
        world.run(200)
        world.crash(leader.node)
        deadline_ms = world.now + 6 * one_way_ms + 150
        in_transit = deque()
        while world.leader() is None:
            assert world.now < deadline_ms, seed
            world.tick()
            while in_transit and in_transit[0][0] <= world.now:
                world.deliver(in_transit.popleft()[1])
            in_transit.extend((world.now + one_way_ms, packet) for packet in world.network)
            world.network.clear()


@pytest.mark.parametrize("has_votes", [False, True])
def test_raft_does_not_wait_for_a_candidate_that_has_disconnected(has_votes) -> None:
    script = Script(voters=5)
    for node in script.nodes.values():
        node.engine.disk_ms = 5_000
    script.crash(1)
    script.exchange(2, 3, 4, 5, only=lambda message: isinstance(message, RequestVote) or (has_votes and message.is_pre_vote))
    assert (script[3].engine.voted_for == 2) == has_votes
    script.crash(2)
    assert script.elect(limit_ms=200).node == 3


def test_a_raft_candidate_that_learns_of_its_demotion_does_not_lead() -> None:
    script = Script(voters=4)
    assert script.change(1, [2, 3, 4])
    script.stall_disk(1)
    script.exchange(1, 2, 3, 4, only=lambda message: script[1].slot < 2)
    script.restart(1)
    script.start_election(1, term=2)
    script[1].engine.step(4, 1, VoteReply(1, True, 1, False, commit=2, commit_term=1))
    script[1].pump()
    script.flush()
    assert script[1].engine.role is Role.LEARNER
    assert script.heal_and_read_log() == []


def test_raft_elects_a_leader_after_an_interrupted_promotion() -> None:
    script = Script(learners=[4])
    assert script.change(1, [1, 2, 3, 4])
    assert script.campaign(3, term=2, asking=[2])
    script.replicate(3, to=[4])
    script.crash(3)
    assert script.heal_and_read_log() == []
