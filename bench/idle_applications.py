"""Measures the CPU that each further idle application costs Loggos, on one secured node without databases.

A node of the last commit and one of release 0.23.0 take turns. It needs Linux and the git history.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Final

from bench.release_time import THIS
from loggos.bench import report, workspace
from loggos.bench.against_releases import GOALS_RELEASE, unpack
from loggos.bench.local_site import ALL, CPU, SERVICE, local_site

SETTLE_S: Final = 10
RELEASES_AT_ONCE: Final = 15
FLOOR: Final = 0.15  # as a share of the release, like the goal
GOAL: Final = 0.03


def measure(source: Path, directory: Path, given: argparse.Namespace) -> dict[str, float]:
    """Return the per cent of a core that an application adds, by role."""
    with local_site(directory, nodes=1, source=source) as site:

        def release(name: str) -> None:
            site.apply(name, SERVICE.format(name=name) + 'healthy_after = "0s"\n')

        release("first")  # which also starts the proxy
        time.sleep(SETTLE_S)
        before = site.watch(given.seconds)
        with ThreadPoolExecutor(RELEASES_AT_ONCE) as pool:
            list(pool.map(release, [f"other{number}" for number in range(given.applications)]))
        time.sleep(SETTLE_S)
        after = site.watch(given.seconds)
    added = {role: after[CPU, role] - before[CPU, role] for figure, role in after if figure == CPU}
    return defaultdict(float, {role: cpu / given.applications for role, cpu in added.items()})


def main() -> int:
    """Run the rounds."""
    parser = argparse.ArgumentParser(prog="python -m bench.idle_applications", description=__doc__)
    parser.add_argument("--rounds", type=int, default=2, help="nodes of each commit")
    parser.add_argument("--seconds", type=float, default=30, help="for which an idle node is watched")
    parser.add_argument("--applications", type=int, default=30, help="further applications, each with one replica")
    parser.add_argument("--data", type=Path, help="where the sources are unpacked")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    result = report.BenchReport("Each further idle application: one secured node")
    runs: dict[str, list[dict[str, float]]] = {GOALS_RELEASE: [], THIS: []}
    with workspace.directory(given.data, result) as home:
        sources = {GOALS_RELEASE: unpack(GOALS_RELEASE, home / "released"), THIS: unpack("HEAD", home / "this")}
        for number in range(given.rounds):
            for column in list(sources)[:: -1 if number % 2 else 1]:
                runs[column].append(measure(sources[column], sources[column].with_name(f"site{number}"), given))

    def value(column: str, role: str = ALL) -> float:
        return median(run[role] for run in runs[column])

    roles = sorted(runs[THIS][0], key=lambda role: -value(GOALS_RELEASE, role))
    rows: list[tuple[str, ...]] = [(role, *(f"{value(column, role):.3f}" for column in runs)) for role in roles]
    result.tables.append(report.Table(CPU, ("", *runs), rows))
    result.facts["method"] = "each application has a route and a `ready` check, no code and no `disk` limit, and logs nothing"
    result.facts["share of the release"] = f"{value(THIS) / value(GOALS_RELEASE):.2f}; floor {FLOOR}, goal {GOAL}"
    if value(THIS) > FLOOR * value(GOALS_RELEASE):
        result.problems.append("the floor is missed")
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
