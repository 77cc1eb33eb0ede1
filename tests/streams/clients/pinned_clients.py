"""Uses kafka-python and aiokafka before 0.13 with a fixed `api_version`, with which they do not negotiate request versions.

python pinned_clients.py SERVERS VERSION
"""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, NewTopic


def with_kafka_python(topic, **settings):
    admin = KafkaAdminClient(**settings)
    admin.create_topics([NewTopic(topic, 1, 1, topic_configs={"retention.ms": "7654321"})])
    assert "7654321" in str(admin.describe_configs([ConfigResource("topic", topic)]))
    KafkaProducer(**settings).send(topic, b"first").get()
    consumer = KafkaConsumer(topic, group_id=topic, auto_offset_reset="earliest", **settings)
    assert next(consumer).value == b"first"
    assert consumer.end_offsets([TopicPartition(topic, 0)]) == {(topic, 0): 1}
    consumer.commit()
    consumer.close()
    if settings["api_version"] != (0, 11):  # that release has no such request
        assert topic in str(admin.describe_log_dirs())


async def with_aiokafka(topic, **settings):
    async with AIOKafkaProducer(transactional_id=topic, **settings) as producer, producer.transaction():
        await producer.send(topic, b"second")
    async with AIOKafkaConsumer(topic, group_id=topic, isolation_level="read_committed", **settings) as consumer:
        assert (await consumer.getone()).value == b"second"


if __name__ == "__main__":
    servers, version = sys.argv[1:]
    numbers = None if version == "auto" else tuple(map(int, version.split(".")))
    with_kafka_python(f"pinned-{version}", bootstrap_servers=servers, api_version=numbers)
    asyncio.run(with_aiokafka(f"pinned-{version}", bootstrap_servers=servers, api_version=version))
