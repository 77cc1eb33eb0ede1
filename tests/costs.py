"""The recorded costs of the tests, and the pytest plugins that record them and check that none is missing.

A cost belongs to the tests of one tier of one file, with their set-up and tear-down. A cell of the table is `WALL/CPU` in
seconds, `WALL` if the CPU time is unknown, `?` if the tests were never measured, and `-` if the file has no test in that tier.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Generator, Mapping
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.cpu_clock import CpuClock
from tests.file_results import FileResults, is_skip
from tests.tiers import TIER, TIERS, file_of

TABLE = Path(__file__).with_name("costs.txt")
JOURNAL = ".pytest_cache/costs.jsonl"  # below the root
HEADER = (
    "# Seconds (wall/CPU) in the tiers quick, gate, slow and full; ? is unmeasured. See tests/README.md for --record-costs.\n"
)
ASSUMED_S = {"quick": 1.0, "gate": 60.0, "slow": 30.0, "full": 120.0}  # for tests that were never measured
CORES_PER_PROCESS = 2 / 3  # as dev.py runs the slow tests on two cores


class Cost(NamedTuple):
    """`wall_s` is the time for which tests occupy a test process. `cpu_s` includes all processes that they start."""

    wall_s: float
    cpu_s: float | None = None

    @property
    def core_s(self) -> float:
        """What the tests take of a parallel run, in seconds of one core: their CPU time, or their process's share of the cores.

        Tests that compute get the same figure whether they were measured alone or beside others.
        """
        if self.cpu_s is None:
            return self.wall_s
        return max(self.cpu_s, self.wall_s * CORES_PER_PROCESS)


Costs = Mapping[str, Mapping[str, Cost | None]]  # by file and tier; None is unmeasured


def load(path: Path = TABLE) -> dict[str, dict[str, Cost | None]]:
    def parse(cell: str) -> Cost | None:
        return None if cell == "?" else Cost(*map(float, cell.split("/")))

    rows = (line.split() for line in path.read_text(encoding="utf-8").splitlines() if not line.startswith("#"))
    return {
        f"tests/{name}": {tier: parse(cell) for tier, cell in zip(TIERS, cells, strict=True) if cell != "-"}
        for *cells, name in rows
    }


def save(costs: Costs, path: Path = TABLE) -> None:
    def cell(cost: Cost | None) -> str:
        return "?" if cost is None else "/".join(f"{seconds:.1f}" for seconds in cost if seconds is not None)

    def row(file: str) -> str:
        cells = (cell(costs[file][tier]) if tier in costs[file] else "-" for tier in TIERS)
        return "".join(f"{text:>12} " for text in cells) + file.removeprefix("tests/") + "\n"

    path.write_text(HEADER + "".join(map(row, sorted(costs))), encoding="utf-8")


def estimate(costs: Costs, file: str, tier: str) -> Cost:
    """The recorded cost, or an assumed one for unmeasured tests and for a file without a row."""
    if file in costs and tier not in costs[file]:
        return Cost(0.0, 0.0)
    return costs.get(file, {}).get(tier) or Cost(ASSUMED_S[tier])


def cost_of(costs: Costs, file: str, tier: str) -> float:
    """The seconds of one core that the budgets count."""
    return estimate(costs, file, tier).core_s


def total(costs: Costs, *tiers: str) -> float:
    return sum(cost_of(costs, file, tier) for file in costs for tier in tiers)


def unmeasured(costs: Costs, tier: str) -> list[str]:
    """The files that have a `?` in this tier."""
    return [file for file, row in costs.items() if tier in row and row[tier] is None]


class Meter:
    """Adds its test's tier and its CPU time to each report, in a process that runs tests."""

    def __init__(self) -> None:
        self._clock: CpuClock | None = None
        self._read_s = 0.0
        self._obstacle = ""
        try:
            self._clock = CpuClock()  # before the collection, which starts a fork server
        except OSError as error:
            self._obstacle = str(error)

    def _lap_s(self) -> float | None:
        if self._clock is None:
            return None
        before_s = self._read_s
        self._read_s = self._clock.seconds()
        return self._read_s - before_s

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._lap_s()
        if self._obstacle:
            warning = pytest.PytestWarning(f"only the wall time is recorded, and no CPU time: {self._obstacle}")
            session.config.issue_config_time_warning(warning, stacklevel=1)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        report.tier = item.stash[TIER]
        report.cpu_s = self._lap_s()
        return report


def measured(reports: list[pytest.TestReport]) -> dict[str, Cost | None]:
    """The cost of each tier of a file. A tier in which every test was skipped is unmeasured."""
    by_tier = defaultdict[str, list[pytest.TestReport]](list)
    for report in reports:
        by_tier[report.tier].append(report)
    row: dict[str, Cost | None] = dict.fromkeys(by_tier)
    for tier, own in by_tier.items():
        if any(report.when == "call" and not is_skip(report) for report in own):
            laps_s = [report.cpu_s for report in own]
            row[tier] = Cost(sum(report.duration for report in own), None if None in laps_s else sum(laps_s))
    return row


class Recorder(FileResults):
    """Writes the costs of the files that ran to their end into the table, and removes the rows of deleted files.

    Each file goes to a journal at once, so that it outlasts a killed run. The table changes only when a run ends, because tests
    read it. A file with a failed test keeps its earlier cost, because a failure may come at once or after a long wait.
    """

    def __init__(self, wanted: Collection[str], root: Path, table: Path = TABLE) -> None:
        super().__init__()
        self.wanted, self.root, self.table = sorted(wanted), root, table
        self.journal = root / JOURNAL
        self.journal.parent.mkdir(exist_ok=True)
        self.journal.touch()

    def file_ended(self, file: str, reports: list[pytest.TestReport]) -> None:
        if not any(report.failed for report in reports):
            with self.journal.open("a", encoding="utf-8") as stream:
                stream.write(json.dumps([file, self.wanted, measured(reports)]) + "\n")

    def pytest_sessionfinish(self) -> None:
        costs = load(self.table)
        for file, wanted, cells in map(json.loads, self.journal.read_text(encoding="utf-8").splitlines()):
            earlier = costs.get(file, {})
            costs[file] = {tier: cost for tier, cost in earlier.items() if tier not in wanted}
            for tier, cell in cells.items():
                costs[file][tier] = Cost(*cell) if cell else earlier.get(tier)
        save({file: row for file, row in costs.items() if (self.root / file).exists()}, self.table)
        self.journal.unlink()


class CostCheck:
    """Fails a run if the table has no cell for the file and tier of a selected test."""

    def __init__(self, costs: Costs) -> None:
        self.costs = costs

    @pytest.hookimpl(trylast=True)  # after the selection
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        needed = {(file_of(item.nodeid), item.stash[TIER]) for item in items}
        missing = sorted((file, tier) for file, tier in needed if tier not in self.costs.get(file, {}))
        if missing:
            items.clear()  # or --collect-only would list them all before the error
            lines = "".join(f"\n  {tier:<5} {file}" for file, tier in missing)
            raise pytest.UsageError(
                f"tests/{TABLE.name} has no cost for these tiers and files. Record each with "
                f"`python3 dev.py test-all --record-costs --tiers=TIER FILE`.{lines}"
            )


def record(config: pytest.Config, wanted: Collection[str], table: Path = TABLE) -> None:
    """Register the plugins of `--record-costs`."""
    is_parallel = config.getoption("dist", "no") != "no"
    is_worker = hasattr(config, "workerinput")
    if is_worker or not is_parallel:
        config.pluginmanager.register(Meter(), "cost-meter")
    if not is_worker:
        config.pluginmanager.register(Recorder(wanted, config.rootpath, table), "cost-recorder")
