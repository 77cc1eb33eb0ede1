"""Groups of real consumers, by three clients that are not ours, on three brokers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from aiokafka import AIOKafkaConsumer
from confluent_kafka import (
    Consumer,
    ConsumerGroupState,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaAdminClient, KafkaConsumer

from loggos.testing import Cluster, start_cluster
from tests.streams.clients.with_confluent import committed_offsets
from tests.streams.clients.with_kafka_python import subscribe
from tests.waiting import wait_for

# A signal cannot interrupt librdkafka, so a thread enforces the timeout.
pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.timeout(method="thread")]
DEADLINE_S = 120
PARTITIONS = 4
RECORDS = 200
SETTINGS: dict[str, dict[str, str]] = {
    "eager": {},
    "cooperative": {"partition_assignment_strategy": "cooperative-sticky"},
    "by the coordinator": {"group_protocol": "consumer"},
    "ranges by the coordinator": {"group_protocol": "consumer", "group_remote_assignor": "range"},
}
BEAT_MS = 200  # members hear of a rebalance by their next heartbeat


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with start_cluster(3, kafka=True) as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.kafka})
        for made in admin.create_topics([NewTopic("words", PARTITIONS, 3)]).values():
            made.result()
        producer = Producer({"bootstrap.servers": cluster.kafka})
        for number in range(RECORDS):
            producer.produce("words", b"%d" % number, partition=number % PARTITIONS)
        assert producer.flush(DEADLINE_S) == 0
        yield cluster


@pytest.fixture
def bootstrap(cluster: Cluster) -> str:
    return cluster.kafka


class Reader:
    """A consumer of confluent-kafka. `has`: the partitions that it has, with what it has read of them since."""

    def __init__(self, bootstrap: str, group: str, **settings: Any) -> None:
        plain = {"bootstrap.servers": bootstrap, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        if settings.get("group_protocol") != "consumer":
            plain |= {"heartbeat.interval.ms": BEAT_MS}
        self.consumer = Consumer(plain | {name.replace("_", "."): value for name, value in settings.items()})
        self.has: dict[int, int] = {}
        self.revoked: list[set[int]] = []
        self.consumer.subscribe(["words"], on_assign=self._assigned, on_revoke=self._revoked)

    def _assigned(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self.has |= {each.partition: 0 for each in partitions}

    def _revoked(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self.revoked.append({each.partition for each in partitions})
        self.has = {partition: read for partition, read in self.has.items() if partition not in self.revoked[-1]}

    def poll(self) -> None:
        message = self.consumer.poll(0.05)
        if message is not None:
            assert message.error() is None, message.error()
            self.has[message.partition()] += 1

    def has_all(self) -> bool:
        """Of what it has."""
        return all(read == RECORDS // PARTITIONS for read in self.has.values())


def share(readers: list[Reader]) -> None:
    """Poll until they have about as many partitions each, and all of them together."""

    def is_shared() -> bool:
        each = [len(reader.has) for reader in readers]
        return sum(each) == PARTITIONS and max(each) - min(each) <= 1

    wait_for(is_shared, step=lambda: [reader.poll() for reader in readers])


@pytest.mark.parametrize("settings", SETTINGS.values(), ids=SETTINGS)
def test_consumers_share_partitions_and_the_next_one_continues_where_they_were(bootstrap: str, settings: dict[str, str]) -> None:
    group = "".join(["g", *settings.values()])
    readers = [Reader(bootstrap, group, **settings)]
    share(readers)
    wait_for(readers[0].has_all, step=readers[0].poll)  # librdkafka repeats an offset reset that a rebalance has interrupted
    readers.append(Reader(bootstrap, group, **settings))
    share(readers)
    if settings:
        assert max(map(len, readers[0].revoked)) < PARTITIONS, "it keeps what it need not give away"
    wait_for(lambda: readers[0].has_all() and readers[1].has_all(), step=lambda: [reader.poll() for reader in readers])
    for reader in readers:
        reader.consumer.commit(asynchronous=False)
        reader.consumer.close()
    last = Reader(bootstrap, group, **settings)
    share([last])
    places = committed_offsets(last.consumer, [TopicPartition("words", number) for number in range(PARTITIONS)])
    assert [place.offset for place in places] == [RECORDS // PARTITIONS] * PARTITIONS
    last.consumer.close()


def test_a_static_member_is_back_without_a_rebalance(bootstrap: str) -> None:
    names = ["one", "two"]
    readers = [Reader(bootstrap, "static", group_instance_id=name) for name in names]
    share(readers)
    before = [set(reader.has) for reader in readers]
    readers[0].revoked.clear()
    readers[1].consumer.close()  # a static member does not leave
    readers[1] = Reader(bootstrap, "static", group_instance_id="two")
    wait_for(lambda: set(readers[1].has) == before[1], step=lambda: [reader.poll() for reader in readers])
    assert (set(readers[0].has), readers[0].revoked) == (before[0], [])
    for reader in readers:
        reader.consumer.close()


def test_aiokafka(bootstrap: str) -> None:
    async def read() -> None:
        options = {"bootstrap_servers": bootstrap, "group_id": "async", "auto_offset_reset": "earliest"}
        options |= {"heartbeat_interval_ms": BEAT_MS}
        consumers = [AIOKafkaConsumer("words", **options) for _ in range(2)]
        found: set[int] = set()

        async def take(consumer: AIOKafkaConsumer) -> None:
            while len(found) < RECORDS:
                for records in (await consumer.getmany(timeout_ms=50)).values():
                    found.update(int(record.value) for record in records)

        async with asyncio.timeout(DEADLINE_S):
            await asyncio.gather(*[consumer.start() for consumer in consumers])
            await asyncio.gather(*[take(consumer) for consumer in consumers])
            while not all(len(consumer.assignment()) == PARTITIONS // 2 for consumer in consumers):
                await asyncio.gather(*[consumer.getmany(timeout_ms=50) for consumer in consumers])
        for consumer in consumers:
            await consumer.stop()

    asyncio.run(read())


def test_kafka_python(bootstrap: str) -> None:
    options = {"bootstrap_servers": bootstrap, "group_id": "sync", "auto_offset_reset": "earliest"}
    options |= {"heartbeat_interval_ms": BEAT_MS}
    consumers = [KafkaConsumer(**options) for _ in range(2)]
    for consumer in consumers:
        subscribe(consumer, "words")
    found: set[int] = set()

    def poll(consumer: KafkaConsumer) -> None:
        for records in consumer.poll(timeout_ms=1_000).values():
            found.update(int(record.value) for record in records)

    with ThreadPoolExecutor(len(consumers)) as threads:  # each joins while the other does: one after another, they may never meet
        wait_for(
            lambda: len(found) == RECORDS and all(len(consumer.assignment()) == PARTITIONS // 2 for consumer in consumers),
            step=lambda: list(threads.map(poll, consumers)),
        )
    for consumer in consumers:
        consumer.close()
    admin = KafkaAdminClient(bootstrap_servers=bootstrap)
    assert [each["group_id"] for each in admin.list_groups()].count("sync") == 1
    assert admin.describe_groups(["sync"])["sync"]["group_state"] == "Empty"
    assert [place.offset for place in admin.list_group_offsets("sync")["sync"].values()] == [RECORDS // PARTITIONS] * PARTITIONS
    admin.close()


def test_groups_are_administered(bootstrap: str) -> None:
    reader = Reader(bootstrap, "looked-after", client_id="me")
    share([reader])
    wait_for(reader.has_all, step=reader.poll)
    reader.consumer.commit(asynchronous=False)
    admin = AdminClient({"bootstrap.servers": bootstrap})
    listed = {each.group_id: each for each in admin.list_consumer_groups().result().valid}
    assert listed["looked-after"].state is ConsumerGroupState.STABLE
    described = admin.describe_consumer_groups(["looked-after"])["looked-after"].result()
    assert described.partition_assignor == "range" and [each.client_id for each in described.members] == ["me"]
    assert len(described.members[0].assignment.topic_partitions) == PARTITIONS
    with pytest.raises(Exception, match="not empty"):
        admin.delete_consumer_groups(["looked-after"])["looked-after"].result()
    reader.consumer.close()
    wanted = ConsumerGroupTopicPartitions("looked-after", [TopicPartition("words", 0, 7)])
    admin.alter_consumer_group_offsets([wanted])["looked-after"].result()
    offsets = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions("looked-after")])["looked-after"].result()
    assert {each.partition: each.offset for each in offsets.topic_partitions} == {0: 7, 1: 50, 2: 50, 3: 50}
    admin.delete_consumer_groups(["looked-after"])["looked-after"].result()
    assert "looked-after" not in {each.group_id for each in admin.list_consumer_groups().result().valid}


def coordinator_of(cluster: Cluster, group: str) -> int:
    """Of a stable group. An admin client of its own, for librdkafka's keep to a coordinator that they once found."""
    found: list[int] = []

    def look() -> None:
        admin = AdminClient({"bootstrap.servers": cluster.kafka})
        try:
            described = admin.describe_consumer_groups([group])[group].result()
        except KafkaException as error:
            assert error.args[0].code() == KafkaError.NOT_COORDINATOR, error  # it is about to change
        else:
            assert described.state is ConsumerGroupState.STABLE
            found.append(int(described.coordinator.id))

    wait_for(lambda: bool(found), step=look)
    return found[0]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_another_broker_takes_a_group_over_and_its_members_continue(cluster: Cluster, protocol: str) -> None:
    group = f"taken-over-{protocol}"
    readers = [Reader(cluster.kafka, group, group_protocol=protocol) for _ in range(2)]
    share(readers)
    for reader in readers:
        reader.revoked.clear()
    gone = coordinator_of(cluster, group)
    cluster.faults.kill(gone)
    wait_for(lambda: readers[0].has_all() and readers[1].has_all(), step=lambda: [reader.poll() for reader in readers])
    for reader in readers:
        reader.consumer.commit(asynchronous=False)
    assert coordinator_of(cluster, group) != gone
    assert [reader.revoked for reader in readers] == [[], []]
    for reader in readers:
        reader.consumer.close()
    cluster.faults.heal()
