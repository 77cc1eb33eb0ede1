"""Writes and reads test topics with confluent-kafka alone, on Loggos or Apache Kafka."""

import json
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from loggos.client import kafka_admin
from loggos.protocols.kafka.client import Kafka

PARTITIONS = 3
TIMEOUT_S = 90


def create(servers, topic, partitions=1):
    with Kafka(servers, TIMEOUT_S) as kafka:
        kafka_admin.create(kafka, topic, partitions, 0, {"retention.ms": "-1"}, may_exist=True)


def write(servers, topic, values, **fields):
    """Append values, which are bytes, None or data for JSON. A new topic gets one partition."""
    create(servers, topic)
    producer = Producer({"bootstrap.servers": servers, "enable.idempotence": True, "queue.buffering.max.messages": 0})
    for value in values:
        producer.produce(topic, value if isinstance(value, bytes | None) else json.dumps(value), **fields)
    assert producer.flush(TIMEOUT_S) == 0


def delete_before(servers, topic, offset):
    """Advance the start of partition 0, as retention does."""
    admin = AdminClient({"bootstrap.servers": servers})
    for future in admin.delete_records([TopicPartition(topic, 0, offset)]).values():
        future.result(TIMEOUT_S)


def write_history(servers, topic):
    """Write commits, aborts and tombstones, and delete the start. Two partitions end with an abort, and the third is empty."""
    create(servers, topic, PARTITIONS)
    producer = Producer({"bootstrap.servers": servers, "transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    for turn, finish in enumerate([producer.commit_transaction, producer.abort_transaction] * 2):
        producer.begin_transaction()
        for number in range(100 * turn, 100 * turn + 60):
            value = json.dumps({"n": number}) if number % 7 else None
            producer.produce(topic, value, f"k{number % 20}", partition=number % 2)
        producer.flush(TIMEOUT_S)
        finish(TIMEOUT_S)
    delete_before(servers, topic, 5)
    return producer


def plain_read(servers, topic, count=115):
    """Return (partition, offset, key, n) of each record that a consumer gets from a topic of `write_history`."""
    rows = []
    unfinished = set(range(PARTITIONS))
    settings = {"bootstrap.servers": servers, "group.id": "plain", "enable.partition.eof": True, "enable.auto.commit": False}
    with closing(Consumer(settings)) as consumer:
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unfinished])
        while unfinished:
            message = consumer.poll(TIMEOUT_S)
            if message.error():
                assert message.error().code() == KafkaError._PARTITION_EOF
                unfinished.discard(message.partition())
            else:
                number = message.value() and json.loads(message.value())["n"]
                rows.append((message.partition(), message.offset(), message.key().decode(), number))
    assert len(rows) == count
    return sorted(rows)
