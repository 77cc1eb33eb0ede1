"""The base of the pytest plugins that act once all selected tests of a file have ended."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Iterable

import pytest

from tests.tiers import file_of


def is_skip(report: pytest.TestReport) -> bool:
    """Whether a test was skipped. pytest reports an expected failure as skipped too."""
    return report.skipped and not hasattr(report, "wasxfail")


class FileResults(ABC):
    """Gathers the reports of each file, in the main process. A file that an interruption cuts short never ends."""

    def __init__(self) -> None:
        self._left = Counter[str]()  # the tests of each file that have not ended
        self._reports = defaultdict[str, list[pytest.TestReport]](list)

    @abstractmethod
    def file_ended(self, file: str, reports: list[pytest.TestReport]) -> None:
        """Receive the reports of the set-up, call and tear-down of every test of a file."""

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._expect(item.nodeid for item in session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self._expect(ids)

    def _expect(self, node_ids: Iterable[str]) -> None:
        self._left = self._left or Counter(map(file_of, node_ids))  # each worker reports all tests

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = file_of(report.nodeid)
        self._reports[file].append(report)
        if report.when != "teardown":
            return
        self._left[file] -= 1
        if self._left[file] == 0:
            self.file_ended(file, self._reports.pop(file))
