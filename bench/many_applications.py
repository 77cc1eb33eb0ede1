"""Measures whether a release, `status` and the loss of a node take longer with many small applications than with few.

It needs Linux, and 30 MiB for each application.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import Final

import httpx
import psutil

from bench.release_time import Samples, table_of
from loggos.bench import report, workspace
from loggos.bench.local_site import ALL, CPU, MEMORY, SERVICE, LocalSite, local_site

RELEASES_AT_ONCE: Final = 5
SETTLE_S: Final = 20
WATCH_S: Final = 30
POLL_S: Final = 0.25
DEADLINE_S: Final = 600
RATIO_MAX: Final = 2.0
RELEASE: Final = "a release, s"
STATUS: Final = "`loggos status`, s"
LOSS: Final = "from the loss of a node until all applications answer, s"


def seconds_of(action: Callable[[], object]) -> float:
    """Return how long an action takes."""
    began_s = time.monotonic()
    action()
    return time.monotonic() - began_s


def await_answers(proxy: str, names: list[str]) -> None:
    """Return once each application has answered through a proxy."""
    deadline_s = time.monotonic() + DEADLINE_S
    with httpx.Client(base_url=proxy, trust_env=False, timeout=1) as client:

        def answers(name: str) -> bool:
            with suppress(httpx.HTTPError):
                return client.get("/", headers={"Host": f"{name}.example.org"}).is_success
            return False

        for name in names:
            while not answers(name):
                if time.monotonic() > deadline_s:
                    raise RuntimeError(f"{name} has not answered within {DEADLINE_S} s")
                time.sleep(POLL_S)


def lose_node(site: LocalSite, names: list[str], number: int) -> float:
    """Kill a node with its runner and tasks, and return the seconds until all applications answer."""
    node = site.nodes[number - 1]
    runners = [each for each, role in site.roles().items() if role == "runner" and f"runner{number}" in " ".join(each.cmdline())]
    roots = [psutil.Process(node["pid"]), *runners]
    for process in [each for root in roots for each in (root, *root.children(recursive=True))]:
        with suppress(psutil.NoSuchProcess):
            process.kill()
    return seconds_of(lambda: await_answers(site.nodes[0]["proxy"], names))


def measure(site: LocalSite, names: list[str], lost: int, rounds: int, samples: Samples) -> None:
    """Add the figures of a site that runs these applications."""
    column = f"{len(names)} applications"
    await_answers(site.nodes[0]["proxy"], names)
    time.sleep(SETTLE_S)
    use = site.watch(WATCH_S)
    for figure in CPU, MEMORY:
        samples[f"idle, {figure}", column].append(use[figure, ALL])
    for name in names[:rounds]:
        changed = SERVICE.format(name=name) + f'env = {{ CHANGE = "{time.time_ns()}" }}\n'
        samples[RELEASE, column].append(seconds_of(lambda: site.apply(name, changed)))  # noqa: B023 (it is called at once)
        samples[STATUS, column].append(seconds_of(lambda: site.loggos("status", check=False)))
    samples[LOSS, column].append(lose_node(site, names, lost))


def main() -> int:
    """Measure each size on a cluster of its own."""
    parser = argparse.ArgumentParser(prog="python -m bench.many_applications", description=__doc__)
    parser.add_argument("--nodes", type=int, default=7)
    parser.add_argument("--few", type=int, default=10, help="applications")
    parser.add_argument("--many", type=int, default=100, help="applications")
    parser.add_argument("--rounds", type=int, default=3, help="of a release and of `status`")
    parser.add_argument("--data", type=Path, help="where the clusters keep their data")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    result = report.BenchReport(f"Many applications on {given.nodes} secured nodes")
    samples: Samples = defaultdict(list)
    with workspace.directory(given.data, result) as home:
        for count in given.few, given.many:
            names = [f"app{number}" for number in range(count)]
            with local_site(home / str(count), given.nodes) as site:
                with ThreadPoolExecutor(RELEASES_AT_ONCE) as pool:
                    list(pool.map(site.apply, names, [SERVICE.format(name=name) for name in names]))
                measure(site, names, given.nodes, given.rounds, samples)
    few, many = (f"{count} applications" for count in (given.few, given.many))
    result.facts["method"] = "each application has one replica; the lost node is the last, with its runner and its tasks"
    result.tables.append(table_of("Few and many applications", samples, (few, many)))
    for figure in RELEASE, STATUS, LOSS:
        if median(samples[figure, many]) > RATIO_MAX * median(samples[figure, few]):
            result.problems.append(f"{figure}: more than {RATIO_MAX:g} times as long with {many}")
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
