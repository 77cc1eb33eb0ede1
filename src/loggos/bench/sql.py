"""Benchmarks the client's CPU per record for SQL over a topic and for the table sink, against bare confluent-kafka loops.

All readers take turns on the same topic in this process, so the CPU includes librdkafka's and DuckDB's threads. The bare loops
only take each value's length. The query and the sink also parse its JSON. Every reader's result is checked.
"""

from __future__ import annotations

import json
import statistics
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any, Final, NamedTuple

from loggos import __version__
from loggos.bench import host_probe, workspace
from loggos.bench.clusters import ClusterError, free_base_port
from loggos.bench.report import Report, Table
from loggos.bench.tls import running_system
from loggos.client import Cluster, kafka_admin
from loggos.client.streams.librdkafka import Consumer, TopicPartition, new_client
from loggos.client.tables.columns import parse_columns
from loggos.client.tables.sink import Copied, Sink, SinkOptions, source_of, store_of
from loggos.protocols.kafka.client import Kafka

RECORDS: Final = 1_000_000
PARTITIONS: Final = 3
VALUE_BYTES: Final = 106
TOPIC: Final = "orders"
QUERY: Final = f"SELECT customer, sum(amount) AS total FROM topics.{TOPIC} GROUP BY customer"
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
    options = SinkOptions(parse_columns("id bigint, customer text, amount double, note text"))
    store = store_of(workload.cluster, f"orders_{uuid.uuid4().hex}")
    Sink(source_of(workload.cluster, TOPIC), store, options, commits.append).run()
    return sum(commit.rows - commit.errors for commit in commits) == workload.records


_LOOPS: Final = {"bare poll() loop": _poll_loop, "bare consume() loop": _consume_loop}
_READERS: Final[dict[str, Callable[[Workload], bool]]] = {**_LOOPS, "SQL": _query, "table sink": _sink}
_TARGETS: Final = {"SQL": (2, 0.5), "table sink": (4, 2)}  # the floor and the goal


def run(options: workspace.SuiteOptions) -> Report:
    """Fill a topic on a new cluster, measure every reader, and return the benchmark report."""
    records = max(int(RECORDS * options.share), 1)
    report = Report("SQL and tables: the client's CPU per record, over that of a bare confluent-kafka loop")
    with (
        workspace.directory(workspace.Systems(data=options.data)) as home,
        running_system(home / "cluster", free_base_port(), is_secure=False) as system,
    ):
        report.facts |= host_probe.machine_facts(home)
        report.facts["systems"] = f"Loggos {__version__}: `loggos up`"
        report.facts["load"] = f"{records:,} JSON values of {VALUE_BYTES} bytes in {PARTITIONS} partitions; `{QUERY}`"
        report.facts["method"] = f"medians of {options.repeats} rounds in turns, after a warm-up; ratios to the cheaper loop"
        report.notes += host_probe.warnings()
        workload = Workload(system.client, system.client._shared_brokers().servers(), records)
        with Kafka(workload.servers) as kafka:
            kafka_admin.create(kafka, TOPIC, PARTITIONS, 0, {})
        system.client.topic(TOPIC, bytes).send_all(map(_value, range(records)))
        try:
            report.data["cpu_us_per_record"] = costs = _measure(workload, options)
            report.tables.append(_table(costs))
        except ClusterError as error:
            report.problems.append(str(error))
    return report


def _measure(workload: Workload, options: workspace.SuiteOptions) -> dict[str, float]:
    """Return each reader's median CPU per record, in microseconds."""
    rounds: dict[str, list[float]] = {name: [] for name in _READERS}
    for _ in range(1 + options.repeats):
        for name, read in _READERS.items():
            began_s = time.process_time()
            if not read(workload):
                raise ClusterError(f"{name}: the result differs from the records that were sent")
            rounds[name].append((time.process_time() - began_s) / workload.records * 1e6)
            options.progress(f"{name}: {rounds[name][-1]:.2f} µs")
    return {name: statistics.median(costs[1:]) for name, costs in rounds.items()}


def _table(costs: dict[str, float]) -> Table:
    bare = min(costs[name] for name in _LOOPS)
    rows: list[tuple[str, ...]] = []
    for name, cost in costs.items():
        verdicts = [f"{target}: {'met' if cost / bare <= target else 'NOT met'}" for target in _TARGETS.get(name, ())]
        rows.append((name, f"{cost:.2f}", f"{cost / bare:.2f}", *(verdicts or ("", ""))))
    return Table("CPU per record", ("reader", "µs", "ratio", "floor", "goal"), rows)
