"""Raft stays safe when followers count their own disk and their leader's, which the other instances leave out."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.consensus.explore import raft_instances as raft
from tests.consensus.explore.explorer import Found
from tests.consensus.explore.test_raft import explore
from tests.consensus.raft import planted

pytestmark = pytest.mark.full

INSTANCES = {
    "two-candidates": replace(raft.TWO_CANDIDATES, crashes=0),
    "crash": replace(raft.TWO_CANDIDATES, stands={1: 1}),
    "figure-3.7": raft.FIGURE_3_7,
    "3-2": replace(raft.THREE_TO_TWO, wipes=()),
    "2-3": replace(raft.TWO_TO_THREE, wipes=()),
    "readmission": replace(raft.READMISSION, wipes=(3,), learns=0),
}


@pytest.mark.parametrize("name", INSTANCES)
def test_followers_that_count_are_safe(name: str) -> None:
    without = len(explore(INSTANCES[name]).visited)
    explore(replace(INSTANCES[name], followers_count=True), states_least=without + 1)


def test_the_model_checker_finds_a_wiped_follower_that_counts_itself() -> None:
    with pytest.raises(Found, match=r"^counting"):
        explore(replace(INSTANCES["readmission"], engine=planted.WipedFollowerCounts, followers_count=True))
