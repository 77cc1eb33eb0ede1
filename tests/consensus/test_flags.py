"""An engine repeats no check whose result cannot have changed, and the harness notices if it misses a change."""

from __future__ import annotations

from typing import Any

import pytest

from loggos.base.ids import Incarnation
from loggos.consensus.engine import Engine, EngineLimits
from tests.consensus.harness import World

FAST_DICTIONARY_KEYS_MAX = 30  # in CPython


def test_a_change_of_status_that_is_not_noted_fails_the_run(engine_type: Any) -> None:
    class Forgetful(engine_type):
        def note_status(self) -> None:
            pass

    with pytest.raises(AssertionError, match="note_status"):
        World(engine=Forgetful).elect()


def test_a_late_check_of_the_quorum_fails_the_run(engine_type: Any) -> None:
    class Late(engine_type):
        def next_timeout_ms(self, peers: Any) -> int:
            return super().next_timeout_ms(peers) + 20

    world = World(engine=Late)
    leader = world.elect()
    world.isolate(leader.node)
    with pytest.raises(AssertionError, match="quorum was lost"):
        world.run(2 * EngineLimits().election_timeout_ms)


def test_a_shorter_election_timeout_applies_to_the_quorum_at_the_next_tick(engine_type: type[Engine]) -> None:
    world = World(engine=engine_type)
    leader = world.elect()
    world.isolate(leader.node)
    world.run(100)
    leader.engine.set_election_timeout(100)
    world.tick()
    assert not leader.engine.status().settled


def test_a_leader_steps_down_at_the_next_tick_if_its_quorum_has_lost_its_data(engine_type: type[Engine]) -> None:
    world = World(voters=(1, 2), engine=engine_type)
    leader = world.elect()
    world.run(100)
    (follower,) = [node for node in world.nodes.values() if node is not leader]
    _, reply = follower.sent[-1]
    leader.engine.step(follower.node, Incarnation(7), reply)
    world.tick()
    assert not leader.engine.status().settled


def test_the_state_of_an_engine_is_mostly_in_slots(engine_type: type[Engine]) -> None:
    assert len(vars(World(engine=engine_type).elect().engine)) < FAST_DICTIONARY_KEYS_MAX
