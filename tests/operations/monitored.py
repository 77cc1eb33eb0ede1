"""A real cluster whose monitors run fast, and functions that cause each problem of the slow checks in it.

Each entry of CAUSES is a context manager: entering it causes the problem and gives its key, and leaving it applies the remedy.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
from msgspec.structs import replace

from loggos.analytics.tables.pointers import Pointers, path_of
from loggos.capacity.api.forecasts import DAY_S
from loggos.client import kafka_admin
from loggos.client.admin_api import AdminClient
from loggos.fleet.history.recorder import FILE, read_host
from loggos.fleet.history.series import Key, Sample
from loggos.fleet.history.store import HistoryStore
from loggos.operations.monitor.duties import SPEED_VARIABLE
from loggos.protocols.kafka.client import Kafka, KafkaFailure
from loggos.security.kafka_settings import librdkafka_settings
from loggos.security.profile import load_profile
from loggos.testing.cluster import Cluster, Server
from tests.fleet.running import RunningFleet, service
from tests.waiting import wait_for

LONG_AGO_MS = 1_700_000_000_000


class Monitored:
    """A test cluster with an administrator's clients."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.profile = load_profile(cluster.profile) if cluster.profile else None

    def admin(self, node: int = 1) -> AdminClient:
        return AdminClient([self.cluster.nodes[node - 1]["console"].partition("//")[2]], self.profile)

    def kafka(self) -> Kafka:
        return Kafka(self.cluster.kafka, 30, self.profile)

    def kafka_settings(self) -> dict[str, Any]:
        return {"bootstrap.servers": self.cluster.kafka, **(librdkafka_settings(self.profile) if self.profile else {})}

    def data(self, node: int = 1) -> Path:
        return Path(self.cluster.nodes[node - 1]["data"])

    def problems(self, node: int = 1) -> dict[str, dict[str, Any]]:
        """The problems that a node lists, by key."""
        return {f"{each['kind']}:{each['subject']}": each for each in self.admin(node).call("problems/list")["problems"]}

    def appears(self, key: str, node: int = 1) -> dict[str, Any]:
        return wait_for(lambda: self.problems(node).get(key), key)

    def clears(self, key: str, node: int = 1) -> None:
        wait_for(lambda: key not in self.problems(node), f"the end of {key}")

    def monitor(self, node: int = 1) -> psutil.Process | None:
        """A node's monitor process, if it has one."""
        for child in psutil.Process(self.cluster.nodes[node - 1]["pid"]).children():
            with suppress(psutil.Error):
                if "loggos.operations.monitor.process" in child.cmdline():
                    return child
        return None


@contextmanager
def monitored(nodes: int = 1, speed: float = 100, parent: Path | None = None, **options: Any) -> Iterator[Monitored]:
    """`options` are those of `start_cluster`. The data directories are made in `parent`."""
    variables = {SPEED_VARIABLE: str(speed)} | ({"TMPDIR": str(parent)} if parent else {})
    with closing(Server(**variables)) as server, Cluster(server, nodes, **options) as cluster:
        yield Monitored(cluster)


def _send(live: Monitored, topic: str, *values: str) -> None:
    from confluent_kafka import Producer

    producer = Producer(live.kafka_settings())
    for value in values:
        producer.produce(topic, value, timestamp=LONG_AGO_MS)
    assert not producer.flush(60)


def _create_topic(live: Monitored, name: str, *values: str) -> None:
    with live.kafka() as kafka:
        kafka_admin.create(kafka, name, 1, len(live.cluster.nodes), {"retention.ms": "-1"})
    _send(live, name, *values)


def _sink(live: Monitored, name: str, **clock: Any) -> None:
    from loggos.analytics.tables.sink import Sink, SinkOptions, source_of, store_of

    with live.cluster.connect() as client:
        Sink(source_of(client, name), store_of(client, name), SinkOptions((), None, True), **clock).run()


@contextmanager
def table_errors(live: Monitored, name: str = "misfits") -> Iterator[str]:
    from loggos.analytics.tables.sink import accept_errors, store_of

    _create_topic(live, name, '{"id": 1}', "no JSON")
    _sink(live, name)
    yield f"table_errors:{name}"
    with live.cluster.connect() as client:
        accept_errors(store_of(client, name))


@contextmanager
def table_stalled(live: Monitored, name: str = "stalled") -> Iterator[str]:
    _create_topic(live, name, "{}")
    _sink(live, name, now_ms=lambda: LONG_AGO_MS)
    _send(live, name, "{}")
    yield f"table_stalled:{name}"
    _sink(live, name)


@contextmanager
def table_missing_records(live: Monitored, name: str = "overtaken") -> Iterator[str]:
    _create_topic(live, name, "{}")
    _sink(live, name)
    _send(live, name, "{}", "{}")
    deleted = {"name": name, "partitions": [{"partition_index": 0, "offset": 2}]}
    with live.kafka() as kafka:
        for node in kafka.brokers():  # only the partition's leader accepts it
            kafka.broker(node).ask("DeleteRecords", {"topics": [deleted], "timeout_ms": 30_000})
    yield f"table_missing_records:{name}"
    _sink(live, name)


@contextmanager
def table_unreadable(live: Monitored, name: str = "damaged") -> Iterator[str]:
    _create_topic(live, name, "{}")
    _sink(live, name)
    with live.cluster.connect() as client:
        client.fs.pipe_file(path_of(Pointers(client).get(name).location), b"{}")
    yield f"table_unreadable:{name}"
    with live.cluster.connect() as client:
        Pointers(client).purge(Pointers(client).get(name))


@contextmanager
def group_lag(live: Monitored, name: str = "billing") -> Iterator[str]:
    """A consumer stays in its group, but commits no further offset."""
    from confluent_kafka import Consumer

    _create_topic(live, name, *"12345678")
    with live.kafka() as kafka:
        kafka_admin.commit_offsets(kafka, name, {(name, 0): 1})
    done = threading.Event()

    def consume() -> None:
        with closing(Consumer({**live.kafka_settings(), "group.id": name, "enable.auto.commit": False})) as consumer:
            consumer.subscribe([name])
            while not done.is_set():
                consumer.poll(0.2)

    with ThreadPoolExecutor(1) as pool:
        consuming = pool.submit(consume)
        try:
            yield f"group_lag:{name}"
        finally:
            done.set()
        consuming.result()
    with live.kafka() as kafka:
        wait_for(lambda: not kafka_admin.group(kafka, name)["members"])
        kafka_admin.commit_offsets(kafka, name, {(name, 0): 8})


def replace_history(live: Monitored, percents: Sequence[float]) -> None:
    """Restart node 1 with a history of how full its disk was in each hour before this one."""
    live.cluster.faults.kill(1)
    path = live.data() / "agent" / FILE
    for old in path.parent.glob(f"{FILE}*"):
        old.unlink()
    hour_s = int(time.time()) // 3600 * 3600
    used, size = Key("node", "1", "disk"), Key("node", "1", "disk_total")
    size_bytes = read_host(1, live.data(), 0).levels[size]  # with any other, the real disk would count as resized
    with closing(HistoryStore(path, 3600)) as store:
        for hour, percent in enumerate(percents, -len(percents)):
            store.add(hour_s + 3600 * hour, Sample({used: size_bytes * percent / 100, size: size_bytes}))
        while day := store.uncopied_day(hour_s + DAY_S):  # or the agent would sign in to archive it, at any point of a test
            store.mark_copied(day[0])
    live.cluster.faults.heal()

    def has_all_brokers() -> bool:
        with suppress(KafkaFailure), live.kafka() as kafka:
            return len(kafka.brokers()) == len(live.cluster.nodes)
        return False

    wait_for(has_all_brokers)


@contextmanager
def capacity_forecast(live: Monitored, days: int = 5) -> Iterator[str]:
    """This needs the fleet. No test can wait for days, so it writes the history."""
    # Without the empty hours, the real disk's present use could count as space that was freed.
    replace_history(live, [85 + hour / 6 if hour % 12 else 0 for hour in range(-24 * days, 0)])
    yield "capacity_forecast:disk/1"
    replace_history(live, [])


@contextmanager
def limit_near(live: Monitored) -> Iterator[str]:
    """This needs the fleet."""
    fleet = RunningFleet(live.cluster.nodes, live.cluster.profile)
    spec = service("forking", "sh", "-c", "sleep 600 & " * 8 + "wait")
    with fleet.api:
        fleet.apply(replace(spec, resources=replace(spec.resources, processes_max=10)))
        yield "limit_near:forking"
        fleet.apply(spec)


CAUSES = {
    each.__name__: each
    for each in (capacity_forecast, limit_near, table_errors, table_stalled, table_missing_records, table_unreadable, group_lag)
}
