"""Runs the streams benchmark and builds its tables.

Both systems stay up, and are warmed and measured in turns (see `rounds`).
"""

from __future__ import annotations

import os
import statistics
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from loggos.bench import rounds, workspace
from loggos.bench.clusters import ClusterError, free_base_port
from loggos.bench.report import BenchReport, Table
from loggos.bench.streams.load import CLIENT, KafkaLoad, LoadError, RoundResult
from loggos.bench.streams.peers import ApacheKafka, Brokers, LoggosBrokers

SIZES: Final = {"100 B": 100, "1 KB": 1_024, "16 KB": 16_384}
RATE: Final = 1_000  # records per second in the open-loop latency measurement
FLOORS: Final = {
    "produce 100 B": 3.0, "produce 1 KB": 1.5, "produce 16 KB": 1.2, "one-record batches": 3.0,
    "consume 100 B": 0.8, "consume 1 KB": 0.8, "consume 16 KB": 0.8,
}  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsOptions:
    """The settings of the Kafka benchmark. `synced` makes Apache Kafka fsync before it acknowledges, as Loggos does.

    `secure` gives both systems TLS on every connection, and makes the clients sign in with SCRAM. `only` names the parts to run,
    or is empty for all.
    """

    peer: bool = True
    loggos: bool = True
    synced: bool = False
    secure: bool = False
    seconds: float = 3.0
    repeats: int = rounds.ROUNDS
    limits: rounds.WarmUpLimits = field(default_factory=rounds.WarmUpLimits)
    only: tuple[str, ...] = ()
    data: Path | None = None
    progress: Callable[[str], None] = lambda line: None

    def includes(self, part: str) -> bool:
        """Return whether this part of the benchmark is to run."""
        return not self.only or part in self.only


@dataclass(slots=True)
class StreamsResult:
    """The benchmark results of Loggos's or Apache Kafka's brokers.

    `rates` (records per second) and `cpu_us` map each workload to one value per measured round.
    """

    brokers: Brokers
    load: KafkaLoad
    cold_s: float = 0.0
    rates: dict[str, list[float]] = field(default_factory=dict)
    cpu_us: dict[str, list[float]] = field(default_factory=dict)
    latency_ms: dict[str, list[float]] = field(default_factory=dict)
    memory_mb: float = 0.0
    gap_s: float | None = None


@dataclass(frozen=True, slots=True)
class Workload:
    """A throughput measurement. `part` is "unbatched", "produce" or "consume", and `size` is that of a record in bytes."""

    name: str
    part: str
    size: int

    def run_round(self, load: KafkaLoad) -> RoundResult:
        """Run one round on a topic of its own, so that a long warm-up does not fill the disk."""
        topic = load.create_topic()
        done = (load.produce_unbatched if self.part == "unbatched" else load.produce)(topic, self.size)
        if self.part == "consume":
            done = load.consume(topic, self.size)
        load.delete_topic(topic)
        return done

    def rate(self, load: KafkaLoad) -> float:
        """Run one round, and return its records per second."""
        done = self.run_round(load)
        return done.records / done.seconds


UNBATCHED: Final = Workload("one-record batches", "unbatched", 100)
BATCHED: Final = [Workload(f"{part} {name}", part, size) for name, size in SIZES.items() for part in ("produce", "consume")]


def run(options: StreamsOptions) -> BenchReport:
    """Measure producing and consuming on Loggos and on Apache Kafka, and return the benchmark report.

    Raises ConfigError if it cannot start. Later failures are listed in the report.
    """
    variant = (", both synced" if options.synced else "") + (", TLS and SCRAM" if options.secure else "")
    report = BenchReport(f"streams: three brokers, three replicas, acks=all, idempotent{variant}")
    with workspace.directory(options.data, report) as home, ExitStack() as stack:
        systems: list[Brokers] = []
        if options.loggos:
            systems.append(LoggosBrokers(home / "loggos", free_base_port([]), secure=options.secure))
        if options.peer:
            port = free_base_port([brokers.base_port for brokers in systems])
            systems.append(ApacheKafka(home / "kafka", port, os.environ.get("KAFKA_HOME"), options.synced, secure=options.secure))
        measured = []
        warmer = rounds.Warmer(options.limits, options.progress)
        try:
            for brokers in systems:
                stack.callback(brokers.stop)
                cold_s = brokers.start()
                options.progress(f"{brokers.label}: ready after {cold_s:.2f} s")
                load = KafkaLoad(brokers.servers, options.seconds, brokers.cpu_s, brokers.client_settings())
                measured.append(StreamsResult(brokers, load, cold_s))
            _measure(measured, options, warmer)
        except (ClusterError, LoadError) as error:
            report.problems.append(str(error))
        report.facts["systems"] = "; ".join(brokers.version() for brokers in systems)
        report.facts["client"] = f"{CLIENT}; medians of {options.repeats} alternating rounds of {options.seconds:g} s"
        _fill_report(report, measured, {} if options.secure else FLOORS)
        warmer.fill_report(report, options.repeats)
    return report


def _measure(measured: list[StreamsResult], options: StreamsOptions, warmer: rounds.Warmer) -> None:
    """Run the chosen parts on each system's brokers, and store the results in `measured`.

    The first warm-up always includes one-record batches: a JVM compiles what is called often, and they make the most requests.
    """
    batched = [workload for workload in BATCHED if options.includes(workload.part)]
    for item in measured:
        warmer.after_start(item.brokers, [partial(workload.rate, item.load) for workload in (UNBATCHED, *batched)])
    if options.includes("unbatched"):
        _measure_rates(measured, options, warmer, UNBATCHED)
    if options.includes("latency"):
        _measure_latencies(measured, options, warmer)
    for workload in batched:
        _measure_rates(measured, options, warmer, workload)
    for item in measured:
        item.memory_mb = item.brokers.memory_mb()
    if options.includes("failover"):
        _quiesce(measured)
        for item in measured:
            item.gap_s = item.load.measure_failover_gap(item.brokers.kill)
            options.progress(f"{item.brokers.label}: {item.gap_s:.2f} s without an acknowledgement after SIGKILL")


def _quiesce(measured: list[StreamsResult]) -> None:
    rounds.quiesce(lambda: sum(item.brokers.cpu_s() for item in measured))


def _measure_latencies(measured: list[StreamsResult], options: StreamsOptions, warmer: rounds.Warmer) -> None:
    def speed(load: KafkaLoad) -> float:
        return 1 / statistics.median(load.measure_latencies(RATE))

    for item in measured:
        _quiesce(measured)
        warmer.until_steady(item.brokers, "latency, as 1 / p50", partial(speed, item.load))
    for item in rounds.in_turns(measured, options.repeats):
        _quiesce(measured)
        latencies = item.load.measure_latencies(RATE)
        for percent in (50, 99):
            item.latency_ms.setdefault(f"p{percent}", []).append(latencies[len(latencies) * percent // 100] * 1e3)
        options.progress(f"{item.brokers.label}: p99 {item.latency_ms['p99'][-1]:.1f} ms at {RATE} records/s")


def _measure_rates(measured: list[StreamsResult], options: StreamsOptions, warmer: rounds.Warmer, workload: Workload) -> None:
    for item in measured:
        _quiesce(measured)
        warmer.until_steady(item.brokers, workload.name, partial(workload.rate, item.load))
    for item in rounds.in_turns(measured, options.repeats):
        _quiesce(measured)
        done = workload.run_round(item.load)
        item.rates.setdefault(workload.name, []).append(done.records / done.seconds)
        item.cpu_us.setdefault(workload.name, []).append(done.cpu_s / max(done.records, 1) * 1e6)
        options.progress(f"{item.brokers.label}, {workload.name}: {done.records / done.seconds:,.0f}/s")


def _fill_report(report: BenchReport, measured: list[StreamsResult], floors: dict[str, float]) -> None:
    rows: list[tuple[str, ...]] = []
    for name in measured[0].rates if measured else ():
        rates = [item.rates.get(name, [0.0]) for item in measured]
        for item, own in zip(measured, rates, strict=True):
            cpu = statistics.median(item.cpu_us.get(name, [0.0]))
            ratio = rounds.ratio(*rates) if item is measured[0] and len(rates) == 2 else ""
            floor = f"{floors[name]:g}" if ratio and floors else ""
            rows.append(
                (name, item.brokers.label, f"{statistics.median(own):,.0f}", rounds.spread(own), f"{cpu:.1f}", ratio, floor)
            )
    report.tables.append(Table("Rates", ("what", "system", "records/s", "range", "server CPU µs/record", "ratio", "floor"), rows))
    columns = ("system", "ready s", f"p50 ms at {RATE:,}/s", "p99 ms", "memory of a broker MB", "gap after one SIGKILL s")
    rest = [_broker_row(item) for item in measured if item.memory_mb]
    report.tables.append(Table("Startup, latency, memory and failover", columns, rest))
    report.data["streams"] = {
        item.brokers.label: {
            "rates": item.rates,
            "cpu_us": item.cpu_us,
            "late_ms": {name: statistics.median(values) for name, values in item.latency_ms.items()},
        }
        for item in measured
    }


def _broker_row(item: StreamsResult) -> tuple[str, ...]:
    latencies = [f"{statistics.median(values):.1f} ({rounds.spread(values, '.1f')})" for values in item.latency_ms.values()]
    gap = "not measured" if item.gap_s is None else f"{item.gap_s:.2f}"
    return item.brokers.label, f"{item.cold_s:.2f}", *(latencies or ["not measured"] * 2), f"{item.memory_mb:.0f}", gap
