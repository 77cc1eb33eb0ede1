"""Runs planted bugs at their known seeds."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from loggos.sim.scenarios.process_runner import ProcessCrash, ProcessRunner
from loggos.sim.scenarios.scenario import scenario_for
from tests.sim.known_seeds import is_recording, read_known, search
from tests.sim.planted import BUGS
from tests.sim.planted.bug import Bug
from tests.sim.planted.hunt import hunt

SEEDS = range(400)  # the rarest bugs show in about one seed of 50


def finds(bug: Bug, seed: int) -> bool:
    return hunt(bug, seed, 1).seed is not None


def first_failure(names: Sequence[str]) -> str:
    """Return the message for the first bug that is not found, or "". Seeds of the known seed's scenario are tried first."""
    for name in names:
        key = f"tests.sim.planted.{name}"
        scenario = scenario_for(read_known().get(key, SEEDS[0]))
        seeds = sorted(SEEDS, key=lambda seed: scenario_for(seed) is not scenario)
        if failure := search(key, seeds, partial(finds, BUGS[name]), is_recording=is_recording()):
            return failure
    return ""


def assert_all_found(bugs: Sequence[Bug]) -> None:
    """The bugs share one process, whose hashes are fixed, because its imports cost as much as a seed."""
    failure = ProcessRunner().call(first_failure, [bug.name for bug in bugs if bug.name in BUGS])
    assert not isinstance(failure, ProcessCrash), f"{failure.message}\n{failure.text}"
    assert not failure, failure
