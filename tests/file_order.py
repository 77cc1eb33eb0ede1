"""A pytest plugin that orders the files of a parallel run, so that all test processes end at about the same time.

pytest-xdist hands out the files with the fewest tests last. Some of the longest tests are alone in their file, so one process
would still run them while the others are idle.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

import pytest


def weight_of(node_id: str, marks: Collection[str]) -> int:
    """A rough guess at a test's duration, in which an ordinary test counts as 1."""
    if "timeout" in marks:  # only long tests set their own
        return 30
    return 3 if "process" in marks or "/sim/" in node_id or "/simulation/" in node_id else 1


class FileOrder:
    """Puts the heaviest files first. The tests of one file keep their order."""

    @pytest.hookimpl(trylast=True)  # after `-m` has selected
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        weights = Counter[object]()
        for item in items:
            weights[item.path] += weight_of(item.nodeid, {mark.name for mark in item.iter_markers()})
        items.sort(key=lambda item: -weights[item.path])
