"""A job that release c2ea9b6 left half done resumes, also if its intermediate data names classes that were renamed."""

from pathlib import Path

import pytest

from tests.chaos.releases import released
from tests.jobs.kit import apart, command, text
from tests.skip_ledger import has_released_commit

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history"),
]

# Each value is pickled with its class, and so with the job that the class refers to.
PROGRAM = """
import os
import loggos

class Value:
    def step_name(self):
        return words.stages[0].steps[0].name

@loggos.job
class words:
    def map(self, line):
        assert not os.path.exists(self.params["upgraded"]), "a committed map task ran again"
        for word in line.split():
            yield word, Value()

    def reduce(self, word, values):
        assert os.path.exists(self.params["upgraded"])
        yield word, len(values), values[0].step_name()
"""


def test_a_job_resumes_from_the_map_output_of_release_0_1(tmp_path: Path) -> None:
    old_source = released(tmp_path / "release", "c2ea9b6")
    upgraded = tmp_path / "upgraded"
    (tmp_path / "words.py").write_text(PROGRAM)
    (tmp_path / "in").write_text("a b a\n")
    options = ["--input", "in", "--output", "out", "--id", "old", "--param", f"upgraded={upgraded}", "--workers", "1"]
    with apart(tmp_path):
        command("job", "run", "words.py:words", *options, "--attempts", "1", code=1, PYTHONPATH=str(old_source))
        (map_output,) = tmp_path.glob("_loggos-old-*/*.runs")
        assert b"Functions" in map_output.read_bytes()
        upgraded.touch()
        command("job", "retry", "old", "--workers", "1")
        assert text("out") == "a\t2\twords\nb\t1\twords\n"
