"""Measures what Loggos itself uses on an idle site, by kind of process.

The site has three secured nodes, PostgreSQL and Redis with three replicas each, and a web service behind the proxy. A cluster of
the last commit and one of release 0.23.0 take turns. It needs Linux, a package index, PostgreSQL, Redis and the git history.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from pathlib import Path
from statistics import median
from typing import Final

from bench.release_time import THIS
from loggos.bench import report, workspace
from loggos.bench.against_releases import GOALS_RELEASE, unpack
from loggos.bench.local_site import ALL, CPU, MEMORY, SHOP, STARTS, WAKE_UPS, Use, local_site

SETTLE_S: Final = 45  # the first base backup is over by then
TARGETS: Final = {CPU: (0.4, 0.15), MEMORY: (0.8, 0.55)}  # floor and goal, as shares of the release


def measure(source: Path, directory: Path, given: argparse.Namespace) -> Use:
    """Start a site with the code in `source`, and return its figures."""
    with local_site(directory, source=source) as site:
        site.apply("shop", SHOP)
        time.sleep(SETTLE_S)
        return site.watch(given.seconds)


def main() -> int:
    """Run the rounds."""
    parser = argparse.ArgumentParser(prog="python -m bench.idle_site", description=__doc__)
    parser.add_argument("--rounds", type=int, default=2, help="clusters of each commit")
    parser.add_argument("--seconds", type=float, default=60, help="for which an idle site is watched")
    parser.add_argument("--data", type=Path, help="where the sources are unpacked")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    result = report.BenchReport("An idle site: three secured nodes with PostgreSQL and Redis")
    runs: dict[str, list[Use]] = {GOALS_RELEASE: [], THIS: []}
    with workspace.directory(given.data, result) as home:
        sources = {GOALS_RELEASE: unpack(GOALS_RELEASE, home / "released"), THIS: unpack("HEAD", home / "this")}
        for number in range(given.rounds):
            for column in list(sources)[:: -1 if number % 2 else 1]:
                runs[column].append(measure(sources[column], sources[column].with_name(f"site{number}"), given))

    def value(column: str, figure: str, role: str = ALL) -> float:
        return median(run[figure, role] for run in runs[column])

    result.facts["method"] = "sums of the nodes, without PostgreSQL, Redis and the applications; memory is proportional (PSS)"
    roles = sorted({role for _, role in runs[THIS][0]}, key=lambda role: -value(GOALS_RELEASE, CPU, role))
    for figure in CPU, MEMORY, WAKE_UPS, STARTS:
        rows: list[tuple[str, ...]] = [(role, *(f"{value(column, figure, role):.1f}" for column in runs)) for role in roles]
        result.tables.append(report.Table(figure, ("", *runs), rows))
    for figure, (floor, goal) in TARGETS.items():
        ours, released = value(THIS, figure), value(GOALS_RELEASE, figure)
        result.facts[figure] = f"{ours:.2f} against {released:.2f}, a share of {ours / released:.2f}; floor {floor}, goal {goal}"
        if ours > floor * released:
            result.problems.append(f"{figure}: the floor is missed")
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
