"""Reads a Kafka topic as job input: kafka://HOST:PORT/NAME?from=OFFSET&to=OFFSET&partition=N.

The offsets are fixed when the job is planned. Records of aborted transactions and records without a value are skipped.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from loggos.base.errors import InputError
from loggos.base.extras import missing_extra
from loggos.jobs.limits import BLOCK_BYTES, BLOCK_ROWS, CONNECT_S, TOPIC_RECORD_BYTES
from loggos.jobs.records import InputRange, JobError


def is_topic(url: str) -> bool:
    """Return whether an input URL names a topic."""
    return url.startswith("kafka://")


@contextmanager
def _consumer(url: str) -> Iterator[tuple[Any, Any]]:
    """Open a Kafka consumer for the brokers in `url`, as a context manager that yields it and the confluent_kafka module.

    A Kafka error inside the block is raised as InputError.
    """
    try:
        import confluent_kafka as kafka
    except ImportError:
        raise JobError(missing_extra("reading a topic", "streams")) from None
    from loggos.security.kafka_settings import SignInErrors, librdkafka_settings, missing_route
    from loggos.security.profile import find_profile

    servers = urlsplit(url).netloc or _own_broker()
    settings = {"bootstrap.servers": servers, "group.id": "loggos-job", "enable.auto.commit": False, "log_level": 0}
    settings |= {"enable.partition.eof": True, "auto.offset.reset": "error", "isolation.level": "read_committed"}
    errors = SignInErrors()

    def on_error(error: Any) -> None:  # `poll` and `consume` call it, and pass its exception on
        errors(error)
        if reason := errors.rejection or errors.distrust:
            raise InputError(f"{url} cannot be read: {reason}")

    if profile := find_profile():
        settings |= {**librdkafka_settings(profile), "error_cb": on_error}
    if reason := missing_route(profile, servers):
        raise InputError(f"{url} cannot be read: {reason}")
    try:
        with closing(kafka.Consumer(settings)) as consumer:
            yield consumer, kafka
    except kafka.KafkaException as error:
        raise InputError(f"{url} cannot be read: {error.args[0].str()}; check its name, its offsets and the brokers") from None


def _own_broker() -> str:
    """Return the address of a broker of the cluster in $LOGGOS_CLUSTER, which is what a submitted job's kafka:///NAME means."""
    from loggos.jobs.ledger.cluster import ClusterBackend

    if not (cluster := os.environ.get("LOGGOS_CLUSTER")):
        raise JobError("a Kafka URL needs its brokers, as in kafka://HOST:9092/NAME")
    with closing(ClusterBackend(cluster)) as backend:
        return backend.kafka_address()


def _metadata(consumer: Any, kafka: Any, topic: str) -> Any:
    """Return a topic's metadata. Each attempt is longer than the last, and between them a failed sign-in raises InputError."""
    for timeout_s in (CONNECT_S / 16, CONNECT_S / 8, CONNECT_S / 4):
        with suppress(kafka.KafkaException):
            return consumer.list_topics(topic, timeout=timeout_s).topics[topic]
        consumer.poll(0)
    return consumer.list_topics(topic, timeout=CONNECT_S / 2).topics[topic]


def ranges(url: str, split_bytes: int) -> Iterator[InputRange]:
    """Yield the offset ranges into which the Kafka topic at `url` is divided for map tasks, each of about `split_bytes`.

    The size is an estimate that assumes TOPIC_RECORD_BYTES per record.
    """
    topic = urlsplit(url).path.strip("/")
    options = dict(parse_qsl(urlsplit(url).query))
    if not all(name in ("from", "to", "partition") and value.isdecimal() for name, value in options.items()):
        raise JobError(f"{url}: a topic takes from, to and partition, each with a number")
    step = max(split_bytes // TOPIC_RECORD_BYTES, 1)
    with _consumer(url) as (consumer, kafka):
        found = _metadata(consumer, kafka, topic)
        if found.error is not None:
            raise kafka.KafkaException(found.error)
        for partition in [int(options["partition"])] if "partition" in options else sorted(found.partitions):
            low, high = consumer.get_watermark_offsets(kafka.TopicPartition(topic, partition), timeout=CONNECT_S)
            start = int(options.get("from", low))
            end = min(int(options.get("to", high)), high)
            yield from (InputRange(url, f"{topic}/{partition}", at, min(at + step, end)) for at in range(start, end, step))


def values(input_range: InputRange) -> Iterator[list[bytes]]:
    """Yield the values of the Kafka records in an offset range, in lists of bounded size.

    The lists depend only on the records and not on how they were fetched, so that every attempt at a task sees the same ones.
    """
    topic, _, partition = input_range.path.rpartition("/")
    block: list[bytes] = []
    size = 0
    with _consumer(input_range.url) as (consumer, kafka):
        consumer.assign([kafka.TopicPartition(topic, int(partition), input_range.start)])
        received_s = time.monotonic()
        while time.monotonic() - received_s < CONNECT_S:
            messages = consumer.consume(BLOCK_ROWS, 0.1)
            for message in messages:
                error = message.error()
                if error is not None and error.name() == "GROUP_AUTHORIZATION_FAILED":
                    continue  # librdkafka looks for the coordinator of a group that this consumer never uses
                if error is not None and error.name() != "_PARTITION_EOF":
                    raise kafka.KafkaException(error)
                if message.offset() >= input_range.end:
                    yield from [block] if block else []
                    return
                if error is None and message.value() is not None:
                    block.append(message.value())
                    size += len(block[-1])
                if len(block) == BLOCK_ROWS or size >= 4 * BLOCK_BYTES:
                    yield block
                    block = []
                    size = 0
            received_s = time.monotonic() if messages else received_s
    raise InputError(
        f"{input_range.path} returned no record for {CONNECT_S:.0f} s before offset {input_range.end}: check the brokers"
    )
