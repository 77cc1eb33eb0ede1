"""Leadership transfer (section 3.10), and leaders that remove themselves (section 4.2.2)."""

from __future__ import annotations

from loggos.base.limits import ELECTION_TIMEOUT_MS
from loggos.consensus.raft.messages import RequestVote
from loggos.consensus.types import Role
from tests.consensus.raft.script import Script


def step_down(script: Script) -> None:
    script[1].engine.step_down("the node is stopping")
    script[1].pump()


def test_the_successor_takes_over_with_the_writes_in_flight_and_without_a_timer() -> None:
    script = Script()
    script.write(1, b"first", b"second")
    step_down(script)
    script.flush()
    assert script.leader() is script[2] and script[2].engine.term == 2
    assert all(node.state == [b"first", b"second"] for node in script.nodes.values())
    assert not any(isinstance(message, RequestVote) and message.is_pre_vote for _, message in script[2].sent)


def test_the_successor_is_the_voter_with_most_of_the_log() -> None:
    script = Script(learners=[4])
    script.write(1, b"on a voter")
    script.replicate(1, to=[3, 4])
    script.write(1, b"on the learner")
    script.replicate(1, to=[4])
    step_down(script)
    assert {packet.message.successor for packet in script.network} == {3}


def test_a_voter_whose_connection_broke_is_not_the_successor() -> None:
    script = Script()
    script.crash(2)
    step_down(script)
    script.flush()
    assert script.leader() is script[3]


def test_a_successor_that_lacks_entries_starts_no_term() -> None:
    script = Script()
    script.write(1, b"unsent")
    script.network.clear()
    step_down(script)
    script.flush()
    assert script[2].engine.term == 1
    assert script.elect(ELECTION_TIMEOUT_MS // 2) is not script[1]


def test_another_voter_takes_over_before_the_timeout_if_the_successor_fails() -> None:
    script = Script()
    script.isolate(2)
    step_down(script)
    assert script.elect(ELECTION_TIMEOUT_MS // 2) is script[3]


def test_a_successor_that_prefers_others_lets_them_lead() -> None:
    script = Script()
    script[2].engine.prefer_others(True)
    step_down(script)
    assert script.elect(ELECTION_TIMEOUT_MS // 2) is script[3]


def test_a_transfer_of_an_earlier_term_is_ignored() -> None:
    script = Script()
    step_down(script)
    late = list(script.network)
    assert script.campaign(1, term=2, asking=[2, 3])
    script.replicate(1, to=[2, 3])
    for packet in late:
        script.deliver(packet)
    assert not script.network
    assert all(node.engine.status().leader == 1 for node in script.nodes.values())


def test_a_leader_that_removes_itself_does_not_count_and_hands_over_after_the_commit() -> None:
    script = Script()
    assert script.change(1, [2, 3])
    script.replicate(1, to=[2])
    assert script[1].slot == 1 and not script[1].engine.can_propose()
    script.run(50)
    assert script.leader() is script[2] and script[1].engine.role is Role.LEARNER


def test_a_removed_leader_is_elected_again_if_only_it_has_the_removal() -> None:
    """Node 2 needs the vote of node 1, whose log is longer, so only node 1 can finish the change."""
    script = Script(voters=2)
    assert script.change(1, [2])
    script.network.clear()
    script.restart(1)
    assert script.heal_and_read_log() == []
    assert script.leader() is script[2] and list(script[2].engine.membership.voters) == [2]


def test_a_voter_stops_waiting_for_the_successor_when_their_connection_breaks() -> None:
    script = Script()
    script.isolate(2)
    step_down(script)
    script.flush()
    script.crash(2)
    script.run(2 * script.bounds.election_stagger_ms + 10)  # its turn is after nodes 1 and 2
    assert script.leader() is script[3]
