"""Measures what Loggos itself uses on an idle site, by kind of process, and what each further idle application adds.

The site has three secured nodes, PostgreSQL and Redis with three replicas each, and a web service behind the proxy. A cluster of
the last commit and one of the last release take turns. It needs Linux, a package index, PostgreSQL, Redis and the git history.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import Final

import psutil

from bench.release_time import SETTLE_S, THIS, Site, running_site
from loggos.bench import report, workspace
from loggos.bench.against_releases import LAST_RELEASE, unpack

DATABASES: Final = """
[application]
name = "shop"

[postgres.db]
replicas = 3
cpu = 0.1

[redis.queue]
replicas = 3
cpu = 0.1
"""
SERVICE: Final = """
[service.{name}]
command = "exec python -m http.server --bind $LOGGOS_HOST $PORT"
route = "{name}.example.org"
ready = "/"
cpu = 0.01
memory = "64MiB"
"""
ROLES: Final = {  # by a part of the command line; the other processes of Loggos have their role in their name
    "-m patroni": "Patroni",
    "fleet.redis.launcher": "Redis launcher",
    "fleet.postgres.launcher": "PostgreSQL launcher",
    "fleet.relay": "relay",
}
CPU: Final = "CPU, % of a core"
MEMORY: Final = "memory, MiB"
WAKE_UPS: Final = "wake-ups per second"
FURTHER: Final = "CPU of a further application"
ALL: Final = "all"
TARGETS: Final = {CPU: (0.4, 0.15), MEMORY: (0.8, 0.55), FURTHER: (0.15, 0.03)}  # floor and goal, as shares of the release

Use = Counter[tuple[str, str]]  # by figure and role


def role_of(process: psutil.Process) -> str:
    """Return what a process does for Loggos, or "" for the databases' own programs and the applications."""
    if process.name().startswith("loggos-") and process.name() != "loggos-database":
        return process.name().removeprefix("loggos-")
    line = " ".join(process.cmdline())
    return next((role for part, role in ROLES.items() if part in line), "")


def totals(site: Site) -> Use:
    """Return the CPU milliseconds and the wake-ups so far, and the present memory in bytes."""
    use = Use()
    for process in site.processes():
        with suppress(psutil.Error):
            if role := role_of(process):
                threads = [psutil.Process(thread.id) for thread in process.threads()]
                use[WAKE_UPS, role] += sum(thread.num_ctx_switches().voluntary for thread in threads)
                use[CPU, role] += round(1000 * sum(process.cpu_times()[:4]))
                use[MEMORY, role] += process.memory_full_info().pss
    return use


def idle_use(site: Site, seconds: float) -> dict[tuple[str, str], float]:
    """Return each figure of each role, and of all together, once the site has settled."""
    time.sleep(SETTLE_S)
    before = totals(site)
    time.sleep(seconds)
    use: dict[tuple[str, str], float] = defaultdict(float)
    for (figure, role), total in totals(site).items():
        rate = (total - before[figure, role]) / seconds
        for row in role, ALL:
            use[figure, row] += {CPU: rate / 10, WAKE_UPS: rate, MEMORY: total / 2**20}[figure]
    return use


def measure(source: Path, directory: Path, given: argparse.Namespace) -> dict[tuple[str, str], float]:
    """Start a site with the code in `source`, and return its figures."""
    with running_site(source, directory) as site:

        def apply(name: str, text: str) -> None:
            (directory / name).mkdir()
            (directory / name / "fleet.toml").write_text(text)
            site.loggos("fleet", "apply", name)

        apply("shop", DATABASES + SERVICE.format(name="web") + 'replicas = 2\nuses = ["db", "queue"]\n')
        use = idle_use(site, given.seconds)
        services = "".join(SERVICE.format(name=f"web{number}") for number in range(given.applications))
        apply("others", f'[application]\nname = "others"\n{services}')
        use[FURTHER, ALL] = (idle_use(site, given.seconds)[CPU, ALL] - use[CPU, ALL]) / given.applications
    return use


def main() -> int:
    """Run the rounds."""
    parser = argparse.ArgumentParser(prog="python -m bench.idle_site", description=__doc__)
    parser.add_argument("--rounds", type=int, default=2, help="clusters of each commit")
    parser.add_argument("--seconds", type=float, default=30, help="for which an idle site is watched")
    parser.add_argument("--applications", type=int, default=30, help="further services, each with one replica")
    parser.add_argument("--data", type=Path, help="where the sources are unpacked")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    result = report.Report("An idle site: three secured nodes with PostgreSQL and Redis")
    runs: dict[str, list[dict[tuple[str, str], float]]] = {LAST_RELEASE: [], THIS: []}
    with workspace.directory(given.data, result) as home:
        sources = {LAST_RELEASE: unpack(LAST_RELEASE, home / "released"), THIS: unpack("HEAD", home / "this")}
        for number in range(given.rounds):
            for column in list(sources)[:: -1 if number % 2 else 1]:
                runs[column].append(measure(sources[column], sources[column].with_name(f"site{number}"), given))

    def value(column: str, figure: str, role: str = ALL) -> float:
        return median(run[figure, role] for run in runs[column])

    result.facts["method"] = "sums of the nodes, without PostgreSQL, Redis and the applications; memory is proportional (PSS)"
    roles = sorted({role for _, role in runs[THIS][0]}, key=lambda role: -value(LAST_RELEASE, CPU, role))
    for figure in CPU, MEMORY, WAKE_UPS:
        rows: list[tuple[str, ...]] = [(role, *(f"{value(column, figure, role):.1f}" for column in runs)) for role in roles]
        result.tables.append(report.Table(figure, ("", *runs), rows))
    for figure, (floor, goal) in TARGETS.items():
        ours, released = value(THIS, figure), value(LAST_RELEASE, figure)
        result.facts[figure] = f"{ours:.2f} against {released:.2f}, a share of {ours / released:.2f}; floor {floor}, goal {goal}"
        if ours > floor * released:
            result.problems.append(f"{figure}: the floor is missed")
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
