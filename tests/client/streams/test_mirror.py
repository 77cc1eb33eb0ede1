"""The mirror copies topics and groups exactly once, and fails if the copy differs from its source."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any
from uuid import uuid4

import pytest

from loggos.client.mirror.topic_copy import MIRROR_TRANSACTION_RECORDS
from loggos.host.processes import child_environment
from loggos.testing import start_cluster
from tests.chaos.releases import released
from tests.client.streams.odd_headers import write_with_latin1_header
from tests.skip_ledger import has_released_commit

confluent_kafka = pytest.importorskip("confluent_kafka")
from confluent_kafka import Consumer, Producer, TopicPartition  # noqa: E402
from confluent_kafka.admin import AdminClient  # noqa: E402

from loggos.client import kafka_admin  # noqa: E402
from loggos.client.mirror import (  # noqa: E402
    CHECKPOINT_TOPIC,
    Checkpoint,
    Mirror,
    MirrorResult,
    settings,
    translate_offset,
)
from loggos.client.mirror.cluster import MirrorCluster, TopicSnapshot  # noqa: E402
from loggos.protocols.kafka.client import Kafka, KafkaFailure  # noqa: E402
from loggos.streams.topics.settings import TOPIC_SETTINGS  # noqa: E402


def test_a_group_resumes_at_the_same_record_or_before_it() -> None:
    pairs = [Checkpoint("t", 0, 10, 10), Checkpoint("t", 0, 20, 21), Checkpoint("t", 0, 40, 31), Checkpoint("t", 1, 5, 5)]
    translated = [translate_offset(pairs, "t", 0, offset) for offset in (0, 7, 10, 15, 20, 30, 40, 50)]
    assert translated == [0, 7, 10, 16, 21, 21, 31, 31]
    restarted = [Checkpoint("t", 0, 100, 7, is_first=True), Checkpoint("t", 0, 110, 17)]
    assert [translate_offset(restarted, "t", 0, offset) for offset in (0, 100, 104)] == [7, 7, 11]


def described(values: dict[str, str]) -> TopicSnapshot:
    return TopicSnapshot("t", "", [0], [0], {**{name: known.default for name, known in TOPIC_SETTINGS.items()}, **values}, {})


@pytest.mark.parametrize(
    "source, target, needed",
    [
        ({"retention.ms": "-1"}, {}, {"retention.ms": "-1"}),
        ({"retention.ms": "1000"}, {}, {}),
        ({}, {"retention.bytes": "1000"}, {"retention.bytes": "-1"}),
        ({}, {"cleanup.policy": "compact"}, {"cleanup.policy": "delete"}),
        ({"retention.ms": "-1"}, {"cleanup.policy": "compact"}, {"cleanup.policy": "delete", "retention.ms": "-1"}),
        ({"cleanup.policy": "compact"}, {}, {"cleanup.policy": "compact"}),
        ({"cleanup.policy": "compact"}, {"retention.ms": "-1"}, {}),
        ({"max.message.bytes": "5000000"}, {}, {"max.message.bytes": "5000000"}),
        ({}, {"message.timestamp.type": "LogAppendTime"}, {"message.timestamp.type": "CreateTime"}),
        ({}, {"message.timestamp.before.max.ms": "1000"}, {"message.timestamp.before.max.ms": str(2**63 - 1)}),
    ],
)
def test_the_target_keeps_what_the_source_keeps(source: dict[str, str], target: dict[str, str], needed: dict[str, str]) -> None:
    assert settings.required_changes(described(source), described(target)) == needed


@dataclass
class Side:
    """One topic on one cluster."""

    servers: str
    name: str

    def create(self, partitions: int = 1, overrides: dict[str, str] | None = None) -> None:
        with MirrorCluster(self.servers, "test") as cluster:
            kafka_admin.create(cluster.admin, self.name, partitions, 1, overrides or {})
            cluster.await_topic(self.name)

    def alter(self, partitions: int = 0, overrides: dict[str, str] | None = None) -> None:
        with MirrorCluster(self.servers, "test") as cluster:
            kafka_admin.alter(cluster.admin, self.name, partitions, overrides or {}, ())
            wanted = (overrides or {}).items()
            cluster.await_topic(self.name, lambda topic: len(topic.ends) >= partitions and wanted <= topic.overrides.items())

    def drop(self) -> None:
        with Kafka(self.servers) as kafka:
            kafka_admin.drop(kafka, self.name)

    def describe(self) -> TopicSnapshot:
        with MirrorCluster(self.servers, "test") as cluster:
            return cluster.topic(self.name)

    def producer(self, more: dict[str, Any] | None = None) -> Any:
        return Producer({"bootstrap.servers": self.servers, "message.max.bytes": 1 << 24, "log_level": 0, **(more or {})})

    def put(self, *values: bytes | None, producer: Any = None, partition: int = 0, **fields: Any) -> None:
        producer = self.producer() if producer is None else producer
        errors: list[Any] = []
        for value in values:
            producer.produce(self.name, value, partition=partition, on_delivery=lambda error, _: errors.append(error), **fields)
        assert producer.flush(60) == 0
        assert errors == [None] * len(values)

    def transaction(self, *values: bytes, transactional_id: str = "") -> Any:
        """Returns a producer whose open transaction has these records."""
        producer = self.producer({"transactional.id": transactional_id or uuid4().hex})
        producer.init_transactions(60)
        producer.begin_transaction()
        self.put(*values, producer=producer)
        return producer

    def delete_before(self, offset: int, partition: int = 0) -> None:
        admin = AdminClient({"bootstrap.servers": self.servers, "log_level": 0})
        for future in admin.delete_records([TopicPartition(self.name, partition, offset)]).values():
            future.result(60)

    def read(self, partition: int = 0, offset: int = confluent_kafka.OFFSET_BEGINNING) -> list[Any]:
        options = {"group.id": "test", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        consumer = Consumer({"bootstrap.servers": self.servers, "log_level": 0, **options})
        consumer.assign([TopicPartition(self.name, partition, offset)])
        found = []
        while (record := consumer.poll(60)).error() is None:
            found.append(record)
        consumer.close()
        return found

    def values(self, partition: int = 0) -> list[bytes | None]:
        return [record.value() for record in self.read(partition)]

    def contents(self) -> list[tuple[Any, ...]]:
        return [(record.key(), record.value(), record.headers(), record.timestamp()[1]) for record in self.read()]


@dataclass
class Link:
    source: Side
    target: Side
    said: list[str] = field(default_factory=list)

    def run(self, **options: Any) -> MirrorResult:
        return Mirror(self.source.servers, self.target.servers, [self.source.name], self.said.append, **options).run()

    def refuses(self, match: str, **options: Any) -> None:
        with pytest.raises(KafkaFailure, match=match):
            self.run(**options)

    def begin_as_release_0_1(self, records: list[Any]) -> Any:
        """Writes what that release wrote for these records, but for its group offsets. Returns the uncommitted producer."""
        name = self.source.name
        producer = self.target.transaction(transactional_id=f"{CHECKPOINT_TOPIC}-{name}")
        for record in records:
            self.target.put(record.value(), producer=producer, timestamp=record.timestamp()[1])
        pair = [name, 0, records[-1].offset() + 1, self.target.describe().ends[0]]
        Side(self.target.servers, CHECKPOINT_TOPIC).put(json.dumps(pair).encode(), producer=producer)
        return producer


@pytest.fixture(scope="module")
def clusters() -> Iterator[tuple[str, str]]:
    with start_cluster(1, kafka=True) as source, start_cluster(1, kafka=True) as target:
        Side(target.kafka, CHECKPOINT_TOPIC).create(1, {"retention.ms": "-1"})
        yield source.kafka, target.kafka


@pytest.fixture
def link(clusters: tuple[str, str]) -> Link:
    name = f"mirrored-{uuid4().hex[:8]}"
    return Link(Side(clusters[0], name), Side(clusters[1], name))


@pytest.fixture
def copied(link: Link) -> Link:
    link.source.create()
    link.source.put(b"a", b"b")
    assert link.run().records == 2
    return link


@pytest.mark.slow
@pytest.mark.process
def test_a_header_name_that_is_not_utf8_is_named(copied: Link) -> None:
    write_with_latin1_header(copied.source.servers, copied.source.name, b"c")
    copied.refuses("/0 at offset 2, because a name is not UTF-8")


@pytest.mark.slow
@pytest.mark.process
def test_records_settings_and_group_offsets_are_copied_once(link: Link) -> None:
    name = link.source.name
    link.source.create(2, {"retention.ms": "86400000"})
    link.source.put(b"a", b"", None, key=b"k", headers=[("n", b"x"), ("n", None), ("e", b"")])
    link.source.put(b"b", key=b"")
    link.source.put(b"c", timestamp=-1)
    with Kafka(link.source.servers) as here, Kafka(link.target.servers) as there:
        kafka_admin.commit_offsets(here, name, {(name, 0): 3})
        assert link.run() == MirrorResult(records=5, topics=1, groups=1, checked=2)
        assert kafka_admin.positions(there, name) == {(name, 0): 3}
        link.source.put(b"d", b"e")
        kafka_admin.commit_offsets(here, name, {(name, 0): 6})
        assert link.run().records == 2
        assert link.target.read(0, kafka_admin.positions(there, name)[name, 0])[0].value() == b"e"
        kafka_admin.commit_offsets(there, name, {(name, 0): 8})
        assert link.run().records == 0
        assert kafka_admin.positions(there, name) == {(name, 0): 8}, "a group that has read further is not moved back"
    assert link.target.contents() == link.source.contents()
    assert link.target.describe().overrides["retention.ms"] == "86400000"


@pytest.mark.slow
@pytest.mark.process
def test_a_finished_group_has_no_lag_and_keeps_its_metadata(copied: Link) -> None:
    name = copied.source.name
    here, there = [Consumer({"bootstrap.servers": side.servers, "group.id": name}) for side in (copied.source, copied.target)]

    def moved() -> tuple[int, str]:
        copied.run()
        (commit,) = there.committed([TopicPartition(name, 0)], 60)
        return copied.target.describe().ends[0] - commit.offset, commit.metadata

    with closing(here), closing(there):
        here.commit(offsets=[TopicPartition(name, 0, 2, "after b")], asynchronous=False)
        assert moved() == (0, "after b")
        copied.source.put(b"c")
        assert moved() == (2, "after b"), "the record c and its commit marker"
        there.commit(offsets=[TopicPartition(name, 0, 5, "after c")], asynchronous=False)
        assert moved() == (0, "after c")
        here.commit(offsets=[TopicPartition(name, 0, 3, "also after c")], asynchronous=False)
        copied.source.put(b"d")
        assert moved() == (2, "after c")


@pytest.mark.slow
@pytest.mark.process
def test_progress_outlives_the_offsets_of_the_mirrors_group(copied: Link) -> None:
    admin = AdminClient({"bootstrap.servers": copied.target.servers, "log_level": 0})
    for future in admin.delete_consumer_groups([f"{CHECKPOINT_TOPIC}-{copied.source.name}"]).values():
        future.result(60)
    assert copied.run().records == 0
    assert copied.target.values() == [b"a", b"b"]


@pytest.mark.slow
@pytest.mark.process
def test_connections_that_idled_during_a_long_copy_are_renewed(link: Link) -> None:
    link.source.create()
    now_s = [0.0]
    with MirrorCluster(link.source.servers, "test", lambda: now_s[0]) as cluster:
        cluster.admin.any().close()
        now_s[0] = 600.0
        assert kafka_admin.topic(cluster.admin, link.source.name)["partitions"][0]["end"] == 0


@pytest.mark.slow
@pytest.mark.process
def test_a_request_is_repeated_after_its_connection_broke(link: Link) -> None:
    link.source.create()
    with MirrorCluster(link.source.servers, "test") as cluster:
        cluster.admin.any().close()
        topic = cluster.topic(link.source.name)
        cluster.admin.any().close()
        assert cluster.topic_id(link.source.name) == topic.id


@pytest.mark.slow
@pytest.mark.process
def test_a_copy_survives_a_restart_of_the_target(link: Link) -> None:
    link.source.create()
    values = [b"%d" % number for number in range(MIRROR_TRANSACTION_RECORDS + 1)]
    link.source.put(*values)
    with start_cluster(1, kafka=True) as target:

        def restart_once(line: str) -> None:
            link.said.append(line)
            if len(link.said) == 1:
                target.faults.kill(1)
                target.faults.heal()

        assert Mirror(link.source.servers, target.kafka, [link.source.name], restart_once).run().records == len(values)
        assert Side(target.kafka, link.source.name).values() == values


@pytest.mark.slow
@pytest.mark.process
def test_log_append_times_are_kept(link: Link) -> None:
    link.source.create(1, {"message.timestamp.type": "LogAppendTime"})
    link.source.put(b"a")
    link.run()
    assert link.target.contents() == link.source.contents()
    link.target.alter(0, {"message.timestamp.type": "LogAppendTime"})
    link.refuses("Set message.timestamp.type=CreateTime")


@pytest.mark.slow
@pytest.mark.process
def test_a_timestamp_that_cannot_be_written_is_a_difference(link: Link) -> None:
    kafka_python = pytest.importorskip("kafka")
    link.source.create(1, {"retention.ms": "-1"})
    producer = kafka_python.KafkaProducer(bootstrap_servers=link.source.servers)
    producer.send(link.source.name, b"a", timestamp_ms=0).get(60)
    producer.close()
    link.refuses("has the timestamp 0")
    link.run(accept_differences=True)
    assert link.target.contents() == [(None, b"a", None, 1)]


@pytest.mark.slow
@pytest.mark.process
def test_a_shorter_default_retention_is_overridden_and_an_explicit_one_is_refused(link: Link) -> None:
    link.source.create(1, {"retention.ms": "-1"})
    link.target.create()
    link.run()
    assert link.target.describe().settings["retention.ms"] == "-1"
    link.target.alter(0, {"retention.ms": "1000"})
    link.refuses("Set retention.ms=-1")


@pytest.mark.slow
@pytest.mark.process
def test_records_older_than_the_retention_cause_a_warning(link: Link) -> None:
    link.source.create()
    producer = link.source.producer({"linger.ms": 60_000})
    producer.produce(link.source.name, b"old", timestamp=int(time.time() - 30 * 86_400) * 1000)
    link.source.put(b"recent", producer=producer)
    link.run()
    assert any(line.startswith("warning: 1 records") for line in link.said)


@pytest.mark.slow
@pytest.mark.process
def test_a_copy_that_outgrows_retention_bytes_is_reported(link: Link) -> None:
    link.source.create(1, {"retention.bytes": "100000"})
    link.source.put(*[bytes(50_000)] * 4, producer=link.source.producer({"compression.type": "gzip"}))
    link.refuses("Raise retention.bytes")
    link.target.alter(0, {"retention.bytes": "1000000"})
    assert link.run().records == 0


@pytest.mark.slow
@pytest.mark.process
def test_a_recreated_source_is_refused(copied: Link) -> None:
    copied.source.drop()
    copied.source.create()
    copied.source.put(b"x", b"y", b"z")
    copied.refuses("re-created")
    assert copied.run(accept_differences=True).records == 3
    assert copied.run().records == 0
    assert copied.target.values() == [b"a", b"b", b"x", b"y", b"z"]


@pytest.mark.slow
@pytest.mark.process
def test_a_deleted_target_is_copied_again(copied: Link) -> None:
    copied.target.drop()
    assert copied.run().records == 2
    assert copied.target.values() == [b"a", b"b"]


@pytest.mark.slow
@pytest.mark.process
def test_a_topic_with_other_records_is_left_alone(link: Link) -> None:
    link.source.create(2, {"cleanup.policy": "compact"})
    link.target.create()
    link.target.put(b"other")
    before = link.target.describe()
    link.refuses("no checkpoint")
    assert link.target.describe() == before


@pytest.mark.slow
@pytest.mark.process
def test_a_copy_is_not_mirrored_back_onto_its_source(copied: Link) -> None:
    Link(copied.target, copied.source).refuses("checkpoint")
    assert copied.source.values() == [b"a", b"b"]


@pytest.mark.slow
@pytest.mark.process
def test_another_producer_at_the_target_is_noticed(copied: Link) -> None:
    copied.target.put(b"other")
    copied.source.put(b"c")
    copied.refuses("another producer")
    assert copied.run(accept_differences=True).records == 1
    assert copied.run().records == 0


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("event", ["foreign write", "re-created source"])
def test_a_change_during_the_copy_is_noticed(copied: Link, event: str) -> None:
    def interfere(line: str) -> None:
        if event == "foreign write":
            copied.target.put(b"other")
        else:
            copied.source.drop()
            copied.source.create()

    copied.source.put(b"c")
    with pytest.raises(KafkaFailure, match=r"another producer|re-created during"):
        Mirror(copied.source.servers, copied.target.servers, [copied.source.name], interfere).run()


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("partition", [0, 1])
def test_records_deleted_before_they_were_copied_are_reported(copied: Link, partition: int) -> None:
    copied.source.alter(2)
    copied.source.put(b"lost", b"kept", partition=partition)
    copied.source.delete_before(copied.source.describe().ends[partition] - 1, partition)
    copied.refuses("deleted at the source before they were copied")
    assert copied.run(accept_differences=True).records == 1
    assert copied.run().records == 0


@pytest.mark.slow
@pytest.mark.process
def test_records_deleted_only_at_the_target_are_reported(copied: Link) -> None:
    copied.target.delete_before(1)
    copied.refuses("lacks records of the source")
    copied.source.delete_before(1)
    assert copied.run().records == 0


@pytest.mark.slow
@pytest.mark.process
def test_records_that_expired_on_both_sides_are_no_difference(copied: Link) -> None:
    name = copied.source.name
    copied.source.delete_before(confluent_kafka.OFFSET_END)
    copied.target.delete_before(confluent_kafka.OFFSET_END)  # with the commit marker, which the source lacks
    copied.source.put(b"c")
    with Kafka(copied.source.servers) as here, Kafka(copied.target.servers) as there:
        kafka_admin.commit_offsets(here, name, {(name, 0): 2})
        assert copied.run().records == 1
        assert kafka_admin.positions(there, name) == {(name, 0): 3}, "offset 2 is out of range"
    assert copied.run().records == 0


@pytest.mark.slow
@pytest.mark.process
def test_a_key_that_expired_at_the_source_is_no_missed_tombstone(link: Link) -> None:
    link.source.create(1, {"cleanup.policy": "compact,delete", "delete.retention.ms": "0"})
    link.source.put(b"1", key=b"expired")
    producer = link.source.transaction()
    link.source.put(b"2", key=b"kept", producer=producer)
    producer.commit_transaction(60)
    link.source.put(b"3", key=b"kept")
    link.run()
    link.source.delete_before(1)
    link.source.put(b"4", key=b"kept")
    assert link.run().records == 1


@pytest.mark.slow
@pytest.mark.process
def test_only_committed_records_are_copied_and_none_is_left_behind(link: Link) -> None:
    link.source.create()
    link.source.transaction(b"aborted").abort_transaction(60)
    link.source.put(b"a")
    producer = link.source.transaction(b"b")
    assert link.run(transaction_wait_s=0.2).records == 1
    link.source.put(b"c")
    link.refuses("an open transaction", transaction_wait_s=0.2)
    producer.commit_transaction(60)
    link.source.read()
    assert link.run(transaction_wait_s=60).records == 2
    link.source.delete_before(confluent_kafka.OFFSET_END)
    assert link.run().records == 0, "a deleted commit marker is no loss"
    assert link.target.values() == [b"a", b"b", b"c"]


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("limit, size, count", [(3_000_000, 2_000_000, 1), (2_000, 1_000, 50), (100_000, 2_000_000, 1)])
def test_every_record_that_the_source_accepted_fits(link: Link, limit: int, size: int, count: int) -> None:
    link.source.create(1, {"max.message.bytes": str(limit)})
    producer = link.source.producer({"batch.num.messages": 1, "compression.type": "zstd" if size > limit else "none"})
    link.source.put(*[bytes(size)] * count, producer=producer)
    assert link.run().records == count
    assert link.target.contents() == link.source.contents()


@pytest.mark.slow
@pytest.mark.process
def test_the_copy_gains_partitions_and_names_what_is_too_large(link: Link) -> None:
    link.source.create(2)
    link.target.create(1, {"max.message.bytes": "2000"})
    link.source.put(b"small", partition=1)
    assert link.run().records == 1
    link.source.put(Random(0).randbytes(3_000), partition=1)
    link.refuses("too large")


@pytest.mark.slow
@pytest.mark.process
def test_a_key_whose_tombstone_was_missed_is_reported(link: Link) -> None:
    link.source.create(1, {"cleanup.policy": "compact,delete", "delete.retention.ms": "0"})
    link.source.put(b"1", key=b"deleted")
    link.source.put(b"2", key=b"kept")
    link.run()
    link.source.put(b"3", key=b"kept")
    assert link.run().records == 1
    link.source.delete_before(1)  # like compaction, this removes a key and leaves no tombstone
    link.source.alter(0, {"cleanup.policy": "compact"})
    link.target.alter(0, {"cleanup.policy": "compact"})
    link.source.put(b"4", key=b"kept")
    link.refuses("b'deleted'.*tombstones expired")


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history")
def test_this_mirror_and_that_of_release_0_1_continue_each_others_copy(link: Link, tmp_path: Path) -> None:
    environment = child_environment() | {"PYTHONPATH": str(released(tmp_path, "c2ea9b6"))}
    program = "import sys; from loggos.app.mirror import Mirror; Mirror(*sys.argv[1:3], sys.argv[3:], print).run()"
    release_0_1 = [sys.executable, "-c", program, link.source.servers, link.target.servers, link.source.name]
    link.source.create(2)
    link.source.transaction(b"aborted").abort_transaction(60)
    link.source.transaction(b"a", b"b").commit_transaction(60)
    link.source.put(b"c")
    subprocess.run(release_0_1, env=environment, cwd=tmp_path, check=True, timeout=120)
    assert link.target.values() == [b"a", b"b", b"c"]
    link.source.put(b"d")
    link.source.put(b"x", partition=1)
    assert link.run().records == 2
    link.source.put(b"e")
    subprocess.run(release_0_1, env=environment, cwd=tmp_path, check=True, timeout=120)
    assert link.run().records == 0
    assert [link.target.values(0), link.target.values(1)] == [[b"a", b"b", b"c", b"d", b"e"], [b"x"]]


@pytest.fixture
def begun(link: Link) -> Link:
    link.source.create()
    link.target.create()
    link.source.put(b"a", b"b")
    link.begin_as_release_0_1(link.source.read()).commit_transaction(60)
    return link


@pytest.mark.slow
@pytest.mark.process
def test_a_killed_mirror_of_release_0_1_is_resumed(begun: Link) -> None:
    begun.source.put(b"c")
    killed = begun.begin_as_release_0_1(begun.source.read()[2:])
    assert begun.run(transaction_wait_s=0.2).records == 1
    assert begun.target.contents() == begun.source.contents()
    with pytest.raises(confluent_kafka.KafkaException):
        killed.commit_transaction(60)


@pytest.mark.slow
@pytest.mark.process
def test_checkpoints_behind_an_open_transaction_are_awaited(link: Link) -> None:
    link.source.create()
    link.target.create()
    link.source.put(b"a")
    other = Side(link.target.servers, CHECKPOINT_TOPIC).transaction(b'["other",0,1,1]')
    link.begin_as_release_0_1(link.source.read()).commit_transaction(60)

    def end_other(line: str) -> None:
        assert line.startswith("waiting")
        other.abort_transaction(60)

    assert (
        Mirror(link.source.servers, link.target.servers, [link.source.name], end_other, transaction_wait_s=0.2).run().records == 0
    )


@pytest.mark.slow
@pytest.mark.process
def test_a_copy_that_release_0_1_doubled_is_reported(begun: Link) -> None:
    begun.begin_as_release_0_1(begun.source.read()).commit_transaction(60)
    begun.refuses("duplicate")


@pytest.mark.slow
@pytest.mark.process
def test_a_source_recreated_since_release_0_1_is_recognised_by_its_records(begun: Link) -> None:
    begun.source.drop()
    begun.source.create()
    begun.source.put(b"x", b"y", b"z")
    begun.refuses("re-created")


@pytest.mark.process
def test_a_cluster_is_not_mirrored_onto_itself() -> None:
    with start_cluster(1, kafka=True) as cluster, Kafka(cluster.kafka) as kafka:
        kafka_admin.create(kafka, "orders", 1, 1, {})
        with pytest.raises(KafkaFailure, match="the same brokers"):
            Mirror(cluster.kafka, cluster.kafka.replace("127.0.0.1", "localhost"), [], report=print).run()
        assert [row["topic"] for row in kafka_admin.topics(kafka)] == ["orders"]
