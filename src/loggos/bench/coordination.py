"""`loggos bench coordination` measures setData, getData and create on three nodes of Loggos and of Apache ZooKeeper.

For a fair comparison, both clusters get the same load generator and settings, and store their data on the same file system. Both
stay up, and are warmed and measured in turns (see `rounds`). A wrong or missing reply fails the run.
"""

from __future__ import annotations

import statistics
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError
from loggos.bench import network_faults, rounds, workspace
from loggos.bench.loadgen import LoadSpec
from loggos.bench.peers import Cluster, ClusterError
from loggos.bench.population import all_populated, title_suffix
from loggos.bench.report import BenchReport, Table
from loggos.bench.worker import LoadError, Worker

Metrics = dict[str, float]


@dataclass(frozen=True, slots=True)
class Workload:
    """One workload of the benchmark: an operation, a number of clients, and the requests in flight per client (`depth`).

    `goal` is the target ratio of Loggos's throughput to ZooKeeper's, or None if there is none.
    """

    key: str
    title: str
    operation: str
    clients: int
    depth: int = 1
    goal: float | None = None
    delay_ms: float = 0.0
    grows: bool = False  # it adds data, so a faster system ends up holding more


SCENARIOS: Final = (
    Workload("set50", "setData, 50 clients one at a time", "setData", 50, goal=2.0),
    Workload("pipelined", "setData, 12 clients × 64 pipelined", "setData", 12, 64, goal=4.0),
    Workload("set1", "setData, 1 client", "setData", 1, goal=0.8),
    Workload("get50", "getData, 50 clients one at a time", "getData", 50, goal=2.0),
    Workload("create50", "create, 50 clients one at a time", "create", 50, grows=True),
    Workload("delayed", "setData, 50 clients, 1 ms added between nodes", "setData", 50, delay_ms=1.0),
    Workload("delayed3", "setData, a client at each node, 1 ms added between nodes", "setData", 3, delay_ms=1.0),
)
LATENCIES: Final = ("p50 ms", "p99 ms", "p99.9 ms", "max ms")
LOAD_COLUMNS: Final = ("scenario", "system", "ops/s", "range", *LATENCIES, "CPU µs/op", "ratio", "goal")
COLD_START_GOAL_S: Final = 1.0  # for Loggos, on an otherwise idle machine
MEMORY_GOAL: Final = 3.0  # the peer's resident memory divided by Loggos's


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinationOptions(workspace.Systems):
    """The settings of the benchmark that compares znode operations on Loggos and on ZooKeeper.

    `only` names the workloads to run, or is empty for all. `seconds` is the measured time per repeat, and `size` is the number of
    znodes to create first.
    """

    seconds: float = 5.0
    warmup_s: float = 2.0
    repeats: int = rounds.ROUNDS
    only: tuple[str, ...] = ()
    size: int = 0


@dataclass(slots=True)
class CoordinationResult:
    """All measurements of the coordination benchmark for one system, Loggos or ZooKeeper."""

    cluster: Cluster
    cold_start_s: list[float] = field(default_factory=list)
    runs: dict[str, list[Metrics]] = field(default_factory=dict)
    rss_bytes: list[int] = field(default_factory=list)  # while both systems hold the same data
    rss_grown_bytes: list[int] = field(default_factory=list)  # after the workloads that add data
    fdatasync: dict[str, float] | None = None

    def median(self, key: str, metric: str) -> float | None:
        """Return the median of a metric over the repeats of a workload, or None if it was not measured."""
        values = [run[metric] for run in self.runs.get(key, []) if metric in run]
        return statistics.median(values) if values else None


def run(options: CoordinationOptions) -> BenchReport:
    """Measure znode throughput and latency on Loggos and on ZooKeeper, and return the benchmark report.

    Raises ConfigError if it cannot start. Later failures are listed in the report.
    """
    chosen = select_workloads(options.only)
    report = BenchReport(f"coordination: three nodes, 100-byte values{title_suffix(options.size)}")
    warmer = rounds.Warmer(options.limits, options.progress)
    with workspace.directory(options.data, report) as home:
        measured = [CoordinationResult(cluster) for cluster in workspace.make_clusters(options, home)]
        if undelayed := [scenario for scenario in chosen if not scenario.delay_ms]:
            try:
                measure_loopback(measured, undelayed, options, report, warmer)
            except (ClusterError, LoadError) as error:
                report.problems.append(str(error))
        for scenario in chosen:
            if scenario.delay_ms:
                measure_delayed(measured, scenario, options, report, home, warmer)
    fill_report(report, measured, chosen, options)
    warmer.fill_report(report, options.repeats)
    return report


def select_workloads(only: tuple[str, ...]) -> list[Workload]:
    """Return the workloads with these keys, or all if there are none. Raises ConfigError for an unknown key."""
    known = [scenario.key for scenario in SCENARIOS]
    unknown = [key for key in only if key not in known]
    if unknown:
        raise ConfigError(f"unknown scenario {', '.join(unknown)}: choose among {', '.join(known)}")
    return [scenario for scenario in SCENARIOS if not only or scenario.key in only]


def measure_loopback(
    measured: list[CoordinationResult],
    scenarios: list[Workload],
    options: CoordinationOptions,
    report: BenchReport,
    warmer: rounds.Warmer,
) -> None:
    """Start a cluster of each compared system (Loggos, ZooKeeper), and measure the workloads without added network delay."""
    clusters = [item.cluster for item in measured]
    with workspace.cleanup_on_exit(clusters):
        for item in measured:
            measure_cold_starts(item, options)
        report.facts["systems"] = "; ".join(workspace.version_lines(clusters))
        with all_populated(clusters, options.size, report, options.progress):
            measure_warm(measured, scenarios, options, report, warmer)


def measure_warm(
    measured: list[CoordinationResult],
    scenarios: list[Workload],
    options: CoordinationOptions,
    report: BenchReport,
    warmer: rounds.Warmer,
) -> None:
    """Warm up the running Loggos and ZooKeeper clusters, and measure each workload in `scenarios` on them.

    The nodes' memory is sampled before and after the workloads that add znodes.
    """
    constant = [scenario for scenario in scenarios if not scenario.grows]
    for item in measured:
        warm_after_start(item.cluster, constant or SCENARIOS[:1], options, warmer)
    measure_all(measured, constant, options, report, warmer)
    for item in measured:
        item.rss_bytes = item.cluster.rss_bytes()
    if growing := [scenario for scenario in scenarios if scenario.grows]:
        measure_all(measured, growing, options, report, warmer)
        for item in measured:
            item.rss_grown_bytes = item.cluster.rss_bytes()
    for item in measured:
        item.fdatasync = item.cluster.fdatasync()


def measure_cold_starts(item: CoordinationResult, options: CoordinationOptions) -> None:
    """Time `options.repeats` starts of one system's cluster on empty directories, and leave the last cluster running."""
    for repeat in range(options.repeats):
        if repeat:
            item.cluster.stop()
            item.cluster.remove()
        item.cold_start_s.append(item.cluster.start())
        item.cluster.leader()
    options.progress(f"{item.cluster.label}: cold start {statistics.median(item.cold_start_s):.2f} s")


def warm_after_start(
    cluster: Cluster, scenarios: Sequence[Workload], options: CoordinationOptions, warmer: rounds.Warmer
) -> None:
    """Give a cluster that has just started its first warm-up, with these workloads."""
    warmer.after_start(cluster, [partial(rate_of_round, cluster, scenario, options) for scenario in scenarios])


def warm_for_writes(cluster: Cluster, clients: int, warmer: rounds.Warmer) -> None:
    """Warm a cluster that has just started with setData from this many clients, before a benchmark injects a fault."""
    scenario = Workload("writes", f"setData, {clients} clients", "setData", clients)
    options = CoordinationOptions(seconds=3.0, warmup_s=0.0)
    warm_after_start(cluster, [scenario], options, warmer)
    warmer.until_steady(cluster, scenario.title, partial(rate_of_round, cluster, scenario, options))


def rate_of_round(cluster: Cluster, scenario: Workload, options: CoordinationOptions) -> float:
    """Run one round of a workload, and return its operations per second."""
    return run_round(cluster, scenario, options)["ops_per_s"]


def run_round(cluster: Cluster, scenario: Workload, options: CoordinationOptions) -> Metrics:
    """Run one round of a workload on znodes of its own. Raises LoadError if it fails."""
    leader = cluster.leader()
    plan = LoadSpec(
        addresses=cluster.addresses[leader:] + cluster.addresses[:leader],  # a single client always uses a follower
        operation=scenario.operation,
        clients=scenario.clients,
        depth=scenario.depth,
        warmup_s=options.warmup_s,
        seconds=options.seconds,
        root=f"/bench-{uuid.uuid4().hex[:8]}",
    )
    return run_load(cluster, plan)


def measure_all(
    measured: list[CoordinationResult],
    scenarios: list[Workload],
    options: CoordinationOptions,
    report: BenchReport,
    warmer: rounds.Warmer,
) -> None:
    """For each workload, warm the systems until their rates are steady, and then measure them in turns."""
    for scenario in scenarios:
        for item in measured:
            warmer.until_steady(item.cluster, scenario.title, partial(rate_of_round, item.cluster, scenario, options))
        for item in rounds.in_turns(measured, options.repeats):
            rounds.quiesce(lambda: sum(each.cluster.cpu_seconds() for each in measured))
            measure_once(item, scenario, options, report)


def measure_once(item: CoordinationResult, scenario: Workload, options: CoordinationOptions, report: BenchReport) -> None:
    """Run the workload `scenario` once on one system's cluster, and add its throughput and latency to `item`.

    If the run fails, the error is added to the benchmark report instead.
    """
    try:
        metrics = run_round(item.cluster, scenario, options)
    except LoadError as error:
        report.problems.append(f"{item.cluster.label}, {scenario.title}: {error}")
        options.progress(report.problems[-1])
        return
    item.runs.setdefault(scenario.key, []).append(metrics)
    options.progress(f"{item.cluster.label}, {scenario.title}: {metrics['ops_per_s']:,.0f}/s, p99 {metrics['p99_ms']:.1f} ms")


def run_load(cluster: Cluster, plan: LoadSpec) -> Metrics:
    """Run the load generator in a subprocess, and return its metrics and the cluster's CPU time per operation.

    Raises LoadError if the load fails.
    """
    worker = Worker("loggos.bench.loadgen", plan)
    cpu: dict[str, float] = {}
    try:
        last = worker.receive()
        while last.get("event") in ("begin", "end"):
            cpu[last["event"]] = cluster.cpu_seconds()
            last = worker.receive()
        worker.stop()
    finally:
        worker.finish(timeout_s=0)
    if last.get("event") != "result":
        raise LoadError(last.get("why", f"the load generator exited with {worker.process.returncode}"))
    metrics = {name: float(value) for name, value in last.items() if name != "event"}
    metrics["cpu_us_per_op"] = (cpu["end"] - cpu["begin"]) / metrics["operations"] * 1e6
    return metrics


def measure_delayed(
    measured: list[CoordinationResult],
    scenario: Workload,
    options: CoordinationOptions,
    report: BenchReport,
    home: Path,
    warmer: rounds.Warmer,
) -> None:
    """Measure a workload with added delay between the nodes, on fresh clusters in a private network namespace."""
    if reason := network_faults.unavailable_reason():
        report.notes.append(f"{scenario.title}: not measured ({reason})")
        return
    fresh = workspace.make_clusters(options, home / scenario.key)
    try:
        with network_faults.PeerNetwork(fresh, scenario.delay_ms), workspace.cleanup_on_exit(fresh):
            for cluster in fresh:
                cluster.start()
            with all_populated(fresh, options.size, report, options.progress, f"The same for: {scenario.title}"):
                for cluster in fresh:
                    warm_after_start(cluster, [scenario], options, warmer)
                delayed = [CoordinationResult(cluster, runs=item.runs) for item, cluster in zip(measured, fresh, strict=True)]
                measure_all(delayed, [scenario], options, report, warmer)
    except (ClusterError, LoadError) as error:
        report.problems.append(f"{scenario.title}: {error}")


def fill_report(
    report: BenchReport, measured: list[CoordinationResult], scenarios: list[Workload], options: CoordinationOptions
) -> None:
    """Add the measured results of each system (Loggos, ZooKeeper) to the benchmark report, as tables and as JSON data."""
    report.data["size"] = options.size
    report.facts["settings"] = (
        f"medians of {options.repeats} alternating rounds of {options.seconds:g} s, each after {options.warmup_s:g} s "
        "unmeasured; max is the worst of all rounds; "
        "CPU is user + system of all three nodes per operation; memory is the mean of the three "
        "nodes' whole process trees; a ratio above 1 is in Loggos's favour"
    )
    for item in measured:
        report.facts[f"{item.cluster.label} settings"] = item.cluster.settings()
    rows = [row for scenario in scenarios for row in scenario_rows(scenario, measured)]
    report.tables.append(Table("Throughput and latency", LOAD_COLUMNS, rows))
    columns = ("metric", *(item.cluster.label for item in measured), "ratio", "goal")
    report.tables.append(Table("Node metrics", columns, node_rows(measured)))
    report.data["systems"] = {
        item.cluster.name: {
            "cold_start_s": item.cold_start_s,
            "scenarios": item.runs,
            "rss_bytes_after": item.rss_bytes,
            "rss_bytes_after_create": item.rss_grown_bytes,
            "fdatasync": item.fdatasync,
        }
        for item in measured
    }


def scenario_rows(scenario: Workload, measured: list[CoordinationResult]) -> list[tuple[str, ...]]:
    """Return the benchmark report's rows for the workload `scenario`: the throughput, latency and CPU use of each system."""
    rates = [item.median(scenario.key, "ops_per_s") for item in measured]
    by_round = [[run["ops_per_s"] for run in item.runs.get(scenario.key, [])] for item in measured]
    ratio = rounds.ratio(*by_round) if len(measured) == 2 else ""
    verdict = compare(rates, scenario.goal)[1]
    rows: list[tuple[str, ...]] = []
    for item, rate, own in zip(measured, rates, by_round, strict=True):
        if rate is None:
            rows.append((scenario.title, item.cluster.label, "not measured", *("" for _ in range(8))))
            continue
        latencies = [f"{item.median(scenario.key, name):.2f}" for name in ("p50_ms", "p99_ms", "p999_ms")]
        worst = max(run["max_ms"] for run in item.runs[scenario.key])
        cpu = f"{item.median(scenario.key, 'cpu_us_per_op'):.1f}"
        verdicts = (ratio, verdict) if item is measured[0] else ("", "")
        spread = rounds.spread(own)
        rows.append((scenario.title, item.cluster.label, f"{rate:,.0f}", spread, *latencies, f"{worst:.1f}", cpu, *verdicts))
    return rows


def compare(values: list[float | None], goal: float | None) -> tuple[str, str]:
    """Return two table cells: the ratio of the first value to the second, and whether that ratio reaches `goal`.

    The ratio's cell is empty if a value is missing.
    """
    if len(values) < 2 or values[0] is None or not values[1]:
        return "", f"≥ {goal:g}×" if goal else ""
    ratio = values[0] / values[1]
    if goal is None:
        return f"{ratio:.2f}×", ""
    return f"{ratio:.2f}×", f"≥ {goal:g}×: {'met' if ratio >= goal else 'MISSED'}"


def node_rows(measured: list[CoordinationResult]) -> list[tuple[str, ...]]:
    """Return the benchmark report's rows that compare the systems' start-up time, memory and fsync latency."""
    starts = [statistics.median(item.cold_start_s) if item.cold_start_s else None for item in measured]
    memory = [mean_mib(item.rss_bytes) for item in measured]
    grown = [mean_mib(item.rss_grown_bytes) for item in measured]
    start_ratio = compare(list(reversed(starts)), None)[0]
    start_verdict = cold_start_verdict(measured, starts)
    memory_ratio, memory_verdict = compare(list(reversed(memory)), MEMORY_GOAL) if len(measured) > 1 else ("", "")
    return [
        ("cold start to three serving nodes, s", *(format_value(value, ".2f") for value in starts), start_ratio, start_verdict),
        (
            "resident memory per node, before any create, MiB",
            *(format_value(value, ".0f") for value in memory),
            memory_ratio,
            memory_verdict,
        ),
        ("resident memory per node, with what was created, MiB", *(format_value(value, ".0f") for value in grown), "", ""),
        ("journal sync as the leader reports it", *(format_sync(item.fdatasync) for item in measured), "", ""),
    ]


def cold_start_verdict(measured: list[CoordinationResult], starts: list[float | None]) -> str:
    """Return a table cell with the target for Loggos's start-up time, and whether the measured time meets it."""
    own = next((value for item, value in zip(measured, starts, strict=True) if item.cluster.name == "loggos"), None)
    goal = f"≤ {COLD_START_GOAL_S:g} s"
    if own is None:
        return goal
    return f"{goal}: {'met' if own <= COLD_START_GOAL_S else 'MISSED'}"


def mean_mib(sizes: list[int]) -> float | None:
    """Return the mean of sizes in bytes as MiB, or None if there are none."""
    return statistics.mean(sizes) / 2**20 if sizes else None


def format_value(value: float | None, form: str) -> str:
    """Format a value for a table cell, or return "not measured" for None."""
    return "not measured" if value is None else format(value, form)


def format_sync(metrics: dict[str, float] | None) -> str:
    """Format a server's fsync latencies for a table cell."""
    if not metrics:
        return "not reported"
    return ", ".join(f"{name.removesuffix('_ms')} {value:.2f} ms" for name, value in metrics.items() if name.endswith("_ms"))
