"""Compares Raft with Multi-Paxos in one run: write throughput, latency, and the gap in writes after the leader is killed.

The engines take turns, each on a fresh three-node cluster, so that a drift in the machine's speed affects both alike.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from loggos.bench import failover, network_faults, workspace
from loggos.bench.against_releases import KILLS_PER_ROUND, summary
from loggos.bench.clusters import ClusterError
from loggos.bench.coordination import CoordinationOptions, run_round, select_workloads
from loggos.bench.peers import LoggosCluster
from loggos.bench.report import BenchReport, Table
from loggos.bench.worker import LoadError

ENGINES: Final = ("paxos", "raft")
WORKLOADS: Final = select_workloads(("set50", "pipelined", "set1", "delayed", "delayed3"))
FLOOR: Final = 0.8  # Raft's speed over that of Paxos
WARMUP_S: Final = 1.0
RATE: Final = "writes/s"


class EngineCluster(LoggosCluster):
    """A cluster of `loggos up --consensus ENGINE` that restarts killed nodes."""

    def __init__(self, directory: Path, engine: str) -> None:
        super().__init__(directory, revive=True)
        self.engine = engine

    def command(self) -> list[str]:
        return [*super().command(), "--consensus", self.engine]


@dataclass(slots=True)
class Samples:
    """The measured values, by workload and unit, and then by engine."""

    values: dict[tuple[str, str], dict[str, list[float]]] = field(default_factory=dict)

    def add(self, workload: str, unit: str, engine: str, *values: float) -> None:
        """Record measurements of one engine."""
        self.values.setdefault((workload, unit), {}).setdefault(engine, []).extend(values)

    def table(self) -> Table:
        """Return a row for everything that was measured on both engines. A ratio above 1 means that Raft is faster."""
        rows: list[tuple[str, ...]] = []
        for (workload, unit), by_engine in self.values.items():
            paxos, raft = (by_engine.get(engine) for engine in ENGINES)
            if paxos and raft:
                ratio = statistics.median(raft) / statistics.median(paxos)
                speed = ratio if unit == RATE else 1 / ratio
                rows.append(
                    (workload, unit, summary(paxos), summary(raft), f"{speed:.2f}", "met" if speed >= FLOOR else "MISSED")
                )
        return Table("Median and range", ("workload", "unit", "Multi-Paxos", "Raft", "Raft's speed", f"floor {FLOOR}"), rows)


def measure_writes(cluster: EngineCluster, delay_ms: float, seconds: float, samples: Samples) -> None:
    """Start the cluster, and run the workloads that have this delay between the nodes."""
    with network_faults.PeerNetwork([cluster] if delay_ms else [], delay_ms), workspace.cleanup_on_exit([cluster]):
        cluster.start()
        for load in (load for load in WORKLOADS if load.delay_ms == delay_ms):
            metrics = run_round(cluster, load, CoordinationOptions(warmup_s=WARMUP_S, seconds=seconds))
            samples.add(load.title, RATE, cluster.engine, metrics["ops_per_s"])
            samples.add(load.title, "p50 ms", cluster.engine, metrics["p50_ms"])
            samples.add(load.title, "p99 ms", cluster.engine, metrics["p99_ms"])


def measure_failover(cluster: EngineCluster, samples: Samples, report: BenchReport) -> None:
    """Start the cluster, and kill its leader repeatedly under load."""
    measured = failover.FailoverResult(cluster)
    failover.measure([measured], failover.FailoverOptions(rounds=KILLS_PER_ROUND), report)
    samples.add("the leader is killed", "ms without writes", cluster.engine, *measured.gaps_ms)


def run(rounds: int, seconds: float, data: Path | None, progress: Callable[[str], None]) -> BenchReport:
    """Measure both engines `rounds` times, and return the report."""
    report = BenchReport("consensus: Raft compared with Multi-Paxos")
    samples = Samples()
    delays_ms = sorted({load.delay_ms for load in WORKLOADS})
    if reason := network_faults.unavailable_reason():
        report.notes.append(f"not measured with added delay: {reason}")
        delays_ms = [0.0]
    with workspace.directory(data, report) as home:
        for number in range(rounds):
            for engine in reversed(ENGINES) if number % 2 else ENGINES:
                progress(f"round {number + 1} of {rounds}: {engine}")
                try:
                    for delay_ms in delays_ms:
                        measure_writes(EngineCluster(home / f"{engine}-{number}-{delay_ms}", engine), delay_ms, seconds, samples)
                    measure_failover(EngineCluster(home / f"{engine}-{number}-kills", engine), samples, report)
                except (ClusterError, LoadError) as error:
                    report.problems.append(f"{engine}: {error}")
    report.facts["method"] = (
        f"three nodes; {rounds} rounds in turn, each with {seconds:g} s per workload and {KILLS_PER_ROUND} kills; "
        "a single client writes through a follower"
    )
    report.tables.append(samples.table())
    report.data["samples"] = [{"workload": load, "unit": unit, **values} for (load, unit), values in samples.values.items()]
    return report
