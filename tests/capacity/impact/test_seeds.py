"""What-ifs against what simulated clusters then do. `pytest -s` prints how often the engine is needlessly pessimistic."""

import pytest

from tests.capacity.impact.simulated import run_seed
from tests.scale import SCALE


def judge(seeds):
    """Check the seeds, and return their trials."""
    trials = []
    for seed in seeds:
        for trial in run_seed(seed):
            assert not (trial.verdict == "survives" and trial.broken), f"seed {seed}: {trial.broken} failed: {trial.story}"
            assert not trial.missed, f"seed {seed}: {trial.missed} fared worse than predicted: {trial.story}"
            trials.append(trial)
    survived = [trial for trial in trials if not trial.broken]
    pessimistic = sum(trial.verdict != "survives" for trial in survived)
    print(f"{len(trials)} what-ifs; the cluster survived {len(survived)}, and the engine denied {pessimistic} of those")
    assert pessimistic < len(survived) / 2, "an engine that always says no is of no use"
    assert any(trial.reservations_fit and trial.broken for trial in trials), (
        "the seeds must catch a verdict by reservations alone"
    )


@pytest.mark.slow
def test_the_engine_never_says_survives_wrongly():
    judge((1, 2, 5))


@pytest.mark.full
@pytest.mark.timeout(3600)
def test_many_seeds():
    judge(range(14 * SCALE))
