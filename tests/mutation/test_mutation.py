"""The mutation run itself: what is mutated and what is not, how a sample is drawn, how a report counts, and that a mutant is
really what is judged."""

from __future__ import annotations

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutation import argued, confidence, plan
from tests.mutation.mutator import Mutation, is_change, mutations
from tests.mutation.report import Result, killed_percent, killed_percent_of_real, markdown, with_others
from tests.mutation.run import ROOT, Bench

SAMPLE = '''
"""A module."""

from typing import Final

LIMIT: Final = 5


class Box:
    """A box."""

    __slots__ = ("size",)

    def __init__(self, size: int = 3) -> None:
        self.size = size

    def fits(self, other: "Box") -> bool:
        """Does it?"""
        assert other.size > 0, "sizes are positive"
        if other.size < self.size and not self.is_full():
            return True
        raise ValueError(f"{other.size + 1} does not fit")

    def ends(self) -> tuple[int, ...]:
        for end in sorted((1, 2)):
            if end == 2:
                break
            self.note(end)
        return tuple([min(LIMIT, self.size)])
'''


def changes(source: str = SAMPLE) -> list[tuple[str, str]]:
    return [mutation.lines(source) for mutation in mutations("a/b.py", source) if is_change(source, mutation)]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("LIMIT: Final = 5", "LIMIT: Final = 6"),
        ("LIMIT: Final = 5", "LIMIT: Final = 4"),
        ("def __init__(self, size: int = 3) -> None:", "def __init__(self, size: int = 2) -> None:"),
        ("self.size = size", "pass"),
        ("if other.size < self.size and not self.is_full():", "if other.size <= self.size and not self.is_full():"),
        ("if other.size < self.size and not self.is_full():", "if other.size >= self.size and not self.is_full():"),
        ("if other.size < self.size and not self.is_full():", "if (other.size < self.size or not self.is_full()):"),
        ("if other.size < self.size and not self.is_full():", "if (other.size < self.size):"),
        ("if other.size < self.size and not self.is_full():", "if other.size < self.size and (self.is_full()):"),
        ("if other.size < self.size and not self.is_full():", "if not (other.size < self.size and not self.is_full()):"),
        ("return True", "return False"),
        ('raise ValueError(f"{other.size + 1} does not fit")', "pass"),
        ("for end in sorted((1, 2)):", "for end in list((1, 2)):"),
        ("if end == 2:", "if end != 2:"),
        ("break", "continue"),
        ("self.note(end)", "pass"),
        ("return tuple([min(LIMIT, self.size)])", "return ()"),
        ("return tuple([min(LIMIT, self.size)])", "return tuple([max(LIMIT, self.size)])"),
        ("return tuple([min(LIMIT, self.size)])", "return tuple([(LIMIT)])"),
    ],
)
def test_what_is_mutated(before: str, after: str) -> None:
    assert (before, after) in changes()


def test_what_no_test_should_notice_is_left_alone() -> None:
    kept = ('"""', "import", "assert", "__slots__", "class Box")
    assert not [before for before, _ in changes() if before.startswith(kept)]
    assert not [after for _, after in changes() if "does not fit" in after or "sizes are positive" in after]


def test_a_tunable_limit_is_left_alone_and_a_format_is_not() -> None:
    assert not changes("RETRY_MS: Final = 2_000\nQUEUE_MAX: Final = 64\nSYNC_BYTES: Final = 8 << 20\n")
    assert changes("LENGTH_BYTES: Final = 4\n")


def test_every_mutation_is_one_change_of_the_code() -> None:
    for file, source in plan.sources(ROOT).items():
        for mutation in mutations(file, source)[::40]:
            mutated = mutation.apply(source)
            assert mutated != source and len(mutated) - len(source) == len(mutation.text) - len(mutation.before)
            if is_change(source, mutation):
                ast.parse(mutated)


def test_a_change_that_is_none_or_no_python_is_not_counted() -> None:
    source = "x = 1\n"
    same = Mutation("f", 1, "", "constant", 4, 5, "1", "1")
    assert not is_change(source, same)
    assert not is_change(source, same._replace(text="("))
    assert is_change(source, same._replace(text="2"))


def test_every_line_can_be_drawn_however_small_its_file() -> None:
    files = {"large.py": "".join(f"x = {number}\n" for number in range(9)), "small.py": "y = 1\n"}
    drawn = {(mutation.file, mutation.line) for seed in range(100) for mutation in plan.sample(files, 1, seed)}
    assert len(drawn) == 10
    assert plan.sample(files, 99, 1)[:3] == plan.sample(files, 3, 1)


@pytest.mark.parametrize(("killed", "total", "bounds"), [(0, 10, (0, 0.3085)), (5, 10, (0.1871, 0.8129)), (10, 10, (0.6915, 1))])
def test_the_interval_is_the_exact_binomial_one(killed: int, total: int, bounds: tuple[float, float]) -> None:
    assert confidence.interval(killed, total) == pytest.approx(bounds, abs=1e-4)


def test_a_sample_rarely_fails_at_the_floor_and_nearly_always_far_below_it() -> None:
    most_that_fail = confidence.kills_needed(120) - 1
    assert not confidence.passes(most_that_fail, 120) and confidence.passes(most_that_fail + 1, 120)
    assert confidence.probability_of_at_most(most_that_fail, 120, confidence.FLOOR) <= 0.025
    assert confidence.probability_of_at_most(most_that_fail, 120, 0.6) > 0.99


def test_a_seed_is_a_sample_and_no_line_is_mutated_twice() -> None:
    files = plan.sources(ROOT, ("storage",))
    one, again, other = (plan.sample(files, 30, seed) for seed in (1, 1, 2))
    assert one == again != other and len(one) == 30
    assert len({(mutation.file, mutation.line) for mutation in one}) == 30
    assert plan.sample(files, 0, 1) == []


def test_an_argued_survivor_counts_in_the_first_figure_only() -> None:
    known = argued.Argued("consensus/paxos/log.py", "f", "x = 1", "x = 2", "nobody reads x")
    killed = Result("a.py", 1, "f", "constant", "1", "2", True, "tests/x.py::t", "failed")
    open_, excused = killed._replace(killed=False), Result(known.file, 7, known.function, "?", known.before, known.after, False)
    results = [killed, killed, open_, excused]
    reason = {result: known.reason if result == excused else "" for result in results}
    assert killed_percent(results) == 50.0 and round(killed_percent_of_real(results, reason.__getitem__), 1) == 66.7
    page = markdown(results, "the command", "the commit", reason.__getitem__)
    assert "**open**" in page and known.reason in page and "50.0 %" in page and "66.7 %" in page


def test_a_run_over_one_package_leaves_what_is_written_of_others() -> None:
    def page(package: str, line: int) -> str:
        result = Result(f"{package}/a.py", line, "f", "constant", "1", "2", True, "t", "failed")
        return markdown([result], f"{line}", "the commit")

    storage, old, new = page("storage", 1), page("node", 2), page("node", 3)
    assert with_others(new, f"{storage}\n{old}") == with_others(new, storage) == f"{storage}\n{new}"


@pytest.mark.full
def test_arguments_speak_of_code_that_exists() -> None:
    """An entry whose line is gone argues for nothing: delete it."""
    files = plan.sources(ROOT)
    found = {(m.file, m.function, *m.lines(files[m.file])) for file, source in files.items() for m in mutations(file, source)}
    assert [entry[:4] for entry in argued.ARGUED if entry[:4] not in found] == []


@pytest.mark.parametrize("package", plan.PACKAGES)
def test_the_tests_that_judge_are_there(package: str) -> None:
    """A test that was renamed would spoil a run after minutes."""
    named = plan.tests(package, ROOT)
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider", *named]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]


def test_the_files_that_the_plan_names_are_there() -> None:
    """A missing test file makes pytest fail, which would count as a kill."""
    paths = [f"src/loggos/{start}" for start in plan.OTHER_NAMES]
    paths += [f"tests/{name}" for names in plan.OTHER_NAMES.values() for name in names]
    paths += [f"tests/{package}/{name}" for package in plan.PACKAGES for name in (*plan.FIRST[package], *plan.LAST[package])]
    assert [path for path in paths if not (ROOT / path.partition("::")[0]).exists()] == []


def test_a_file_is_judged_by_its_own_tests_first() -> None:
    for file in ("node/registrations/supervisor.py", "node/controller.py"):
        first = plan.stages(file, ROOT)[0]["pytest"][0]
        assert first == f"tests/{file}".replace(f"/{Path(file).name}", f"/test_{Path(file).name}")


def test_the_mutant_is_what_is_judged(tmp_path: Path) -> None:
    """One mutant that a test kills, one that changes nothing, in the private copy; and what was not imported is noticed."""
    bench = Bench(tmp_path)
    bench.copy()
    bench.start()
    limits = {"cpu_s": 60.0, "wall_s": 300.0}
    try:
        stage, elsewhere = [{"pytest": ["tests/storage/test_journal_format.py"]}], {"pytest": ["tests/base/test_table.py"]}
        path = tmp_path / "src/loggos/storage/journal_format.py"
        source = path.read_text(encoding="utf-8")
        job = {"module": "loggos.storage.journal_format", "sentinel": "here", "stages": stage, **limits}
        path.write_text(source + "\nMUTANT = 'here'\n", encoding="utf-8")
        assert bench.judge(job)["killed"] is False
        assert bench.judge({**job, "stages": [*stage, elsewhere]})["killed"] is False, "its first judge has proved it"
        with pytest.raises(Exception, match="not imported from the mutated copy"):
            bench.judge({**job, "stages": [elsewhere]})
        path.write_text(source.replace("return -(-offset", "return -(offset") + "\nMUTANT = 'here'\n", encoding="utf-8")
        verdict = bench.judge(job)
        assert verdict["killed"] and verdict["by"].startswith("tests/storage/test_journal_format.py::")
        path.write_text(source, encoding="utf-8")
        with pytest.raises(Exception, match="not imported from the mutated copy"):
            bench.judge(job)
        path.write_text(source + "\nwhile True:\n    pass\n", encoding="utf-8")
        verdict = bench.judge({**job, "cpu_s": 3.0})
        assert verdict["killed"] and verdict["how"] == "timeout"
    finally:
        bench.stop()
