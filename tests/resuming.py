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
from collections import Counter
from collections.abc import Collection, Iterable
from pathlib import Path

import pytest

from tests.scale import SCALE
from tests.tiers import file_of

FOLDER = ".pytest_cache"  # below the root
PASSED, FAILED = "passed", "failed"


def source_id(root: Path) -> str:
    """The hash of every file that Git does not ignore, committed or not. It is "" if `root` is not a Git checkout."""

    def git(*words: str, **variables: str) -> str:
        environment = {**os.environ, **variables}
        return subprocess.run(["git", *words], cwd=root, env=environment, capture_output=True, text=True, check=True).stdout

    try:
        with tempfile.TemporaryDirectory() as folder:
            # A copy of the index leaves the real one alone, and saves reading the unchanged files.
            index = shutil.copy2(root / git("rev-parse", "--git-path", "index").strip(), folder)
            git("add", "--all", GIT_INDEX_FILE=index)
            return git("write-tree", GIT_INDEX_FILE=index).strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


def record_path(config: pytest.Config) -> Path:
    """The record of the runs that select the same tests of each file as this one, and run them alike."""
    options = [config.getoption(name, "") for name in ("tiers", "keyword", "markexpr", "deselect", "hypothesis_profile")]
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


class Progress:
    """Records each file once all its tests have ended, in the main process.

    A file with a skipped test is not recorded, since the missing program may be there next time. A file that fails and then
    passes on the same source is flaky, and fails the run: resuming is not a way to retry.
    """

    def __init__(self, record: Record) -> None:
        self.record = record
        self.failed_before = record.earlier(FAILED)
        self.passed_before = record.earlier(PASSED) - self.failed_before
        self._left = Counter[str]()  # the tests of each file that have not ended
        self._skipped: set[str] = set()
        self._failed: set[str] = set()
        self._flaky: list[str] = []

    @pytest.hookimpl(optionalhook=True)
    def pytest_configure_node(self, node: pytest.Session) -> None:
        node.workerinput["passed"] = sorted(self.passed_before)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._expect(item.nodeid for item in session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._expect(ids)

    def _expect(self, node_ids: Iterable[str]) -> None:
        self._left = self._left or Counter(map(file_of, node_ids))  # each worker reports all tests

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = file_of(report.nodeid)
        if report.failed and file not in self._failed:
            self._failed.add(file)
            self.record.add(FAILED, file)
        if report.skipped and not hasattr(report, "wasxfail"):
            self._skipped.add(file)
        if report.when != "teardown":
            return
        self._left[file] -= 1
        if self._left[file] or file in self._failed:
            return
        if file in self.failed_before:
            self._flaky.append(file)
        elif file not in self._skipped:
            self.record.add(PASSED, file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self.passed_before:
            session.exitstatus = pytest.ExitCode.OK
        if session.exitstatus == pytest.ExitCode.OK and self._flaky:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        if source_id(session.config.rootpath) != self.record.source:  # nobody knows which version each test has seen
            self.record.path.unlink(missing_ok=True)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        write = terminalreporter.write_line
        if self.passed_before:
            write(f"RESUMED: {len(self.passed_before)} files had passed on this source, and did not run again.")
        for file in self._flaky:
            write(f"FLAKY: {file} has passed, but failed in an earlier run on this source. Fix the cause.", red=True)
        if self.passed_before or self._flaky:
            write(f"To start over, delete {FOLDER}.")


def resume(config: pytest.Config) -> None:
    """Register the plugins of `--resume`. Outside a Git checkout, every run starts over."""
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(LeaveOut(config.workerinput.get("passed", [])), "leave-out")
    elif source := source_id(config.rootpath):
        progress = Progress(Record(record_path(config), source))
        config.pluginmanager.register(progress, "progress")
        config.pluginmanager.register(LeaveOut(progress.passed_before), "leave-out")
