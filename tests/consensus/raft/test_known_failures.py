"""Replays of public bug reports of other Raft implementations. Each docstring names the report and what went wrong there."""

from __future__ import annotations

import pytest

from loggos.base.limits import ELECTION_TIMEOUT_MS, HEARTBEAT_MS
from loggos.consensus.raft.messages import AppendReply, RequestVote
from loggos.consensus.read_index import REFUSED
from loggos.consensus.types import Role
from tests.consensus.raft.script import Script, has_entries

# --- elections ------------------------------------------------------------------------------------------------------------------


def test_one_survivor_has_the_later_term_and_the_other_the_longer_log() -> None:
    """etcd-io/etcd#8501: neither granted the other a pre-vote, and the term never spread."""
    script = Script()
    script.write(1, b"kept")
    script.replicate(1, to=[2])
    assert not script.campaign(3, term=9, asking=[])
    script.crash(1)
    assert script.heal_and_read_log() == [b"kept"]
    assert script.leader() is script[2]


def test_a_follower_grants_its_own_leader_a_pre_vote() -> None:
    """hashicorp/raft#605: the only follower refused its former leader, because it still had a leader."""
    script = Script()
    script.crash(3)
    script.start(1)  # node 2 sees no broken connection
    assert script.elect(ELECTION_TIMEOUT_MS // 2) is script[1]


def test_a_demoted_voter_with_a_later_term_causes_only_one_election() -> None:
    """hashicorp/raft#524: it deposed every leader that replicated to it."""
    script = Script(voters=4)
    assert not script.campaign(4, term=9, asking=[])
    assert script.change(1, [1, 2, 3])
    script.replicate(1, to=[2, 3])
    assert script.heal_and_read_log() == []
    assert script[4].engine.role is Role.LEARNER
    assert list(script.raft_rules.leaders) == [1, 10]


def test_a_learner_with_an_uncommitted_configuration_does_not_campaign() -> None:
    """hashicorp/raft#483: a non-voter became a candidate when the leader was lost during a change."""
    script = Script(learners=[4])
    assert script.change(1, [1, 2])
    script.replicate(1, to=[4])
    script.crash(1)
    assert script.heal_and_read_log() == []
    assert not any(isinstance(message, RequestVote) for _, message in script[4].sent)


def test_learners_keep_no_leader_in_office_and_confirm_no_read() -> None:
    """hashicorp/raft#308: check-quorum counted non-voters."""
    script = Script(learners=[4, 5])
    script.isolate(2)
    script.isolate(3)
    context = script.request_read(script[1])
    script.run(ELECTION_TIMEOUT_MS)
    assert not script[1].engine.is_leading()
    assert script[1].reads == [(context, REFUSED)]


# --- leadership transfer --------------------------------------------------------------------------------------------------------


def test_a_successor_does_not_count_the_voter_whose_removal_it_has_not_applied() -> None:
    """tikv/raft-rs#221: TimeoutNow started an election among outdated voters."""
    script = Script()
    assert script.change(1, [1, 2])
    script[1].engine.step_down("the node is stopping")
    script[1].pump()
    script.cut[2, 1] = True
    script.flush()
    assert script[2].engine.term == 2 and not script[2].engine.is_leading()
    assert script.heal_and_read_log() == []


def test_a_successor_need_not_have_applied_its_promotion() -> None:
    """tikv/tikv#4045: it ignored TimeoutNow, and the cluster waited for an election timeout."""
    script = Script(voters=1, learners=[2])
    assert script.change(1, [1, 2])
    script[1].engine.step_down("the node is stopping")
    script[1].pump()
    script.flush()
    assert script.leader() is script[2]


def test_the_last_voter_leads_without_learning_that_the_removal_was_committed() -> None:
    """tikv/tikv#10595: the last voter waited for the vote of the leader that had removed itself."""
    script = Script(voters=2)
    assert script.change(1, [2])
    script.commit_unannounced(1, 2)
    script.crash(1)
    assert script.heal_and_read_log() == []


# --- reads ----------------------------------------------------------------------------------------------------------------------


def test_a_sole_voter_answers_the_read_of_a_learner() -> None:
    """etcd-io/etcd#10589: the leader took the request for its own."""
    script = Script(voters=1, learners=[2])
    context = script.request_read(script[2])
    script.flush()
    assert script[2].reads == [(context, 1)] and script[1].reads == []


@pytest.mark.parametrize("voters", [2, 4])
def test_a_waiting_read_is_answered_when_a_removal_lowers_the_quorum(voters: int) -> None:
    """tikv/raft-rs#368: the read kept waiting for a reply that it did not need."""
    script = Script(voters=voters)
    for node in range(voters // 2 + 1, voters + 1):
        script.isolate(node)
    context = script.request_read(script[1])
    script.flush()
    assert script[1].reads == []
    assert script.change(1, range(1, voters))
    script.run(2 * HEARTBEAT_MS)
    assert script[1].reads == [(context, 1)]


def test_a_repeated_request_and_old_replies_confirm_no_later_read() -> None:
    """etcd-io/etcd#20418: they released the reads that were queued before the repetition, at a replaced leader."""
    script = Script()
    script.request_read(script[2])
    (request,) = script.network
    replies = script.exchange(1, 2, 3, only=lambda message: not isinstance(message, AppendReply))
    script.deliver(replies.pop())
    assert script.campaign(2, term=2, asking=[3])
    script.replicate(2, to=[3])
    context = script.request_read(script[1])
    for packet in [request, *replies]:
        script.deliver(packet)
    script.flush()
    assert script[1].reads == [(context, REFUSED)]


# --- catching up ----------------------------------------------------------------------------------------------------------------


def test_a_follower_with_a_later_term_gets_its_snapshot() -> None:
    """hashicorp/raft#212: a follower that had been away kept campaigning, and every transfer to it failed."""
    script = Script()
    assert not script.campaign(3, term=9, asking=[])
    script.write(1, b"compacted")
    script.replicate(1, to=[2])
    script[1].compact()
    script[2].compact()
    assert script.heal_and_read_log() == [b"compacted"]
    assert script[3].disk.snapshot.state == [b"compacted"]


def test_proposals_send_nothing_more_to_a_follower_that_is_catching_up() -> None:
    """etcd-io/etcd#1849: every proposal caused another message to a follower that had rejected one."""
    script = Script()
    script.write(1, b"first", b"second")
    script.replicate(1, to=[2])
    script.replicate(1, to=[3], upto=1)
    script[1].sent.clear()
    script.write(1, b"third", b"fourth")
    assert {to for to, message in script[1].sent if has_entries(message)} == {2}
    assert script.heal_and_read_log() == [b"first", b"second", b"third", b"fourth"]


def test_a_follower_compacts_entries_whose_acknowledgement_was_lost() -> None:
    """scylladb/scylladb#9552: it rejected them from then on, and the leader ignored the rejections."""
    script = Script()
    script.cut[3, 1] = True
    script.write(1, b"compacted")
    repeated = next(packet for packet in script.network if packet.to == 3)
    script.replicate(1, to=[2, 3])
    script[3].compact()
    script.crash(2)
    script.deliver(repeated)
    assert script.heal_and_read_log() == [b"compacted"]
    assert script[1].engine.term == 1
