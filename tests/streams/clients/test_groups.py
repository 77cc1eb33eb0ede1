"""Consumers share out partitions, and continue where their group was."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.streams.clients.client import Consumer, Record
from tests.streams.clients.conftest import Bench
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop]

PARTITIONS = 6
CLASSIC = {"session.timeout.ms": 10_000}
BY_BROKER = {"group.protocol": "consumer"}  # KIP-848


class Group:
    """Its consumers, each with what it has read."""

    def __init__(self, bench: Bench, settings: dict[str, str | int]) -> None:
        self._bench, self._settings = bench, {"group.id": bench.topic, "enable.auto.commit": False, **settings}
        self.consumers: list[Consumer] = []
        self.read: list[Record] = []

    def join(self) -> Consumer:
        consumer = self._bench.consumer(self._settings)
        consumer.subscribe(self._bench.topic)
        self.consumers.append(consumer)
        return consumer

    def poll(self) -> None:
        """All at the same time, as programs do: kafka-python loses what it is assigned between two polls, and joins once more."""
        with ThreadPoolExecutor(len(self.consumers)) as threads:
            for found in threads.map(lambda consumer: consumer.poll(), self.consumers):
                self.read += found

    def share(self) -> None:
        """Until each has as many partitions."""
        each = PARTITIONS // len(self.consumers)
        is_shared = lambda: [len(one.assigned()) for one in self.consumers] == [each] * len(self.consumers)
        wait_for(
            lambda: is_shared() and len(set().union(*[one.assigned() for one in self.consumers])) == PARTITIONS, step=self.poll
        )

    def read_all(self, count: int) -> None:
        wait_for(lambda: len({(each.partition, each.offset) for each in self.read}) >= count, step=self.poll)


def works_as_a_group(bench: Bench, settings: dict[str, str | int]) -> None:
    bench.make(PARTITIONS)
    group = Group(bench, settings)
    first = group.join()
    group.share()
    producer = bench.producer()
    records = [Record(b"%d" % number, partition=number % PARTITIONS) for number in range(120)]
    # Every partition gets an offset first: librdkafka repeats an offset reset that a rebalance has interrupted, and reads again.
    written = producer.write(bench.topic, records[:PARTITIONS])
    group.read_all(PARTITIONS)
    first.commit()
    second = group.join()
    group.share()
    written += producer.write(bench.topic, records[PARTITIONS:])
    group.read_all(120)
    assert sorted([(each.partition, each.value) for each in group.read]) == sorted([(at.partition, at.value) for at in written])
    first.commit()
    second.commit()
    assert bench.topic in bench.admin.groups()
    assert bench.admin.group_offsets(bench.topic) == {(bench.topic, number): 20 for number in range(PARTITIONS)}
    group.consumers.remove(second)
    second.close()
    group.share()
    assert [first.committed(bench.topic, number) for number in range(PARTITIONS)] == [20] * PARTITIONS
    group.read.clear()
    producer.write(bench.topic, [Record(b"more", partition=5)])
    group.read_all(1)
    assert [(each.partition, each.offset, each.value) for each in group.read] == [(5, 20, b"more")]


def test_a_group_shares_partitions_and_continues_where_it_was(bench: Bench) -> None:
    works_as_a_group(bench, CLASSIC)


@pytest.mark.parametrize("client", ["confluent"], indirect=True)
def test_a_group_whose_broker_assigns_does_the_same(bench: Bench) -> None:
    works_as_a_group(bench, BY_BROKER)


@pytest.mark.parametrize("client", ["confluent"], indirect=True)
def test_a_broker_finds_the_topics_that_match_a_pattern_also_later(bench: Bench) -> None:
    bench.make()
    reader = bench.consumer({"group.id": bench.topic, "auto.offset.reset": "earliest", **BY_BROKER})
    reader.subscribe(f"^{bench.topic}(-more)?$")
    for topic in ("", "-more-than-that", "-more"):
        bench.admin.create(bench.topic + topic, 1, {}) if topic else None
        wait_for(lambda: bench.topic + topic in bench.admin.topics())  # noqa: B023 (it is called at once)
        bench.producer().write(bench.topic + topic, [Record(topic.encode(), partition=0)])
    assert sorted(each.value or b"" for each in reader.read(2)) == [b"", b"-more"]


def test_a_group_without_offsets_follows_auto_offset_reset(bench: Bench) -> None:
    bench.make()
    producer = bench.producer()
    producer.write(bench.topic, [Record(b"old", partition=0)])
    reader = bench.consumer({"group.id": bench.topic, "auto.offset.reset": "latest"})
    reader.subscribe(bench.topic)
    wait_for(lambda: reader.assigned() == {0}, step=reader.poll)
    assert reader.committed(bench.topic, 0) is None
    found: list[Record] = []

    def write_and_poll() -> None:
        producer.write(bench.topic, [Record(b"new", partition=0)])
        found.extend(reader.poll())

    wait_for(lambda: bool(found), step=write_and_poll)
    assert {each.value for each in found} == {b"new"}
