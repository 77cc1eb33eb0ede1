"""Times a one-line release of the README's application with few and many replicas, on three secured nodes.

A time is that of the whole `loggos fleet apply`. A release that fails every visit shows how many visitors a bad one reaches. It
needs a package index and PostgreSQL.
"""

from __future__ import annotations

import re
import shutil
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Final

import httpx

from bench.commands import comparison
from loggos.bench import report, workspace
from loggos.bench.against_releases import ROOT
from loggos.bench.local_site import LocalSite, local_site

EXAMPLE: Final = "visits"
TARGETS_S: Final = {2: (16, 12), 10: (30, 20)}  # the floor and the goal, by replicas
VISITS_PER_S: Final = 20


class Site:
    """A copy of the example, and the cluster that runs it."""

    def __init__(self, directory: Path, cluster: LocalSite) -> None:
        self._folder = shutil.copytree(ROOT / "examples" / EXAMPLE, directory / EXAMPLE)
        self._cluster = cluster

    def edit(self, name: str, pattern: str, text: str) -> None:
        """Change one line of a file."""
        path = self._folder / name
        path.write_text(re.sub(pattern, text, path.read_text(), count=1))

    def scale(self, replicas: int) -> None:
        """Deploy the application with this many replicas."""
        self.edit("fleet.toml", r"replicas = \d+", f"replicas = {replicas}")
        self._cluster.loggos("fleet", "apply", EXAMPLE)

    def visit(self, client: httpx.Client, node: int) -> httpx.Response:
        """Request the front page as a visitor without cookies."""
        client.cookies.clear()
        return client.get(self._cluster.nodes[node]["proxy"], headers={"Host": "visits.localhost"})

    @contextmanager
    def visitors(self, per_s: int) -> Iterator[Counter[int]]:
        """Visit through the proxies in turn meanwhile, and count the statuses."""
        statuses = Counter[int]()
        leaving = threading.Event()

        def keep_visiting() -> None:
            nodes = cycle(range(len(self._cluster.nodes)))
            with httpx.Client(trust_env=False, timeout=30) as client:
                while per_s and not leaving.wait(1 / per_s):
                    statuses[self.visit(client, next(nodes)).status_code] += 1

        with ThreadPoolExecutor() as pool:
            visiting = pool.submit(keep_visiting)
            try:
                yield statuses
            finally:
                leaving.set()
        visiting.result()

    def release(self, visits_per_s: int) -> float:
        """Change one line, and return the seconds of its `apply`."""
        mark = f"Visit {time.time_ns()} number"
        self.edit("app.py", r"Visit (\d+ )?number", mark)
        with self.visitors(visits_per_s) as statuses:
            began_s = time.monotonic()
            self._cluster.loggos("fleet", "apply", EXAMPLE)
            seconds = time.monotonic() - began_s
        with httpx.Client(trust_env=False) as client:
            is_served = all(mark in self.visit(client, node).text for node in range(len(self._cluster.nodes)))
        if not is_served or statuses.keys() - {200}:
            sys.exit(f"a release was done, but its change is not served, or visits have failed: {statuses}")
        return seconds

    def bad_release(self) -> Counter[int]:
        """Release a version whose front page fails, and return the statuses of the visits until it is reverted."""
        self.edit("app.py", "INTO visits", "INTO missing")
        with self.visitors(VISITS_PER_S) as statuses:
            state = self._cluster.loggos("fleet", "apply", EXAMPLE, check=False)["outcome"]["state"]
        if state != "failed":
            sys.exit(f"a bad release has ended as {state}")
        self.edit("app.py", "INTO missing", "INTO visits")
        return statuses


def main() -> int:
    """Run the rounds."""
    parser = comparison.start("releases", __doc__)
    given = parser.parse_args()
    result = report.BenchReport("A one-line release of the README's application: three secured nodes")
    result.facts["method"] = f"medians of {given.repeats} whole commands, with their range; one visitor after another"
    times: list[tuple[str, ...]] = []
    failures: list[tuple[str, ...]] = []
    with workspace.directory(None, result) as home, local_site(home) as cluster:
        site = Site(home, cluster)
        for replicas, (floor_s, goal_s) in TARGETS_S.items():
            site.scale(replicas)
            for per_s in 0, VISITS_PER_S:
                seconds = [site.release(per_s) for _ in range(given.repeats)]
                figure = f"{median(seconds):.1f} ({min(seconds):.1f} to {max(seconds):.1f})"
                times.append((str(replicas), f"up to {per_s} per s" if per_s else "none", figure, str(floor_s), str(goal_s)))
                if median(seconds) > floor_s:
                    result.problems.append(f"{replicas} replicas with {per_s} visits per second miss the floor")
            statuses = site.bad_release()
            failures.append((str(replicas), str(statuses.total()), str(statuses.total() - statuses[200])))
    result.tables.append(report.Table("Seconds", ("replicas", "visitors", "apply", "floor", "goal"), times))
    result.tables.append(report.Table("A bad release, until it is reverted", ("replicas", "visits", "failed"), failures))
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
