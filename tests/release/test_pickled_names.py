"""A stored job's records can name any class or function of the public API, and the parts of a job. They must all load."""

from pathlib import Path

import pytest

import loggos
from loggos.jobs import frames
from loggos.jobs.model import sort

LINES = Path(__file__).with_name("pickled_names.txt").read_text("utf-8").splitlines()
NAMES = {module: names for module, *names in map(str.split, LINES) if module != "#"}


def load(module, name):
    return frames.loads(b"key", frames.sign(b"key", f"c{module}\n{name}\n.".encode()))


def test_every_name_that_a_release_could_pickle_loads():
    for module, names in NAMES.items():
        for name in names:
            assert callable(load(module, name))


def test_the_parts_of_a_job_keep_their_pickled_attributes():
    job = loggos.job(type("words", (), {"map": lambda self, line: [line]}))
    stage = job.stages[0]
    assert vars(job).keys() == {"stages", "code"}
    assert stage._fields == ("steps", "times", "until")
    assert vars(stage.steps[0]).keys() == {"kind", "name", "format", "output", "reducers", "mapper"}
    assert type(stage.steps[0]) is load("loggos.jobs.steps.functions", "Functions")
    assert type(sort.stages[0].steps[0]) is load("loggos.jobs.steps.sorting", "Sorting")


def test_a_name_that_never_existed_is_still_an_error():
    with pytest.raises(AttributeError, match="Unknown"):
        load("loggos.jobs.running", "Unknown")
