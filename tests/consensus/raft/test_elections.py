"""For how long a voter waits for the candidate that it has voted for, and when a candidate stops counting votes."""

from __future__ import annotations

import pytest

from loggos.base.ids import NodeId, Slot
from loggos.consensus.raft.log import Term
from loggos.consensus.raft.messages import VoteReply
from tests.consensus.harness import FIRST_INCARNATION
from tests.consensus.raft.script import Script


@pytest.mark.parametrize("has_led", [False, True])
def test_a_candidate_that_failed_while_the_vote_was_written_is_not_waited_for(has_led: bool) -> None:
    script = Script()
    script.stall_disk(1)
    assert script.campaign(3, term=2, asking=[1, 2])
    if has_led:
        script.replicate(3, to=[1, 2])
    script.crash(3)
    script.run(2_000)
    script.held.clear()
    script[1].persist()
    assert script.elect(200).engine.term == 3


def test_a_candidate_that_begins_to_install_a_snapshot_is_not_elected_by_a_late_vote() -> None:
    script = Script(voters=5)
    first = script.delayed_vote(2, term=2, voter=3)
    script.deliver(first)
    script[2].engine.pause_apply(True)
    script[2].engine.step(NodeId(4), first.incarnation, first.message)
    assert not script[2].engine.is_leading()


def test_a_candidate_that_finds_a_leader_ignores_late_pre_votes() -> None:
    script = Script()
    script[2].engine.start_pre_vote()
    script[2].pump()
    script.replicate(1, to=[2])
    granted = VoteReply(Term(1), True, Term(1), True, Slot(1), Term(1))
    script[2].engine.step(NodeId(3), FIRST_INCARNATION, granted)
    assert script[2].engine.term == 1 and script[2].engine.status().leader == 1
