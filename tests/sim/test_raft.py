"""The simulator on Raft: seeds pass, and the invariants find planted bugs."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace

import pytest

from loggos.base.engine_names import RAFT
from loggos.sim.scenarios.main import main
from loggos.sim.scenarios.process_runner import SeedTask
from loggos.sim.scenarios.scenario import SCENARIOS
from tests.consensus.raft import planted
from tests.sim.known_seeds import assert_found
from tests.sim.planted.bug import member
from tests.sim.planted.hunt import run
from tests.sim.seeds import complaints, explored

pytestmark = pytest.mark.slow

HUNT = 40  # seeds within which a planted bug must be found
# The bug, a scenario that shows it, and words from the report of the invariant that it breaks.
BUGS = [
    (planted.VoteNotPersisted, "leaders", "before that was on its disk"),
    (planted.VoteBeforeDisk, "leaders", "before that was on its disk"),
    (planted.AppendedBeforeDisk, "leaders", "but the log on its disk ends"),
    (planted.LeaderCountsItselfBeforeDisk, "leaders", "with only"),
    (planted.ReadsUnconfirmed, "leaders", "granted reads"),
    (planted.CommitsEarlierTermByCounting, "leaders", "by counting replicas"),
    (planted.NoElectionRestriction, "leaders", "which is committed"),
    (planted.ReadsUnsettled, "leaders", "before its first own entry"),
    (planted.CommitsUnmatchedEntries, "leaders", "no leader has committed"),
    (planted.NoConsistencyCheck, "leaders", "no leader"),
    (planted.NoVacantSeat, "damage", "with only"),
    (planted.AnyIncarnationCounts, "damage", "with only"),
]
votes_before_disk = member(engine=planted.VoteBeforeDisk)
PLANT = ["--plant", f"{__name__}:votes_before_disk"]


@pytest.mark.parametrize("scenario", ["leaders", "members"])
def test_a_seed_passes(scenario):
    results = explored([SeedTask(0, SCENARIOS[scenario], consensus=RAFT)], once=True)
    assert complaints(results) == []
    assert results[0].report.probes["append rejected"]


def test_a_planted_engine_of_the_other_kind_is_refused(capsys):
    assert main(["--seeds", "0", *PLANT]) == 2
    assert "--consensus" in capsys.readouterr().err


@pytest.mark.full
def test_the_printed_command_replays_a_failure(capsys):
    assert main(["--seeds", "0", "--consensus", RAFT, "--once", "--no-shrink", "--json", *PLANT]) == 1
    (failure,) = json.loads(capsys.readouterr().out)["failures"]
    assert main([*shlex.split(failure["replay"])[2:], "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["violations"] == failure["violations"]


def finds(seed, bug, scenario, words):
    report = run(seed, member(engine=bug)(), replace(SCENARIOS[scenario], consensus=RAFT))
    return any(words in violation.message for violation in report.violations)


@pytest.mark.parametrize(("bug", "scenario", "words"), BUGS, ids=[bug.__name__ for bug, _, _ in BUGS])
def test_a_planted_bug_is_found(bug, scenario, words):
    assert_found(bug, range(HUNT), lambda seed: finds(seed, bug, scenario, words))
