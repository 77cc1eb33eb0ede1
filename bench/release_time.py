"""Measures how long a one-line change of the Django example takes to go live on three nodes, and what they use when idle.

A cluster of the last commit and one of the last release run side by side, because a machine's speed drifts. Both deploy that
release's example, and take turns. It needs a package index, PostgreSQL, Redis and the git history.
"""

from __future__ import annotations

import argparse
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Final

import httpx
import psutil

from loggos.bench import report, workspace
from loggos.bench.against_releases import LAST_RELEASE, ROOT, unpack
from loggos.bench.local_site import LocalSite, local_site

EXAMPLE: Final = "notes"  # the application's name, and its folder
PHASES: Final = ("upload", "build", "release command", "start of a replica", "trials and replacement", "total")
THIS: Final = "this checkout"
SETTLE_S: Final = 20
IDLE_RISE_MAX: Final = 1.1

Samples = dict[tuple[str, str], list[float]]  # by row and column


class Site:
    """The example in `folder`, and the cluster that runs it."""

    def __init__(self, folder: Path, cluster: LocalSite) -> None:
        self._folder = folder
        self._cluster = cluster

    def replace(self, name: str, old: str, new: str) -> None:
        """Edit one of the example's files."""
        path = self._folder / name
        path.write_text(path.read_text().replace(old, new, 1))

    def deploy(self) -> None:
        """Make the first release."""
        self.replace("fleet.toml", "http://localhost:8000", self._cluster.nodes[0]["proxy"])
        for name in "SECRET_KEY", "REDIS_PASSWORD":
            self._cluster.loggos("secret", "set", name, "--generate", "--app", EXAMPLE)
        self._cluster.loggos("fleet", "apply", EXAMPLE)

    def release(self) -> dict[str, float]:
        """Change one line, and return the seconds of each phase until both replicas serve it."""
        mark = f"change-{time.time_ns()}"
        self.replace("notes/templates/base.html", "<h1>", f"<h1>{mark} ")
        began_ms = time.time() * 1000
        outcome = self._cluster.loggos("fleet", "apply", EXAMPLE)["outcome"]
        urls = [f"{node['proxy']}/login" for node in self._cluster.nodes]
        pages = [httpx.get(url, headers={"Host": "notes.localhost"}, trust_env=False) for url in urls]
        if not all(mark in page.text for page in pages):
            raise RuntimeError("a release was done, but its change is not served")
        commands = self._cluster.loggos("fleet", "show", "notes.release")["tasks"]
        (command,) = (each for each in commands if each["run"] == outcome["run"])
        web = self._cluster.loggos("fleet", "show", "notes.web")["tasks"]
        first = next(each for each in web if each["revision"] == outcome["revisions"]["notes.web"])
        times = [began_ms, outcome["wall_ms"], command["started_wall_ms"], first["created_wall_ms"], first["started_wall_ms"]]
        spans = [*zip(times, [*times[1:], outcome["ended_wall_ms"]], strict=True), (began_ms, outcome["ended_wall_ms"])]
        return {phase: (end - start) / 1000 for phase, (start, end) in zip(PHASES, spans, strict=True)}

    def use(self) -> dict[int, tuple[float, int]]:
        """Return the CPU seconds and the proportional memory of each process."""
        use = {}
        for process in self._cluster.processes():
            with suppress(psutil.Error):
                use[process.pid] = sum(process.cpu_times()[:4]), process.memory_full_info().pss
        return use


@contextmanager
def running_site(source: Path, directory: Path) -> Iterator[Site]:
    """Start three nodes with the code in `source`, beside a copy of the released example."""
    folder = directory / EXAMPLE
    folder.mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", f"{LAST_RELEASE}:examples/{EXAMPLE}"], cwd=ROOT)
    subprocess.run(["tar", "-x"], cwd=folder, input=archive, check=True)
    with local_site(directory, source=source) as cluster:
        yield Site(folder, cluster)


def measure_idle(sites: dict[str, Site], label: str, seconds: float, samples: Samples) -> None:
    """Add what all processes of each cluster use, including its tasks, during the same seconds."""
    time.sleep(SETTLE_S)
    earlier = {column: site.use() for column, site in sites.items()}
    time.sleep(seconds)
    for column, site in sites.items():
        before, after = earlier[column], site.use()
        cpu_s = sum(used - before.get(pid, (0, 0))[0] for pid, (used, _) in after.items())
        samples[f"{label}: CPU, % of a core", column].append(100 * cpu_s / seconds)
        samples[f"{label}: memory, MiB", column].append(sum(pss for _, pss in after.values()) / 2**20)


def measure(sites: dict[str, Site], given: argparse.Namespace, times: Samples, idle: Samples) -> None:
    """Add all samples. The first change is not counted, because it may bring the packages to a further node."""
    measure_idle(sites, "without workloads", given.seconds, idle)
    with ThreadPoolExecutor() as pool:
        list(pool.map(Site.deploy, sites.values()))
        list(pool.map(Site.release, sites.values()))
    for number in range(given.rounds):
        for column in list(sites)[:: -1 if number % 2 else 1]:
            for phase, seconds in sites[column].release().items():
                times[phase, column].append(seconds)
    measure_idle(sites, "with the example", given.seconds, idle)


def table_of(title: str, samples: Samples, columns: tuple[str, ...]) -> report.Table:
    """Return a table of medians, each with its range."""

    def cell(values: list[float]) -> str:
        return f"{median(values):.1f}" + (f" ({min(values):.1f} to {max(values):.1f})" if len(values) > 1 else "")

    names = dict.fromkeys(row for row, _ in samples)
    return report.Table(title, ("", *columns), [(row, *(cell(samples[row, each]) for each in columns)) for row in names])


def main() -> int:
    """Run the rounds."""
    parser = argparse.ArgumentParser(prog="python -m bench.release_time", description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="releases on each cluster")
    parser.add_argument("--seconds", type=float, default=30, help="for which an idle cluster is watched")
    parser.add_argument("--data", type=Path, help="where the sources are unpacked")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    result = report.BenchReport("From `apply` until a change is live: three secured nodes, two replicas")
    times: Samples = defaultdict(list)
    idle: Samples = defaultdict(list)
    with workspace.directory(given.data, result) as home, ExitStack() as stack:
        sources = {LAST_RELEASE: unpack(LAST_RELEASE, home / "released"), THIS: unpack("HEAD", home / "this")}
        sites = {column: stack.enter_context(running_site(each, each.with_name("site"))) for column, each in sources.items()}
        measure(sites, given, times, idle)
    ratio = median(times["total", THIS]) / median(times["total", LAST_RELEASE])
    result.facts["method"] = "the phases are read from the cluster's rows; each replica's trial lasts 10 s on both sides"
    result.facts["ratio"] = f"{ratio:.2f} of the release's time; floor 1, goal 0.5"
    result.tables.append(table_of("Seconds of each phase", times, (LAST_RELEASE, THIS)))
    result.tables.append(table_of("An idle cluster, all processes", idle, (LAST_RELEASE, THIS)))
    if ratio > 1:
        result.problems.append(f"a release takes longer than with {LAST_RELEASE}")
    for row in dict.fromkeys(row for row, _ in idle):
        if median(idle[row, THIS]) > IDLE_RISE_MAX * median(idle[row, LAST_RELEASE]):
            result.problems.append(f"{row} has risen by more than {IDLE_RISE_MAX - 1:.0%}")
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
