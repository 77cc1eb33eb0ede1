"""A stored job's records can name any class or function of the public API, and the parts of a job. They must all load."""

import pytest

import loggos
from loggos.jobs.model import sort
from tests.release.pickled_names import listed, load


def test_every_name_that_a_release_could_pickle_loads():
    for module, name in listed():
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
