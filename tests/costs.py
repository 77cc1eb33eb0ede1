"""The recorded costs of the tests, and the pytest plugins that record them and order a parallel run by them.

A cost is the time for which the tests of one tier of one file occupy a test process, with their set-up and tear-down.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Mapping
from pathlib import Path

import pytest

from tests.tiers import TIER, TIERS, file_of

TABLE = Path(__file__).with_name("costs.txt")
HEADER = "# Seconds in the tiers quick, gate, slow and full. `dev.py test-all --record-costs` writes this; see tests/README.md.\n"
UNKNOWN_S = {"quick": 1.0, "gate": 60.0, "slow": 30.0, "full": 120.0}  # assumed for a file that has no row

Costs = Mapping[str, Mapping[str, float]]  # by file and tier


def load(path: Path = TABLE) -> dict[str, dict[str, float]]:
    rows = (line.split() for line in path.read_text(encoding="utf-8").splitlines() if not line.startswith("#"))
    return {
        f"tests/{name}": {tier: float(text) for tier, text in zip(TIERS, seconds, strict=True) if text != "-"}
        for *seconds, name in rows
    }


def save(costs: Costs, path: Path = TABLE) -> None:
    def row(file: str) -> str:
        cells = (f"{costs[file][tier]:.1f}" if tier in costs[file] else "-" for tier in TIERS)
        return "".join(f"{cell:>6} " for cell in cells) + file.removeprefix("tests/") + "\n"

    path.write_text(HEADER + "".join(map(row, sorted(costs))), encoding="utf-8")


def cost_of(costs: Costs, file: str, tier: str) -> float:
    return costs.get(file, UNKNOWN_S).get(tier, 0.0)


def total(costs: Costs, *tiers: str) -> float:
    return sum(cost_of(costs, file, tier) for file in costs for tier in tiers)


class FileOrder:
    """Puts the most costly files first, so that all test processes end at about the same time.

    The tests of one file keep their order. Each report names its test's tier, because only a worker process knows it.
    """

    def __init__(self, costs: Costs) -> None:
        self.costs = costs

    @pytest.hookimpl(trylast=True)  # after the selection
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        if not hasattr(config, "workerinput"):  # a run in one process keeps the order of its arguments
            return
        seconds = Counter[str]()
        for file, tier in sorted({(file_of(item.nodeid), item.stash[TIER]) for item in items}):
            seconds[file] += cost_of(self.costs, file, tier)
        items.sort(key=lambda item: -seconds[file_of(item.nodeid)])

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        report.tier = item.stash[TIER]
        return report


class Recorder:
    """Writes the costs of the files that ran into the table, and removes the rows of deleted files.

    A file with a failed test keeps its earlier cost, because a failure may come at once or after a long wait.
    """

    def __init__(self, wanted: set[str], path: Path = TABLE) -> None:
        self.wanted, self.path = wanted, path
        self.seconds: dict[str, Counter[str]] = {}
        self.failed: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = file_of(report.nodeid)
        if report.failed:
            self.failed.add(file)
        else:
            self.seconds.setdefault(file, Counter())[report.tier] += report.duration

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        costs = load(self.path)
        for file in self.seconds.keys() - self.failed:
            other_tiers = {tier: seconds for tier, seconds in costs.get(file, {}).items() if tier not in self.wanted}
            costs[file] = other_tiers | self.seconds[file]
        save({file: row for file, row in costs.items() if (session.config.rootpath / file).exists()}, self.path)
