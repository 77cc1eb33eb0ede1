"""Benchmarks the client's CPU per record for SQL over a topic and for the table sink, against bare confluent-kafka loops.

All readers take turns on the same topic in this process, so the CPU includes librdkafka's and DuckDB's threads. The bare loops
only take each value's length. The query and the sink also parse its JSON. Every reader's result is checked.
Peak memory is the process's, so it includes what earlier readers have not returned. `--percent 1000` shows whether it is bounded.
"""

from __future__ import annotations

import json
import statistics
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any, Final, NamedTuple

import psutil

from loggos import __version__
from loggos.analytics.decoding.columns import parse_columns
from loggos.analytics.decoding.schema import TopicSchema, format_schema
from loggos.analytics.tables.sink import Copied, Sink, SinkOptions, source_of, store_of
from loggos.bench import workspace
from loggos.bench.clusters import ClusterError, free_base_port
from loggos.bench.report import BenchReport, Table
from loggos.bench.tls import running_system
from loggos.client import Cluster, kafka_admin
from loggos.client.streams.librdkafka import Consumer, TopicPartition, new_client
from loggos.protocols.kafka.client import Kafka
from loggos.protocols.kafka.topic_config import SCHEMA

RECORDS: Final = 1_000_000
PARTITIONS: Final = 3
VALUE_BYTES: Final = 106
TOPIC: Final = "orders"
QUERY: Final = f"SELECT customer, sum(amount) AS total FROM topics.{TOPIC} GROUP BY customer"
COLUMNS: Final = "id bigint, customer text, amount double, note text"
_MEMORY_CHECK_S: Final = 0.05
_CONSUME_RECORDS: Final = 1_000
_STALL_S: Final = 60.0


class Workload(NamedTuple):
    """A topic with this many `records`, and how to reach it."""

    cluster: Cluster
    servers: str
    records: int


def _value(number: int) -> bytes:
    order = {"id": number, "customer": f"customer-{number % 1000}", "amount": number / 4, "note": ""}
    return json.dumps(order | {"note": "x" * (VALUE_BYTES - len(json.dumps(order)))}).encode()


@contextmanager
def _bare_consumer(workload: Workload) -> Iterator[Any]:
    settings = {"group.id": "bench", "enable.auto.commit": False, "fetch.queue.backoff.ms": 5}
    with closing(new_client(Consumer, workload.servers, settings)) as consumer:
        consumer.assign([TopicPartition(TOPIC, number, 0) for number in range(PARTITIONS)])
        yield consumer


def _poll_loop(workload: Workload) -> bool:
    size = 0
    with _bare_consumer(workload) as consumer:
        for _ in range(workload.records):
            message = consumer.poll(_STALL_S)
            if message is None or message.error():
                return False
            size += len(message.value())
    return size == workload.records * VALUE_BYTES


def _consume_loop(workload: Workload) -> bool:
    size = 0
    with _bare_consumer(workload) as consumer:
        for remaining in range(workload.records, 0, -_CONSUME_RECORDS):
            if not (messages := consumer.consume(min(remaining, _CONSUME_RECORDS), _STALL_S)):
                return False
            for message in messages:
                if message.error():
                    return False
                size += len(message.value())
    return size == workload.records * VALUE_BYTES


def _query(workload: Workload) -> bool:
    total: float = sum(workload.cluster.sql(QUERY)["total"].to_pylist())
    return total == workload.records * (workload.records - 1) / 8  # exact, because quarters are


def _sink(workload: Workload) -> bool:
    commits: list[Copied] = []
    options = SinkOptions(parse_columns(COLUMNS))
    store = store_of(workload.cluster, f"orders_{uuid.uuid4().hex}")
    Sink(source_of(workload.cluster, TOPIC), store, options, commits.append).run()
    return sum(commit.rows - commit.errors for commit in commits) == workload.records


_LOOPS: Final = {"bare poll() loop": _poll_loop, "bare consume() loop": _consume_loop}
_WITH_SCHEMA: Final = "SQL with a stored schema"
_READERS: Final[dict[str, Callable[[Workload], bool]]] = {**_LOOPS, _WITH_SCHEMA: _query, "SQL": _query, "table sink": _sink}
_TARGETS: Final = {_WITH_SCHEMA: (1.98, 0.0), "SQL": (0.0, 3.0), "table sink": (4.0, 2.0)}  # the floor and the goal; 0 is none


def run(options: workspace.SuiteOptions) -> BenchReport:
    """Fill a topic on a new cluster, measure every reader, and return the benchmark report."""
    records = max(int(RECORDS * options.share), 1)
    report = BenchReport("SQL and tables: the client's CPU per record, over that of a bare confluent-kafka loop")
    with (
        workspace.directory(options.data, report) as home,
        running_system(home / "cluster", free_base_port(), is_secure=False) as system,
    ):
        report.facts["systems"] = f"Loggos {__version__}: `loggos up`"
        report.facts["load"] = f"{records:,} JSON values of {VALUE_BYTES} bytes in {PARTITIONS} partitions; `{QUERY}`"
        report.facts["method"] = f"medians of {options.repeats} rounds in turns, after a warm-up; ratios to the cheaper loop"
        workload = Workload(system.client, system.client._shared_brokers().servers(), records)
        with Kafka(workload.servers) as kafka:
            kafka_admin.create(kafka, TOPIC, PARTITIONS, 0, {})
        system.client.topic(TOPIC, bytes).send_all(map(_value, range(records)))
        try:
            costs, peaks = _measure(workload, options)
            report.data |= {"cpu_us_per_record": costs, "peak_memory_mib": peaks}
            report.tables.append(_table(costs, peaks))
        except ClusterError as error:
            report.problems.append(str(error))
    return report


def _measure(workload: Workload, options: workspace.SuiteOptions) -> tuple[dict[str, float], dict[str, int]]:
    """Return each reader's median CPU per record, in microseconds, and its peak memory in the first round, in MiB."""
    rounds: dict[str, list[float]] = {name: [] for name in _READERS}
    peaks: dict[str, int] = {}
    for _ in range(1 + options.repeats):
        for name, read in _READERS.items():
            _store_schema(workload, name == _WITH_SCHEMA)
            began_s = time.process_time()
            if name in peaks:
                is_right = read(workload)
            else:
                is_right, peaks[name] = _with_peak_memory(read, workload)
            if not is_right:
                raise ClusterError(f"{name}: the result differs from the records that were sent")
            rounds[name].append((time.process_time() - began_s) / workload.records * 1e6)
            options.progress(f"{name}: {rounds[name][-1]:.2f} µs")
    return {name: statistics.median(costs[1:]) for name, costs in rounds.items()}, peaks


def _store_schema(workload: Workload, is_wanted: bool) -> None:
    settings = {SCHEMA: format_schema(TopicSchema(columns=COLUMNS))} if is_wanted else {}
    with Kafka(workload.servers) as kafka:
        kafka_admin.alter(kafka, TOPIC, 0, settings, {SCHEMA} - settings.keys())


def _with_peak_memory(read: Callable[[Workload], bool], workload: Workload) -> tuple[bool, int]:
    """Return the reader's result, and the most MiB that were resident meanwhile."""
    process = psutil.Process()
    finished = threading.Event()

    def watch() -> int:
        peak = process.memory_info().rss
        while not finished.wait(_MEMORY_CHECK_S):
            peak = max(peak, process.memory_info().rss)
        return peak >> 20

    with ThreadPoolExecutor(1) as thread:
        peak_mib = thread.submit(watch)
        try:
            is_right = read(workload)
        finally:
            finished.set()
    return is_right, peak_mib.result()


def _table(costs: dict[str, float], peaks: dict[str, int]) -> Table:
    bare = min(costs[name] for name in _LOOPS)
    rows: list[tuple[str, ...]] = []
    for name, cost in costs.items():
        targets = _TARGETS.get(name, (0.0, 0.0))
        verdicts = [_verdict(cost / bare, target) for target in targets]
        rows.append((name, f"{cost:.2f}", f"{cost / bare:.2f}", *verdicts, f"{peaks[name]:,}"))
    return Table("CPU per record", ("reader", "µs", "ratio", "floor", "goal", "peak MiB"), rows)


def _verdict(ratio: float, target: float) -> str:
    if not target:
        return ""
    return f"{target:g}: {'met' if ratio <= target else 'NOT met'}"
