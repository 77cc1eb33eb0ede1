"""Chooses the slow tests of a change, within a budget of recorded costs.

`areas.toml` maps folders of the project to the tests that exercise them. Imports cannot do that: most modules are reached from
hundreds of test files, and a command that tests run as a process from none.
"""

from __future__ import annotations

import os
import re
import subprocess
import tomllib
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.costs import Costs, cost_of, total
from tests.skip_ledger import RELEASES
from tests.tiers import file_of

ROOT = Path(__file__).parents[1]
TABLE = Path(__file__).with_name("areas.toml")
GUESTS = "tests/guest/"  # CI runs them outside the budget, whenever the change touches them
# The recorded seconds of CI's quick tests, gates and slow tests together. Three processes share them on two cores.
BUDGET_S = 3_300
QUICK_BUDGET_S = 500  # the part of it that the quick tests may take
_IMPORT = re.compile(r"from (tests[\w.]*) import (\([^)]*|.*)")

Areas = Mapping[str, list[str]]  # prefixes of test files, by prefix of a changed path


class Change(NamedTuple):
    base: str
    paths: list[str]  # the most recently changed first


class Choice(NamedTuple):
    """The seconds of each test file that the change touches, apart by whether it fits into the budget."""

    chosen: dict[str, float]
    left_out: dict[str, float]


def load_areas() -> Areas:
    table = tomllib.loads(TABLE.read_text(encoding="utf-8"))
    return {area: [f"tests/{prefix}" for prefix in prefixes] for area, prefixes in table.items()}


def all_test_files(root: Path = ROOT) -> list[str]:
    return sorted(path.relative_to(root).as_posix() for path in (root / "tests").rglob("test_*.py"))


def _git(root: Path, *arguments: str) -> list[str]:
    done = subprocess.run(["git", "-c", "core.quotePath=false", *arguments], cwd=root, capture_output=True, text=True, check=True)
    return [line for line in done.stdout.splitlines() if line]


def _paths_since(root: Path, base: str) -> list[str]:
    names = ("--name-only", "--no-renames")
    uncommitted = _git(root, "diff", *names, "HEAD") + _git(root, "ls-files", "--others", "--exclude-standard")
    committed = _git(root, "log", "--format=", *names, f"{base}..HEAD", "--")
    merged = _git(root, "diff", *names, f"{base}...HEAD", "--")  # the log omits the edits of merge commits
    return list(dict.fromkeys(uncommitted + committed + merged))


def find_change(base: str, root: Path = ROOT, release: str = list(RELEASES)[-1]) -> Change:
    """What has changed since `base`, committed or not. Raises pytest.UsageError if Git cannot tell.

    Without a base, that is what the default branch of `origin` lacks. If it lacks nothing, as in a fresh clone, or if there is no
    `origin`, it is everything since the last release.
    """
    try:
        if not base and _git(root, "for-each-ref", "refs/remotes/origin/HEAD") and (paths := _paths_since(root, "origin/HEAD")):
            return Change("origin/HEAD", paths)
        return Change(base or release, _paths_since(root, base or release))
    except (OSError, subprocess.CalledProcessError) as error:
        reason = getattr(error, "stderr", None) or str(error)
        raise pytest.UsageError(
            f"cannot find what has changed since {base or release}: {reason.strip().splitlines()[0]}. "
            "Name another commit with --base, or use a clone with its whole history (`git fetch --unshallow`)"
        ) from None


def tests_for(path: str, areas: Areas, files: Collection[str]) -> list[str]:
    """The prefixes of the test files for a changed path. The longest matching area applies.

    A test file stands for itself. Another file of the tests, unless it has an area, stands for the nearest folder
    that holds some of the test `files`.
    """
    if path.startswith("tests/") and Path(path).match("test_*.py"):
        return [path]
    if matches := [area for area in areas if path.startswith(area)]:
        return areas[max(matches, key=len)]
    folders = (f"{folder.as_posix()}/" for folder in Path(path).parents)
    return next(([folder] for folder in folders if any(file.startswith(folder) for file in files)), [])


def importers_of(paths: Collection[str], root: Path = ROOT) -> tuple[str, ...]:
    """The prefixes of the test files that import one of `paths`, themselves or in the conftest.py of their folder."""
    modules = {path.removesuffix(".py").replace("/", ".") for path in paths}
    importers = []
    for file in [*all_test_files(root), *(path.relative_to(root).as_posix() for path in root.glob("tests/*/**/conftest.py"))]:
        for package, names in _IMPORT.findall((root / file).read_text(encoding="utf-8")):
            if package in modules or any(f"{package}.{name}" in modules for name in re.findall(r"\w+", names)):
                importers.append(file.removesuffix("conftest.py"))
                break
    return tuple(importers)


def choose(
    paths: Sequence[str], areas: Areas, seconds: Mapping[str, float], budget_s: float, importers: tuple[str, ...] = ()
) -> Choice:
    """Choose among the test files in `seconds`.

    Each touched area has a queue of files, in the order of the table and cheapest first. The `importers` share one queue.
    The changed test files are one more, which counts its spending at a third. The queue that has spent least goes next, so no
    area can crowd out another.
    """
    cheapest_first = sorted(seconds, key=lambda file: (seconds[file], file))
    queues = {(): [path for path in paths if path in seconds]}
    for prefixes in (tuple(tests_for(path, areas, seconds)) for path in paths if path not in seconds):
        queues.setdefault(prefixes, [file for prefix in prefixes for file in cheapest_first if file.startswith(prefix)])
    queues.setdefault(importers, [file for file in cheapest_first if file.startswith(importers)])
    choice = Choice({}, {})
    spent = Counter[tuple[str, ...]]()
    while waiting := [key for key, queue in queues.items() if queue]:
        key = min(waiting, key=lambda key: spent[key] if key else spent[key] / 3)
        file = queues[key].pop(0)
        if file in choice.chosen or file in choice.left_out:
            continue
        if file.startswith(GUESTS):
            choice.chosen[file] = 0.0
        elif spent.total() + seconds[file] <= budget_s:
            choice.chosen[file] = seconds[file]
            spent[key] += seconds[file]
        else:
            choice.left_out[file] = seconds[file]
    return choice


def room_for_slow_tests(costs: Costs) -> float:
    """What the quick tests and the gates leave of the budget."""
    return BUDGET_S - total(costs, "quick", "gate")


class ChangedTests:
    """Makes the choice once for a whole run, and prints it."""

    def __init__(self, base: str, costs: Costs, wanted: Collection[str]) -> None:
        self.change = find_change(base)
        self.budget_s = max(room_for_slow_tests(costs), 0)
        added = [tier for tier in ("gate", "slow") if tier not in wanted]
        seconds = {file: sum(cost_of(costs, file, tier) for tier in added) for file in all_test_files()}
        self.choice = choose(self.change.paths, load_areas(), seconds, self.budget_s, importers_of(self.change.paths))

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: pytest.Session) -> None:
        node.workerinput["changed"] = list(self.choice.chosen)  # every worker must collect the same tests

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        """Report on the files that this run's arguments cover."""
        covered = tuple(os.path.abspath(file_of(argument)) for argument in config.args)
        chosen, left_out = ({file: part[file] for file in part if str(ROOT / file).startswith(covered)} for part in self.choice)
        write = terminalreporter.write_line
        write(
            f"changed since {self.change.base}: {len(self.change.paths)} files. Their slow tests have a recorded cost of "
            f"{sum(chosen.values()) + sum(left_out.values()):.0f} s, and a budget of {self.budget_s:.0f} s."
        )
        if left_out:
            write(f"LEFT OUT, for lack of budget: the slow tests of {len(left_out)} files. `dev.py test-all` runs them.")
        for file in sorted(left_out):
            write(f"  {left_out[file]:6.1f} s  {file}")
