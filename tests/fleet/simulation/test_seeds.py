"""The fleet under crashes, hangs and partitions, seed by seed, and the planted bugs that the same seeds must find."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from loggos.sim.scenarios.process_runner import ProcessCrash, ProcessRunner
from tests.fleet.simulation.broken import PLANTED
from tests.fleet.simulation.run import AIMING_SEEDS, AIMS, Run
from tests.sim.seeds import CORES

SEEDS = 300
SEEDS_PER_PROCESS = 6  # a process's imports cost almost as much as a seed
HUNT = 120  # seeds within which a planted bug must be found


class Verdict(NamedTuple):
    digest: str
    hits: list[str]
    found: list[str]


def judge(seeds: Sequence[int], bug: str) -> list[Verdict]:
    judged = []
    for seed in seeds:
        run = Run(seed, PLANTED.get(bug)).execute()
        replay = f"python -m tests.fleet.simulation {seed} {bug}".strip()
        judged.append(Verdict(run.digest, run.hits, [f"{each.rule}: {each.message} (`{replay}`)" for each in run.violations]))
    return judged


def verdicts(seeds: Sequence[int], bug: str = "", per_process: int = SEEDS_PER_PROCESS) -> list[Verdict]:
    """Run the seeds in other processes, whose hashes are fixed."""

    def in_process(first: int) -> list[Verdict]:
        some = seeds[first : first + per_process]
        result = ProcessRunner().call(judge, some, bug)
        assert not isinstance(result, ProcessCrash), f"one of the seeds {list(some)} crashed: {result.message}\n{result.text}"
        return result

    with ThreadPoolExecutor(CORES) as threads:
        return [verdict for some in threads.map(in_process, range(0, len(seeds), per_process)) for verdict in some]


def complaints(judged: Sequence[Verdict]) -> list[str]:
    return [what for verdict in judged for what in verdict.found]


def is_found(bug: str, seeds: range) -> bool:
    for first in range(0, len(seeds), CORES):
        found = complaints(verdicts(seeds[first : first + CORES], bug, per_process=1))
        if any(what.partition(":")[0] in PLANTED[bug].RULES for what in found):
            return True
    return False


def test_the_fleet_keeps_its_promises() -> None:
    assert complaints(verdicts(range(2))) == []


@pytest.mark.slow
def test_a_seed_decides_everything() -> None:
    judged = verdicts((2, 3, 4, 3), per_process=3)
    assert complaints(judged) == []
    assert judged[1] == judged[3], "after another seed, and alone in another process"


@pytest.mark.slow
@pytest.mark.parametrize("bug", ["ReportsEndsEarly", "WaitsForOneProxy", "AdoptsOnlyOnce"])
def test_the_judge_sees_blatant_bugs(bug: str) -> None:
    assert is_found(bug, range(HUNT))


@pytest.mark.full
@pytest.mark.timeout(3600)
def test_many_seeds_pass_and_crash_something_at_every_step() -> None:
    judged = verdicts(range(SEEDS))
    assert complaints(judged) == []
    assert AIMING_SEEDS <= SEEDS
    assert {hit for verdict in judged for hit in verdict.hits} == {str(aim) for aims in AIMS.values() for aim in aims}


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("bug", PLANTED)
def test_planted_bugs_are_found(bug: str) -> None:
    assert is_found(bug, range(HUNT)), f"no seed below {HUNT} finds {bug}"
