"""Measures pgbench through a database's stable address against a direct connection. bench/README.md has the method."""

from __future__ import annotations

import argparse
import os
import re
import signal
import sys
import time
from collections import defaultdict
from pathlib import Path
from statistics import median
from typing import Final
from urllib.parse import urlsplit

import psutil

from loggos import __version__
from loggos.bench import report, rounds, workspace
from loggos.client.fleet.api import FleetClient
from loggos.databases.postgres.instance.programs import DatabaseError, find_programs, run
from loggos.fleet.api.endpoints.workloads import FLEET_SHOW
from loggos.fleet.api.views import TaskView
from loggos.fleet.runner.cgroups import own_directories
from loggos.security.profile import load_profile
from loggos.testing import start_cluster

CLIENTS: Final = 8  # and the scale, so that clients seldom wait for the same row
ARCHIVE_QUIET_S: Final = 3
FLEET_FILE: Final = """
[postgres.db]
replicas = {instances}
pool = {pool}

[service.client]
command = ["sleep", "3600"]
code = false
uses = ["db"]
"""
WORKLOADS: Final = (  # the title, the script, the transactions of each client, and the floor and the goal of stable ÷ direct
    ("TPC-B", "tpcb-like", 800, 0.85, 0.97),
    ("one SELECT by key", "select-only", 6_000, 0.8, 0.95),
)
POOL_WORKLOADS: Final = (  # the same for pooled ÷ direct, with pgbench's options
    ("TPC-B", "--builtin=tpcb-like", 800, 0.7, "0.9×"),
    ("TPC-B, prepared", "--builtin=tpcb-like --protocol=prepared", 800, 0.7, "0.9×"),
    ("one SELECT by key", "--builtin=select-only", 6_000, 0.7, "0.9×"),
    ("TPC-B, a connection each", "--builtin=tpcb-like --connect", 40, 3, ""),
    ("one SELECT, a connection each", "--builtin=select-only --connect", 40, 3, ""),
)


def _pgbench(url: str, *options: str, cgroup: Path | None = None) -> str:
    enter = ("sh", "-c", 'echo 0 > "$0/cgroup.procs" && exec "$@"', str(cgroup)) if cgroup else ()
    return run([*enter, find_programs() / "pgbench", *options, url])


def _await_archive(url: str) -> None:
    """Wait until the loaded data is archived, which would otherwise slow the first rounds."""
    last = ""
    query = "SELECT archived_count FROM pg_stat_archiver"
    while (count := run([find_programs() / "psql", "--no-psqlrc", url], query)) != last:
        last = count
        time.sleep(ARCHIVE_QUIET_S)


def _measure(api: FleetClient, share: float, repeats: int, result: report.BenchReport) -> None:
    def tasks_of(name: str) -> tuple[TaskView, ...]:
        return api.send(FLEET_SHOW(name=name), retry_s=30).tasks

    client = psutil.Process(tasks_of("client")[-1].pid)
    runner = client.parents()[1]
    variables = client.environ()
    stable = variables["DATABASE_URL"]
    address = urlsplit(stable).netloc.rpartition("@")[2]
    direct = stable.replace(address, next(task.address for task in tasks_of("db") if task.is_primary))
    _pgbench(stable, "--initialize", "--quiet", f"--scale={CLIENTS}")
    _await_archive(direct)
    relay = next(child for child in runner.children() if child.name() == "loggos-relay")
    cgroup = own_directories(Path(f"/proc/{client.pid}")).get("")  # by which the kernel recognises a task
    if cgroup == own_directories(Path("/proc/self")).get(""):
        cgroup = None
        result.problems.append("the stable address uses the relay, since the runner is not root or has no cgroups")
    ways = {"direct": (direct, cgroup), "stable address": (stable, cgroup), "relay": (stable, None)}
    without_tls = stable.replace(address, variables["DB_ADDRESS"]).partition("?")[0] + "?sslmode=disable"
    ways["relay with its own TLS"] = (without_tls, cgroup)
    rows: list[tuple[str, ...]] = []
    for title, script, full_count, floor, goal in WORKLOADS:
        count = max(int(full_count * share), 1)
        options = (f"--builtin={script}", f"--client={CLIENTS}", f"--transactions={count}", "--no-vacuum")
        os.sync()
        _pgbench(direct, *options)  # warms up
        rates = defaultdict[str, list[float]](list)
        cpu_s = defaultdict[str, float](float)
        for way in rounds.in_turns(list(ways), repeats):
            url, inside = ways[way]
            before_s = sum(relay.cpu_times()[:2])
            rates[way] += map(float, re.findall(r"^tps = ([\d.]+)", _pgbench(url, *options, cgroup=inside), re.M)[-1:])
            cpu_s[way] += sum(relay.cpu_times()[:2]) - before_s
        for way in ways:
            ratio = "" if way == "direct" else rounds.ratio(rates[way], rates["direct"])
            targets = (f"{floor:g}×", f"{goal:g}×") if way == "stable address" else ("", "")
            relay_us = 1e6 * cpu_s[way] / (CLIENTS * count * repeats)
            rows.append((title, way, f"{median(rates[way]):,.0f}", ratio, *targets, f"{relay_us:,.0f} µs"))
        if median(rates["stable address"]) < floor * median(rates["direct"]):
            result.problems.append(f"{title} misses its floor of {floor:g}× of a direct connection")
    columns = ("workload", "connection", "rate", "÷ direct", "floor", "goal", "the relay's CPU per transaction")
    result.tables.append(report.Table("Transactions per second", columns, rows))


def _measure_pool(api: FleetClient, share: float, repeats: int, result: report.BenchReport) -> None:
    """Compare the pooled URL with $DATABASE_URL, both as a task uses them."""
    client = psutil.Process(api.send(FLEET_SHOW(name="client"), retry_s=30).tasks[-1].pid)
    urls = {"direct": client.environ()["DATABASE_URL"], "pooled": client.environ()["DATABASE_POOLED_URL"]}
    cgroup = own_directories(Path(f"/proc/{client.pid}")).get("")
    _pgbench(urls["direct"], "--initialize", "--quiet", f"--scale={CLIENTS}")
    _await_archive(urls["direct"])
    rows = []
    for title, words, full_count, floor, goal in POOL_WORKLOADS:
        options = (*words.split(), f"--client={CLIENTS}", f"--transactions={max(int(full_count * share), 1)}", "--no-vacuum")
        os.sync()
        _pgbench(urls["pooled"], *options)  # warms up
        rates = defaultdict[str, list[float]](list)
        for way in rounds.in_turns(list(urls), repeats):
            rates[way] += map(float, re.findall(r"^tps = ([\d.]+)", _pgbench(urls[way], *options, cgroup=cgroup), re.M)[-1:])
        medians = (f"{median(rates[way]):,.0f}" for way in urls)
        rows.append((title, *medians, rounds.ratio(rates["pooled"], rates["direct"]), f"{floor:g}×", goal))
        if median(rates["pooled"]) < floor * median(rates["direct"]):
            result.problems.append(f"{title} misses its floor of {floor:g}× of the direct address")
    result.tables.append(report.Table("Transactions per second", ("workload", *urls, "ratio", "floor", "goal"), rows))


def main() -> int:
    """Run the command, and return its exit code."""
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser(prog="python -m bench.postgres", description=__doc__, formatter_class=formatter)
    parser.add_argument("--instances", type=int, choices=(1, 3), default=1, help="of the database, each on its own node")
    parser.add_argument("--pool", action="store_true", help="measure the pooled address, which needs PgBouncer on the PATH")
    parser.add_argument("--share", type=float, default=1, help="multiplies the transactions of each round")
    parser.add_argument("--repeats", type=int, default=3, help="measured rounds")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    if given.repeats < 1 or given.share <= 0:
        parser.error("--repeats must be at least 1, and --share above 0")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    size = "one instance" if given.instances == 1 else "three instances"
    result = report.BenchReport(f"PostgreSQL: pgbench through the {'pooled' if given.pool else 'stable'} address, {size}")
    with workspace.directory(None, result) as home, start_cluster(given.instances, secure=True, fleet=True) as cluster:
        hosts = ",".join(node["zookeeper"] for node in cluster.nodes)
        (home / "fleet.toml").write_text(FLEET_FILE.format(instances=given.instances, pool=str(given.pool).lower()))
        result.facts["systems"] = f"Loggos {__version__}, secured; {_pgbench('', '--version').strip()}"
        result.facts["method"] = f"{CLIENTS} clients, TLS; medians of {given.repeats} alternating rounds, and their range"
        environment = {**os.environ, "LOGGOS_CLUSTER": hosts, "LOGGOS_PROFILE": cluster.profile}
        run([sys.executable, "-m", "loggos", "fleet", "apply", "--timeout", "300", home], env=environment)
        with FleetClient(hosts, load_profile(cluster.profile)) as api:
            measure = _measure_pool if given.pool else _measure
            measure(api, given.share, given.repeats, result)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except DatabaseError as error:
        sys.exit(str(error))
