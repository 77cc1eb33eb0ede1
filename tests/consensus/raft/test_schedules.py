"""Schedules on which implementations of Raft have failed. The engine passes each, and each planted bug breaks a rule in one."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from loggos.consensus.raft.engine import Raft
from tests.consensus.broken_rule import BrokenRule
from tests.consensus.raft import planted
from tests.consensus.raft.script import Script, diverged

Schedule = Callable[[type[Raft]], None]
FINDINGS: list[tuple[Schedule, type[Raft], str]] = []


def finds(rule: str, *bugs: type[Raft]) -> Callable[[Schedule], Schedule]:
    """Register a schedule in which each of these bugs breaks `rule`."""

    def register(schedule: Schedule) -> Schedule:
        FINDINGS.extend((schedule, bug, rule) for bug in bugs)
        return schedule

    return register


# --- elections ------------------------------------------------------------------------------------------------------------------


@finds("election safety", planted.VoteNotPersisted, planted.VotesTwice)
def voter_restarts_between_two_candidates(engine: type[Raft]) -> None:
    script = Script(engine)
    assert script.campaign(2, term=2, asking=[1])
    script.restart(1)
    assert not script.campaign(3, term=2, asking=[1])


@finds("election safety", planted.VoteBeforeDisk)
def voter_crashes_while_writing_its_vote(engine: type[Raft]) -> None:
    script = Script(engine)
    script.stall_disk(1)
    script.campaign(2, term=2, asking=[1])
    script.restart(1)
    assert script.campaign(3, term=2, asking=[1])


@finds("leader completeness", planted.NoElectionRestriction, planted.LongestLogWins)
def candidate_has_a_longer_but_older_log(engine: type[Raft]) -> None:
    script = diverged(engine)
    assert not script.campaign(1, term=3, asking=[2, 3])
    assert script.heal_and_read_log() == [b"kept"]


@finds("leader completeness", planted.FollowsStaleLeader)
def old_leader_reaches_a_voter_after_its_vote(engine: type[Raft]) -> None:
    script = Script(engine)
    vote = script.delayed_vote(2, term=2, voter=3)
    script.write(1, b"lost")
    script.replicate(1, to=[3])
    script.deliver(vote)
    assert not script[1].engine.is_leading()
    assert script.heal_and_read_log() == []


# --- committing -----------------------------------------------------------------------------------------------------------------


def figure_3_7_c(engine: type[Raft]) -> Script:
    """Return the state in which a majority has an entry of an earlier term. Terms are one lower than in the figure."""
    script = Script(engine, voters=5)
    script.write(1, b"contested")
    script.replicate(1, to=[2])
    assert script.campaign(5, term=2, asking=[3, 4])
    script.restart(1)
    assert script.campaign(1, term=3, asking=[2, 3])
    script.replicate(1, to=[2, 3], upto=2)
    assert [script.terms(node) for node in range(1, 6)] == [[1, 1, 3], [1, 1], [1, 1], [1], [1, 2]]
    return script


@finds("leader completeness", planted.CommitsEarlierTermByCounting)
def figure_3_7_entry_on_a_majority_is_overwritten(engine: type[Raft]) -> None:
    script = figure_3_7_c(engine)
    assert script.campaign(5, term=4, asking=[2, 3, 4])
    assert script.heal_and_read_log() == []


@finds("leader completeness", planted.NoElectionRestriction)
def figure_3_7_entry_is_committed_with_one_of_the_current_term(engine: type[Raft]) -> None:
    script = figure_3_7_c(engine)
    script.replicate(1, to=[2, 3])
    assert not script.campaign(5, term=4, asking=[2, 3, 4])
    assert script.heal_and_read_log() == [b"contested"]


@finds("counting", planted.AppendedBeforeDisk, planted.LeaderCountsItselfBeforeDisk)
def two_of_three_disks_stall(engine: type[Raft]) -> None:
    script = Script(engine)
    script.stall_disk(1)
    script.stall_disk(2)
    script.write(1, b"slow")
    script.replicate(1, to=[2, 3])
    assert script[1].state == []
    assert script.heal_and_read_log() == [b"slow"]


# --- truncation -----------------------------------------------------------------------------------------------------------------


@finds("agreement", planted.CommitsUnmatchedEntries, planted.NoConsistencyCheck)
def commit_index_reaches_a_conflicting_log(engine: type[Raft]) -> None:
    script = diverged(engine)
    script.replicate(2, to=[1])
    assert script[1].state == [b"kept"]


@finds("leader completeness", planted.OldMessageTruncates)
def old_entries_arrive_again(engine: type[Raft]) -> None:
    script = Script(engine)
    script.write(1, b"first", b"second")
    duplicate = next(packet for packet in script.network if packet.to == 2)
    script.commit_unannounced(1, 2)
    script.deliver(duplicate)
    assert script.campaign(2, term=2, asking=[3])
    assert script.heal_and_read_log() == [b"first", b"second"]


@finds("counting", planted.StaleWriteCounted)
def write_completes_after_its_entry_was_truncated(engine: type[Raft]) -> None:
    script = Script(engine)
    script.stall_disk(1)
    script.write(1, b"lost")
    assert script.campaign(2, term=2, asking=[3])
    script.replicate(2, to=[1])
    script[1].persist(1)
    script.replicate(2, to=[1])
    assert script.terms(1) == [1, 2] and script[2].slot == 1
    assert script.heal_and_read_log() == []


@finds("log matching", planted.RestoresTruncatedEntries)
def restart_after_truncation(engine: type[Raft]) -> None:
    script = diverged(engine)
    script.replicate(2, to=[1])
    assert [entry.origin for entry in script[1].disk.entries.values()] == [1, 2, 2, 1]
    script.restart(1)
    assert script.terms(1) == [1, 2, 2]
    assert script.heal_and_read_log() == [b"kept"]


@finds("agreement", planted.SavesCommitAheadOfEntries)
def write_that_replaces_entries_is_torn(engine: type[Raft]) -> None:
    for kept, terms in enumerate([[1, 1, 1, 1], [1, 2], [1, 2, 2]]):
        script = diverged(engine)
        script.stall_disk(1)
        script.replicate(2, to=[1])
        script[1].disk.persist_torn(list(script[1].unpersisted), kept)
        script.restart(1)
        assert script.terms(1) == terms
        assert script.heal_and_read_log() == [b"kept"]


# --- members --------------------------------------------------------------------------------------------------------------------


def competing_changes(engine: type[Raft], first: list[int], second: list[int]) -> None:
    """Replay the bug of 2015: nodes 1 and 2 each change the voters 1 to 4, and their next majorities do not overlap."""
    script = Script(engine, voters=4, learners=[5, 6])
    assert script.change(1, first)
    script.replicate(1, to=[5])
    assert script.campaign(2, term=2, asking=[3, 4])
    script.replicate(2, to=[3, 6])
    is_appended = script.change(2, second)
    script.replicate(2, to=[3, 6])
    assert script.campaign(1, term=3, asking=[4, 5])
    assert not is_appended
    assert script.heal_and_read_log() == []
    assert all(list(node.engine.membership.voters) == first for node in script.nodes.values())


@finds("leader completeness", planted.No2015Correction)
def two_additions_compete(engine: type[Raft]) -> None:
    competing_changes(engine, [1, 2, 3, 4, 5], [1, 2, 3, 4, 6])


@finds("leader completeness", planted.No2015Correction)
def addition_and_removal_compete(engine: type[Raft]) -> None:
    competing_changes(engine, [1, 2, 3, 4, 5], [2, 3, 4])


@finds("leader completeness", planted.No2015Correction)
def two_removals_compete(engine: type[Raft]) -> None:
    competing_changes(engine, [1, 3, 4], [2, 3, 4])


@finds("leader completeness", planted.ChangesSeveralVoters)
def two_voters_are_added_at_once(engine: type[Raft]) -> None:
    script = Script(engine, learners=[4, 5])
    is_appended = script.change(1, [1, 2, 3, 4, 5])
    script.replicate(1, to=[4, 5])
    assert script.campaign(2, term=2, asking=[3])
    assert not is_appended


@finds("election safety", planted.KeepsTruncatedConfiguration)
def removals_are_truncated(engine: type[Raft]) -> None:
    """Nodes 1 and 2 have each appended a removal that was lost. With it, either would need only two of the four votes."""
    script = Script(engine, voters=4)
    assert script.change(1, [1, 3, 4])
    assert script.campaign(2, term=2, asking=[3, 4])
    script.replicate(2, to=[1, 3, 4])
    assert script.change(2, [2, 3, 4])
    assert script.campaign(3, term=3, asking=[1, 4])
    script.replicate(3, to=[1, 2, 4])
    wins = [script.campaign(1, term=4, asking=[4]), script.campaign(2, term=4, asking=[3])]
    assert wins == [False, False]
    assert script.heal_and_read_log() == []


@finds("leader completeness", planted.NoVacantSeat)
@finds("counting", planted.AnyIncarnationCounts)
def vote_of_a_wiped_voter_is_in_transit(engine: type[Raft]) -> None:
    """Node 3 votes for node 2, loses its data, and follows node 1 again, which tries to readmit it in the old term."""
    script = Script(engine)
    vote = script.delayed_vote(2, term=2, voter=3)
    script.crash(3)
    script.wipe(3, 77)
    script.write(1, b"lost")
    script.replicate(1, to=[3])
    script.tick(0)
    script.replicate(1, to=[3])
    assert script[3].engine.configuration.voters[3].incarnation == 77
    script.deliver(vote)
    assert script[2].engine.is_leading()
    assert script.heal_and_read_log() == []
    assert script[3].engine.membership.voters[3].incarnation == 77


# --- reads ----------------------------------------------------------------------------------------------------------------------


@finds("reads", planted.ReadsUnsettled)
def read_at_a_leader_that_lacks_the_commit_index(engine: type[Raft]) -> None:
    script = Script(engine, voters=5)
    script.write(1, b"acknowledged")
    script.commit_unannounced(1, 2, 3)
    assert script.campaign(2, term=2, asking=[3, 4])
    context = script.request_read(script[2])
    script.replicate(2, to=[3, 4])
    assert script[2].reads == [(context, 3)]


@finds("reads", planted.ReadsUnconfirmed)
def read_at_a_replaced_leader(engine: type[Raft]) -> None:
    script = diverged(engine)
    script.write(2, b"four", b"five")
    script.replicate(2, to=[3])
    context = script.request_read(script[1])
    script.replicate(1, to=[2, 3])
    assert script[1].reads == [(context, -1)]


@finds("reads", planted.ReadsAtOwnCommit)
def read_after_a_follower_has_committed_first(engine: type[Raft]) -> None:
    script = Script(engine)
    script.write(1, b"acknowledged")
    for packet in [packet for packet in script.network if packet.to == 2]:
        script.deliver(packet)
    assert script[2].state and not script[1].state
    context = script.request_read(script[1])
    script.replicate(1, to=[3])
    assert script[1].reads == [(context, 2)]


@finds("leader completeness", planted.AnyPairIsQuorum)
def two_of_five_have_an_entry(engine: type[Raft]) -> None:
    script = Script(engine, voters=5)
    script.write(1, b"lost")
    script.replicate(1, to=[2])
    assert script.campaign(3, term=2, asking=[4, 5])
    assert script.heal_and_read_log() == []


@finds("leader completeness", planted.WipedFollowerCounts)
def entries_reach_a_follower_after_it_was_wiped(engine: type[Raft]) -> None:
    script = Script(engine)
    vote = script.delayed_vote(2, term=2, voter=3)
    script.crash(3)
    script.wipe(3, 7)
    script.replicate(1, to=[3])
    script.write(1, b"lost")
    script.replicate(1, to=[3])
    script.deliver(vote)
    assert script[2].engine.is_leading() and not script[3].state


# --- the tests ------------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("schedule", dict.fromkeys(schedule for schedule, _, _ in FINDINGS))
def test_the_engine_passes(schedule: Schedule) -> None:
    schedule(Raft)


@pytest.mark.parametrize(("schedule", "bug", "rule"), FINDINGS)
def test_a_planted_bug_breaks_a_safety_rule(schedule: Schedule, bug: type[Raft], rule: str) -> None:
    with pytest.raises(BrokenRule, match=f"^{rule}:"):
        schedule(bug)


def test_every_planted_bug_has_a_schedule() -> None:
    defined = {bug for bug in Raft.__subclasses__() if bug.__module__ == planted.__name__}
    assert {bug for _, bug, _ in FINDINGS} == set(planted.PLANTED) == defined
