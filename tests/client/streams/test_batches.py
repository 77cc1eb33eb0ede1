"""Records are sent and read in batches, and keep their order, their errors and their committed offsets."""

from __future__ import annotations

from contextlib import closing
from typing import Any

import pytest

from loggos.base.errors import ClientError
from loggos.client import NotSent, kafka_admin
from loggos.client.streams.delivery import Delivery
from loggos.client.streams.records import TopicError
from loggos.protocols.kafka.client import Kafka
from loggos.testing import Cluster

confluent_kafka = pytest.importorskip("confluent_kafka")
readers = pytest.importorskip("loggos.client.streams.reader")
topics = pytest.importorskip("loggos.client.streams.topic")
pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.interop]
PATIENCE_S = 60.0


def test_the_earliest_failure_is_named_although_a_later_one_is_reported_first() -> None:
    delivery = Delivery()
    delivery.offered = 3
    delivery.refuse(TopicError("fourth"))
    all_but_two = delivery.finished(2)
    assert not all_but_two.done()
    delivery.fail(2, TopicError("third"))
    assert all_but_two.done()
    finished = delivery.finished()
    delivery.fail(1, NotSent("second"))
    assert not finished.done()
    delivery.succeed(None)
    assert finished.done()
    with pytest.raises(NotSent, match="second") as raised:
        delivery.count()
    assert (raised.value.index, raised.value.acknowledged) == (1, 1)


def test_more_records_than_fit_in_flight_come_back_in_order(cluster: Cluster, admin: Kafka, name: str) -> None:
    kafka_admin.create(admin, name, 1, 1, {})
    numbers = range(topics.TOPIC_IN_FLIGHT_MAX + readers.BATCH_RECORDS_MAX + 1)
    with cluster.connect() as connected:
        topic = connected.topic(name, int)
        assert topic.send_all(numbers) == len(numbers)
        assert [record.value for record in topic.read(timeout=0)] == list(numbers)


def test_a_group_commits_only_the_values_that_were_processed(cluster: Cluster, admin: Kafka, name: str) -> None:
    kafka_admin.create(admin, name, 1, 1, {})
    with cluster.connect() as connected:
        topic = connected.topic(name, int)
        topic.send_all(range(5))
        with closing(topic._reader(name, "earliest")) as reader:
            assert [reader.next_values(PATIENCE_S) for _ in range(3)] == [[b"0"], [b"1"], [b"2"]]
    assert kafka_admin.group(admin, name)["positions"][0]["offset"] == 2


def test_a_group_that_reads_in_batches_commits_only_finished_ones(cluster: Cluster, admin: Kafka, name: str) -> None:
    kafka_admin.create(admin, name, 3, 1, {})
    with cluster.connect() as connected:
        topic = connected.topic(name, int)
        count = topic.send_all(range(3 * readers.BATCH_RECORDS_MAX), key=str)
        with closing(topic._reader(name, "earliest", in_batches=True)) as reader:
            finished = reader.next_values(PATIENCE_S) + reader.next_values(PATIENCE_S)
            assert reader.next(PATIENCE_S) is not None
        rest = [record.value for record in topic.read(name, timeout=0)]
    assert sorted([*map(int, finished), *rest]) == list(range(count))


def test_the_values_before_one_that_cannot_be_encoded_are_sent(cluster: Cluster, name: str) -> None:
    with cluster.connect() as connected:
        topic = connected.topic(name, Any)
        with pytest.raises(ClientError, match="cannot serialize"):
            topic.send_all([0, 1, object(), 3])
        topic.send(4)
        assert [record.value for record in topic.read(timeout=0)] == [0, 1, 4]


def test_a_list_that_exceeds_the_producers_queue_keeps_its_order(cluster: Cluster, admin: Kafka, name: str) -> None:
    kafka_admin.create(admin, name, 1, 1, {})
    with cluster.connect() as connected:
        topic = connected.topic(name, int, settings={"queue.buffering.max.messages": 7})
        assert topic.send_all(range(30)) == 30
        assert [record.value for record in topic.read(timeout=0)] == list(range(30))


class ScriptedConsumer:
    """A consumer at which the `messages` have arrived."""

    def __init__(self, messages: list[Any]) -> None:
        self._messages = messages

    def poll(self, timeout: float) -> Any:
        return self._messages.pop(0)

    def consume(self, count: int, timeout: float) -> list[Any]:
        return [self._messages.pop(0) for _ in self._messages[:count]]

    def close(self) -> None:
        pass


def test_an_error_within_a_batch_is_raised_after_the_records_before_it(cluster: Cluster, name: str) -> None:
    one, two, later = (confluent_kafka.Message(value=value) for value in (b"1", b"2", b"3"))
    error = confluent_kafka.Message(error=confluent_kafka.KafkaError(confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED))
    with cluster.connect() as connected, closing(connected.topic(name, int)._reader(None, "earliest")) as reader:
        reader._consumer = ScriptedConsumer([one, two, error, later])
        assert reader.next_values(PATIENCE_S) == [b"1", b"2"]
        with pytest.raises(TopicError, match="cannot be read"):
            reader.next_values(PATIENCE_S)
