"""Lets a long run continue where it was interrupted: a pytest plugin that remembers which files have passed on this source.

pytest's own options cannot do that. `--last-failed` forgets the tests that a run did not reach, and `--stepwise` needs a single
process.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection
from pathlib import Path

import pytest

from tests.file_results import FileResults, is_skip
from tests.scale import SCALE
from tests.tiers import file_of

FOLDER = ".pytest_cache"  # below the root
PASSED, FAILED = "passed", "failed"


def source_id(root: Path, outputs: Collection[Path] = ()) -> str:
    """The hash of every file that Git does not ignore, committed or not, but the `outputs`. It is "" outside a Git checkout."""

    def git(*words: str, **variables: str) -> str:
        environment = {**os.environ, **variables}
        return subprocess.run(["git", *words], cwd=root, env=environment, capture_output=True, text=True, check=True).stdout

    try:
        with tempfile.TemporaryDirectory() as folder:
            # A copy of the index leaves the real one alone, and saves reading the unchanged files.
            index = shutil.copy2(root / git("rev-parse", "--git-path", "index").strip(), folder)
            git("add", "--all", GIT_INDEX_FILE=index)
            for output in outputs:
                git("update-index", "--force-remove", str(output), GIT_INDEX_FILE=index)
            return git("write-tree", GIT_INDEX_FILE=index).strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


def record_path(config: pytest.Config) -> Path:
    """The record of the runs that select the same tests of each file as this one, and run them alike."""
    names = ("tiers", "keyword", "markexpr", "deselect", "hypothesis_profile", "setuponly", "record_costs")
    options = [config.getoption(name, "") for name in names]
    selection = hashlib.sha256(repr([*options, SCALE, sys.version]).encode()).hexdigest()
    return config.rootpath / FOLDER / f"progress-{selection[:12]}.txt"


class Record:
    """The outcomes of files on one source. Each is a line that is appended at once, so that it outlasts a killed run."""

    def __init__(self, path: Path, source: str) -> None:
        self.path, self.source = path, source
        lines = path.read_text(encoding="utf-8").splitlines() if path.exists() else []
        if lines[:1] != [source]:
            lines = [source]
            path.parent.mkdir(exist_ok=True)
            path.write_text(f"{source}\n", encoding="utf-8")
        self._lines = lines[1:]

    def earlier(self, outcome: str) -> set[str]:
        """The files that had this outcome before this run."""
        return {file for word, _, file in (line.partition(" ") for line in self._lines) if word == outcome}

    def add(self, outcome: str, file: str) -> None:
        with self.path.open("a", encoding="utf-8") as stream:
            stream.write(f"{outcome} {file}\n")


class LeaveOut:
    """Keeps files from being collected, also those that the arguments name. Every process of a run needs it."""

    def __init__(self, files: Collection[str]) -> None:
        self.files = set(files)

    def pytest_ignore_collect(self, collection_path: Path, config: pytest.Config) -> bool | None:
        return os.path.relpath(collection_path, config.rootpath) in self.files or None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if file_of(item.nodeid) not in self.files]


class Progress(FileResults):
    """Records each file once all its tests have ended, in the main process.

    A file with a skipped test is not recorded, since the missing program may be there next time. A file that fails and then
    passes on the same source is flaky, and fails the run: resuming is not a way to retry.
    """

    def __init__(self, record: Record, config: pytest.Config, outputs: Collection[Path]) -> None:
        super().__init__()
        self.record, self.outputs = record, outputs
        self.failed_before = record.earlier(FAILED)
        passed = record.earlier(PASSED) - self.failed_before
        named = tuple(f"{os.path.abspath(argument)}/" for argument in config.args)  # the jobs of one tier share a record
        self.passed_before = {file for file in passed if f"{config.rootpath / file}/".startswith(named)}
        self._flaky: list[str] = []

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: pytest.Session) -> None:
        node.workerinput["passed"] = sorted(self.passed_before)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:  # at once, since the file may never end
            self.record.add(FAILED, file_of(report.nodeid))
        super().pytest_runtest_logreport(report)

    def file_ended(self, file: str, reports: list[pytest.TestReport]) -> None:
        if any(report.failed for report in reports):
            return
        if file in self.failed_before:
            self._flaky.append(file)
        elif not any(map(is_skip, reports)):
            self.record.add(PASSED, file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.passed_before:
            session.exitstatus = pytest.ExitCode.OK
        if session.exitstatus == pytest.ExitCode.OK and self._flaky:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        if source_id(session.config.rootpath, self.outputs) != self.record.source:  # each test has seen an unknown version
            self.record.path.unlink(missing_ok=True)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        write = terminalreporter.write_line
        if self.passed_before:
            write(f"RESUMED: {len(self.passed_before)} files had passed on this source, and did not run again.")
        for file in self._flaky:
            write(f"FLAKY: {file} has passed, but failed in an earlier run on this source. Fix the cause.", red=True)
        if self.passed_before or self._flaky:
            write(f"To start over, delete {FOLDER}.")


def resume(config: pytest.Config, outputs: Collection[Path] = ()) -> None:
    """Register the plugins of `--resume`, for a run that writes the files `outputs`. Outside Git, every run starts over."""
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(LeaveOut(config.workerinput.get("passed", [])), "leave-out")
    elif source := source_id(config.rootpath, outputs):
        progress = Progress(Record(record_path(config), source), config, outputs)
        config.pluginmanager.register(progress, "progress")
        config.pluginmanager.register(LeaveOut(progress.passed_before), "leave-out")
