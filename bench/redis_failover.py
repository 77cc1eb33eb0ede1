"""Measures the pause and the acknowledged writes that are lost when a Redis loses its primary. It needs Linux, root and Redis."""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
from contextlib import redirect_stdout
from pathlib import Path
from statistics import median
from typing import Final

from tests.databases.redis.failovers import PLANNED, WRITES_PER_S, Outcome, running_site

from loggos.bench import report, workspace
from loggos.databases.redis.programs import find_server

SAFE_S: Final = 2.0  # a write that was acknowledged this long before a fault must be kept
LABELS: Final = {
    "kill": "machine killed",
    "partition": "machine partitioned",
    "switchover": "`loggos db switchover`",
    "update": "`loggos fleet restart`",
}
COLUMNS: Final = ("event", "rounds", "median pause", "range", "most writes lost", "when they were acknowledged")


def _row(label: str, outcomes: list[Outcome]) -> tuple[str, ...]:
    pauses = [each.pause_s for each in outcomes]
    lost = [time_s for each in outcomes for time_s in each.lost]
    span = f"{min(lost):+.1f} to {max(lost):+.1f} s from the fault" if lost else ""
    most = str(max(len(each.lost) for each in outcomes))
    return label, str(len(outcomes)), f"{median(pauses):.1f} s", f"{min(pauses):.1f} to {max(pauses):.1f} s", most, span


def main() -> int:
    """Run the rounds."""
    parser = argparse.ArgumentParser(prog="python -m bench.redis_failover", description=__doc__)
    parser.add_argument("--repeats", type=int, choices=range(1, 100), metavar="N", default=5, help="rounds of each kind")
    parser.add_argument("--only", nargs="+", choices=list(LABELS), default=list(LABELS), help="the kinds to run")
    parser.add_argument("--data", type=Path, help="where the machines store their data")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are stopped
    result = report.BenchReport("Redis fail-over: three secured machines")
    outcomes: dict[str, list[Outcome]] = {kind: [] for kind in given.only}
    with workspace.directory(given.data, result) as home, redirect_stdout(sys.stderr), running_site(home) as site:
        for kind in given.only * given.repeats:
            outcomes[kind].append(site.fail_over(kind))
    result.facts["system"] = subprocess.check_output([find_server(), "--version"], text=True).partition(" sha=")[0]
    result.facts["load"] = f"a writer on each machine, with up to {WRITES_PER_S} writes/s through the stable address"
    result.facts["method"] = "the pause is the longest time without a write from the two other machines"
    for kind, rounds in outcomes.items():
        if any(kind in PLANNED or time_s < -SAFE_S for each in rounds for time_s in each.lost):
            result.problems.append(f"{LABELS[kind]}: a write was lost that must be kept")
    result.tables.append(report.Table("Pause and loss", COLUMNS, [_row(LABELS[kind], each) for kind, each in outcomes.items()]))
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
