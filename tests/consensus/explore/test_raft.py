"""The checker finds nothing in Raft, and finds the planted bugs in elections, commits, truncation and changes of voters."""

from __future__ import annotations

from dataclasses import replace

import pytest

from loggos.consensus.raft.engine import Raft
from tests.consensus.explore import raft_instances as raft
from tests.consensus.explore.changes import ChangeExplorer, ChangeInstance
from tests.consensus.explore.explorer import Explorer, Found
from tests.consensus.explore.state import Instance
from tests.consensus.raft import planted

VOTER_CRASHES = replace(raft.TWO_CANDIDATES, crash_nodes=(3,))
# The candidates are symmetric, so these two instances cover a crash of any node.
CANDIDATE_CRASHES = replace(raft.TWO_CANDIDATES, crash_nodes=(1,))

# Each instance with its least number of states.
LARGER = {
    "candidate-crashes": (CANDIDATE_CRASHES, 14_000),
    "three-campaigns": (raft.THREE_CAMPAIGNS, 47_000),
    "pipeline": (raft.PIPELINE, 1_000),
    "duplicates": (raft.DUPLICATES, 4_800),
    "truncation": (raft.TRUNCATION, 41_000),
    "catching-up": (raft.CATCHING_UP, 890),
    "slow-write": (raft.SLOW_WRITE, 18_000),
    "figure-3.7": (raft.FIGURE_3_7, 13_000),
    "readmitted": (raft.READMITTED, 3_200),
    "rival-changes": (raft.RIVAL_CHANGES, 20_000),
}
WIPED = {
    "1-2": (raft.ONE_TO_TWO, 13_000),
    "2-1": (raft.TWO_TO_ONE, 20_000),
    "2-3": (raft.TWO_TO_THREE, 3_500),
    "1-2-3": (raft.ONE_TO_THREE, 10_000),
    "3-2": (raft.THREE_TO_TWO, 23_000),
    "leader-leaves": (raft.LEADER_LEAVES, 13_000),
    "3-4": (raft.THREE_TO_FOUR, 5_400),
    "4-3": (raft.FOUR_TO_THREE, 9_900),
    "readmission": (raft.READMISSION, 20_000),
}


def explore(instance: Instance, states_least: int = 0) -> Explorer:
    explorer = ChangeExplorer(instance) if isinstance(instance, ChangeInstance) else Explorer(instance)
    states = explorer.run()
    print(f"{states} states, depth {explorer.depth}")
    assert states >= states_least, "the instance has become smaller than it was: what is no longer explored?"
    return explorer


@pytest.mark.slow
def test_two_candidates_and_a_crash_are_safe_in_every_interleaving() -> None:
    assert explore(VOTER_CRASHES, 16_000).last_chosen == 2, "the second leader never commits behind the first"


@pytest.mark.full
@pytest.mark.parametrize(("instance", "states_least"), LARGER.values(), ids=list(LARGER))
def test_larger_instances_are_safe(instance: Instance, states_least: int) -> None:
    explore(instance, states_least)


@pytest.mark.full
@pytest.mark.parametrize(("instance", "states_least"), WIPED.values(), ids=list(WIPED))
def test_changes_with_a_wiped_voter_are_safe(instance: ChangeInstance, states_least: int) -> None:
    explorer = explore(instance, states_least)
    for expected in ("is wiped", "readmits", *(f"proposes the voters {voters}" for voters in instance.changes[-1:])):
        assert any(expected in action for action in explorer.reached()), f"no node {expected}"
    assert explorer.last_chosen >= instance.slots, "the next voters never commit an entry"


def test_the_model_checker_finds_a_vote_that_was_not_persisted() -> None:
    with pytest.raises(Found, match=r"^election safety") as found:
        explore(replace(VOTER_CRASHES, engine=planted.VoteNotPersisted))
    assert any("node 3 crashes" in action for action in found.value.trace)


def test_the_model_checker_finds_an_earlier_terms_entry_committed_by_counting() -> None:
    with pytest.raises(Found, match=r"^leader completeness: node 3"):
        explore(replace(raft.FIGURE_3_7, engine=planted.CommitsEarlierTermByCounting))


PLANTED = [
    (planted.VoteBeforeDisk, VOTER_CRASHES, "election safety"),
    (planted.VotesTwice, VOTER_CRASHES, "election safety"),
    (planted.NoElectionRestriction, VOTER_CRASHES, "leader completeness"),
    (planted.LongestLogWins, raft.TRUNCATION, "leader completeness"),
    (planted.AppendedBeforeDisk, VOTER_CRASHES, "counting"),
    (planted.LeaderCountsItselfBeforeDisk, CANDIDATE_CRASHES, "counting"),
    (planted.CommitsUnmatchedEntries, raft.CATCHING_UP, "agreement"),
    (planted.FollowsStaleLeader, VOTER_CRASHES, "leader completeness"),
    (planted.NoConsistencyCheck, raft.FIGURE_3_7, "log matching"),
    (planted.OldMessageTruncates, raft.DUPLICATES, "leader completeness"),
    (planted.StaleWriteCounted, raft.SLOW_WRITE, "counting"),
    (planted.RestoresTruncatedEntries, raft.TRUNCATION, "log matching"),
    (planted.SavesCommitAheadOfEntries, raft.CATCHING_UP, "agreement"),
    (planted.No2015Correction, raft.RIVAL_CHANGES, "leader completeness"),
    (planted.ChangesSeveralVoters, replace(raft.CHANGE, changes=((1,),)), "leader completeness"),
    (planted.NoVacantSeat, raft.READMISSION, "leader completeness"),
    (planted.AnyIncarnationCounts, raft.READMISSION, "counting"),
    (planted.KeepsTruncatedConfiguration, raft.RIVAL_CHANGES, "counting"),
    (planted.AnyPairIsQuorum, replace(raft.THREE_TO_FOUR, followers_count=True), "counting"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "instance", "rule"), PLANTED, ids=[engine.__name__ for engine, _, _ in PLANTED])
def test_the_model_checker_finds_planted_bugs(engine: type[Raft], instance: Instance, rule: str) -> None:
    with pytest.raises(Found, match=f"^{rule}"):
        explore(replace(instance, engine=engine))
