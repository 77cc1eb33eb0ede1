"""Runs the streams benchmark and builds its tables.

Both systems run every round, in alternating order, with the other one idle. The first round of each workload is a warm-up.
"""

from __future__ import annotations

import os
import statistics
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from loggos.bench import host_probe, workspace
from loggos.bench.clusters import free_base_port
from loggos.bench.report import Report, Table
from loggos.bench.streams.load import CLIENT, KafkaLoad, LoadError, RoundResult
from loggos.bench.streams.peers import ApacheKafka, Brokers, BrokersError, LoggosBrokers

SIZES: Final = (100, 1_024, 16_384)
RATE: Final = 1_000  # records per second in the open-loop latency measurement
FLOORS: Final = {
    "produce 100 B": 3.0, "produce 1 KB": 1.5, "produce 16 KB": 1.2, "one-record batches": 3.0,
    "consume 100 B": 0.8, "consume 1 KB": 0.8, "consume 16 KB": 0.8,
}  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class StreamsOptions:
    """The settings of the Kafka benchmark. `synced` makes Apache Kafka fsync before it acknowledges, as Loggos does.

    `secure` gives both systems TLS on every connection, and makes the clients sign in with SCRAM.
    """

    peer: bool = True
    loggos: bool = True
    synced: bool = False
    secure: bool = False
    seconds: float = 3.0
    repeats: int = 3
    data: Path | None = None
    progress: Callable[[str], None] = lambda line: None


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
    latency_ms: dict[str, float] = field(default_factory=dict)
    memory_mb: float = 0.0
    gap_s: float = 0.0


def run(options: StreamsOptions) -> Report:
    """Measure producing and consuming on Loggos and on Apache Kafka, and return the benchmark report.

    Raises ConfigError if it cannot start. Later failures are listed in the report.
    """
    variant = (", both synced" if options.synced else "") + (", TLS and SCRAM" if options.secure else "")
    report = Report(f"streams: three brokers, three replicas, acks=all, idempotent{variant}")
    with workspace.directory(workspace.Systems(data=options.data)) as home, ExitStack() as stack:
        systems: list[Brokers] = []
        if options.loggos:
            systems.append(LoggosBrokers(home / "loggos", free_base_port([]), secure=options.secure))
        if options.peer:
            port = free_base_port([brokers.base_port for brokers in systems])
            systems.append(ApacheKafka(home / "kafka", port, os.environ.get("KAFKA_HOME"), options.synced, secure=options.secure))
        report.facts |= host_probe.machine_facts(home)
        report.notes += host_probe.warnings()
        measured = []
        try:
            for brokers in systems:
                stack.callback(brokers.stop)
                cold_s = brokers.start()
                options.progress(f"{brokers.label}: ready after {cold_s:.2f} s")
                load = KafkaLoad(brokers.servers, options.seconds, brokers.cpu_s, brokers.client_settings())
                measured.append(StreamsResult(brokers, load, cold_s))
            _measure(measured, options)
        except (BrokersError, LoadError) as error:
            report.problems.append(str(error))
        report.facts["systems"] = "; ".join(brokers.version() for brokers in systems)
        report.facts["client"] = f"{CLIENT}; {options.repeats} rounds of {options.seconds:g} s after a warm-up, medians"
        _fill_report(report, measured, {} if options.secure else FLOORS)
    return report


def _measure(measured: list[StreamsResult], options: StreamsOptions) -> None:
    """Run all produce and consume workloads on each system's brokers, and store the results in `measured`.

    The smallest runs first, because writing or deleting gigabytes keeps the shared disk busy for a while afterwards.
    """
    topics = {id(item): item.load.create_topic() for item in measured}
    _run_rounds(measured, options, "one-record batches", lambda item: item.load.produce_unbatched(topics[id(item)], 100))
    _measure_latencies(measured, options)
    for size in SIZES:
        topics = {id(item): item.load.create_topic() for item in measured}
        name = f"{size} B" if size < 1_024 else f"{size // 1_024} KB"
        for word, work in (("produce", KafkaLoad.produce), ("consume", KafkaLoad.consume)):
            run_round = lambda item, work=work: work(item.load, topics[id(item)], size)  # noqa: B023
            _run_rounds(measured, options, f"{word} {name}", run_round)
        for item in measured:
            item.load.delete_topic(topics[id(item)])
    for item in measured:
        item.memory_mb = item.brokers.memory_mb()
        item.gap_s = item.load.measure_failover_gap(item.brokers.kill)
        options.progress(
            f"{item.brokers.label}: {item.memory_mb:.0f} MB; {item.gap_s:.2f} s without an acknowledgement after SIGKILL"
        )


def _alternate(measured: list[StreamsResult], options: StreamsOptions) -> Iterator[tuple[StreamsResult, bool]]:
    """Yield (system, is_counted) for each round, alternating the systems' order and waiting until all brokers are idle.

    `is_counted` is false in the first round, which is a warm-up.
    """
    for number in range(1 + options.repeats):
        for item in measured if number % 2 else reversed(measured):
            host_probe.wait_until_idle(lambda: sum([each.brokers.cpu_s() for each in measured]))
            yield item, number > 0


def _measure_latencies(measured: list[StreamsResult], options: StreamsOptions) -> None:
    rounds = [(item, is_counted, item.load.measure_latencies(RATE)) for item, is_counted in _alternate(measured, options)]
    for item in measured:
        own = [latencies for system, is_counted, latencies in rounds if system is item and is_counted]
        item.latency_ms = {
            f"p{percent}": statistics.median([latencies[len(latencies) * percent // 100] for latencies in own]) * 1e3
            for percent in (50, 99)
        }
        options.progress(f"{item.brokers.label}: p99 {item.latency_ms['p99']:.1f} ms at {RATE} records/s")


def _run_rounds(
    measured: list[StreamsResult], options: StreamsOptions, name: str, run_round: Callable[[StreamsResult], RoundResult]
) -> None:
    for item, is_counted in _alternate(measured, options):
        done = run_round(item)
        if is_counted:
            item.rates.setdefault(name, []).append(done.records / done.seconds)
            item.cpu_us.setdefault(name, []).append(done.cpu_s / max(done.records, 1) * 1e6)
    for item in measured:
        options.progress(f"{item.brokers.label}, {name}: {statistics.median(item.rates[name]):,.0f}/s")


def _fill_report(report: Report, measured: list[StreamsResult], floors: dict[str, float]) -> None:
    rows: list[tuple[str, ...]] = []
    for name in measured[0].rates if measured else ():
        rates = [statistics.median(item.rates.get(name, [0.0])) for item in measured]
        for item, rate in zip(measured, rates, strict=True):
            cpu = statistics.median(item.cpu_us.get(name, [0.0]))
            ratio = f"{rates[0] / rates[1]:.2f}" if item is measured[0] and len(rates) == 2 and rates[1] else ""
            floor = f"{floors[name]:g}" if ratio and floors else ""
            rows.append((name, item.brokers.label, f"{rate:,.0f}", f"{cpu:.1f}", ratio, floor))
    report.tables.append(Table("Rates", ("what", "system", "records/s", "server CPU µs/record", "ratio", "floor"), rows))
    rest: list[tuple[str, ...]] = [
        (item.brokers.label, f"{item.cold_s:.2f}", *[f"{latencies:.1f}" for latencies in item.latency_ms.values()],
         f"{item.memory_mb:.0f}", f"{item.gap_s:.2f}")
        for item in measured if item.latency_ms
    ]  # fmt: skip
    columns = ("system", "ready s", f"p50 ms at {RATE:,}/s", "p99 ms", "memory of a broker MB", "gap after SIGKILL s")
    report.tables.append(Table("Startup, latency, memory and failover", columns, rest))
    report.data["streams"] = {
        item.brokers.label: {"rates": item.rates, "cpu_us": item.cpu_us, "late_ms": item.latency_ms} for item in measured
    }
