"""A program of the tour that copies one topic to another with exactly-once semantics, even if it is killed.

    python -m loggos.tour.copier SERVERS SOURCE TARGET

The produced records and the consumed offsets belong to one transaction. After each transaction, the process prints how many
records it has copied since it started.
"""

from __future__ import annotations

import sys
from typing import Any, Final

from confluent_kafka import Consumer, KafkaException, Producer

GROUP: Final = "copier"
BATCH_SIZE: Final = 500  # records per transaction
TIMEOUT_S: Final = 30.0
QUIET: Final = {"log_level": 0}


def copy(servers: str, source: str, target: str) -> None:
    """Copy records from the Kafka topic `source` to the topic `target` in transactions, until the process is killed."""
    producer = Producer({"bootstrap.servers": servers, "transactional.id": "copier", **QUIET})
    producer.init_transactions(TIMEOUT_S)
    reading = {"enable.auto.commit": False, "auto.offset.reset": "earliest", "isolation.level": "read_committed"}
    # As a static member (KIP-345), a restarted copier gets its partitions without waiting for its old session to expire.
    reading |= {"group.instance.id": "copier", "session.timeout.ms": 6_000, "heartbeat.interval.ms": 1_000}
    consumer = Consumer({"bootstrap.servers": servers, "group.id": GROUP, **reading, **QUIET})
    consumer.subscribe([source])
    copied = 0
    while True:
        messages = [message for message in consumer.consume(BATCH_SIZE, 1.0) if message.error() is None]
        if messages:
            copied += _copy_batch(producer, consumer, target, messages)
            sys.stdout.write(f"{copied}\n")
            sys.stdout.flush()


def _copy_batch(producer: Any, consumer: Any, target: str, messages: list[Any]) -> int:
    """Copy records in one transaction and return their number.

    After an abort it returns 0, and the records are consumed again.
    """
    producer.begin_transaction()
    try:
        for message in messages:
            producer.produce(target, message.value(), message.key(), headers=message.headers())
        producer.send_offsets_to_transaction(
            consumer.position(consumer.assignment()), consumer.consumer_group_metadata(), TIMEOUT_S
        )
        producer.commit_transaction(TIMEOUT_S)
    except KafkaException as error:
        if not error.args[0].txn_requires_abort():
            raise
        _abort(producer)
        for position in consumer.committed(consumer.assignment(), TIMEOUT_S):
            consumer.seek(position)
        return 0
    return len(messages)


def _abort(producer: Any) -> None:
    """Abort the transaction, retrying while brokers are unavailable."""
    while True:
        try:
            producer.abort_transaction(TIMEOUT_S)
            return
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


if __name__ == "__main__":
    copy(*sys.argv[1:4])
