"""Generates load on three brokers with confluent-kafka: acks=all, idempotent, uncompressed, on six partitions."""

from __future__ import annotations

import os
import struct
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from typing import Any, Final, NamedTuple

from loggos.base.errors import ConfigError, LoggosError
from loggos.base.extras import missing_extra
from loggos.base.retrying import poll

try:
    from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition, libversion
    from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined]
except ImportError:
    raise ConfigError(missing_extra("a benchmark of streams", "streams")) from None

PARTITIONS: Final = range(6)
ROUND_BYTES_MAX: Final = 512 << 20  # limits a round, so that a fast server cannot fill the disk
CONNECTIONS: Final = 50
TIMEOUT_S: Final = 60.0
SEND_INTERVAL_S: Final = 0.01  # between records to each partition in the failover measurement
QUEUE: Final = {"queue.buffering.max.messages": 100_000, "queue.buffering.max.kbytes": 65_536}
CLIENT: Final = f"confluent-kafka with librdkafka {libversion()[0]}, fetch.queue.backoff.ms=10"


class LoadError(LoggosError):
    """The exception for a Kafka benchmark in which a broker's response was wrong or missing."""


class RoundResult(NamedTuple):
    """The result of one timed measurement: the number of records, its duration, and the brokers' CPU seconds."""

    records: int
    seconds: float
    cpu_s: float


class KafkaLoad:
    """Generates load on one cluster. `cpu_s()` must return the CPU seconds that its brokers have used so far.

    `security` holds the client's settings for TLS and sign-in.
    """

    def __init__(
        self, servers: str, seconds: float, cpu_s: Callable[[], float], security: Mapping[str, str] | None = None
    ) -> None:
        self._client: dict[str, Any] = {"bootstrap.servers": servers, "log_level": 2, **(security or {})}
        self.topic_settings: dict[str, str] = {}
        self._seconds = seconds
        self._cpu_s = cpu_s
        self._admin = AdminClient(self._client)
        self._failed: list[object] = []

    def create_topic(self) -> str:
        """Create a topic, wait until every partition has a leader, and return its name."""
        name = f"load-{os.getpid()}-{time.monotonic_ns()}"
        self._admin.create_topics([NewTopic(name, len(PARTITIONS), 3, config=self.topic_settings)])[name].result(TIMEOUT_S)
        if poll(lambda: min(self.leaders(name)) >= 0, TIMEOUT_S, 0.05):
            return name
        raise LoadError(f"{name} has partitions without a leader")

    def leaders(self, topic: str) -> list[int]:
        """Return the id of each partition's leader, or -1 where there is none."""
        found = self._admin.list_topics(topic, timeout=TIMEOUT_S).topics[topic].partitions
        return [found[number].leader if number in found else -1 for number in PARTITIONS]

    def address_index(self, broker: int) -> int:
        """Return a broker's index in the list of bootstrap servers."""
        found = self._admin.list_topics(timeout=TIMEOUT_S).brokers[broker]
        return str(self._client["bootstrap.servers"]).split(",").index(f"{found.host}:{found.port}")

    def delete_topic(self, topic: str) -> None:
        """Delete a topic."""
        self._admin.delete_topics([topic])[topic].result(TIMEOUT_S)

    def _producer(self, topic: str, value: bytes, settings: Mapping[str, int], partitions: range = PARTITIONS) -> Producer:
        """Return a producer that has already had one record acknowledged in each of these partitions."""
        callbacks = {"delivery.report.only.error": True, "on_delivery": lambda error, _: self._failed.append(error)}
        producer = Producer({**self._client, "acks": "all", "enable.idempotence": True, **callbacks, **settings})
        _connect(producer, topic)
        for partition in partitions:
            producer.produce(topic, value, partition=partition)
        self._flush(producer)
        return producer

    def _flush(self, producer: Producer) -> None:
        unsent = producer.flush(TIMEOUT_S)
        if unsent or self._failed:
            raise LoadError(f"{unsent + len(self._failed)} records were not acknowledged {self._failed[:1]}")

    def _consumer(self, topic: str) -> Consumer:
        # By default the client stops fetching for 1 s whenever its queue is full, which penalises a fast server.
        settings = {**self._client, "group.id": "load", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        consumer = Consumer(settings)
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in PARTITIONS])
        return consumer

    # --- rounds --------------------------------------------------------------------------------------------------------------

    def produce(self, topic: str, size: int) -> RoundResult:
        """Measure the throughput of one producer with records of `size` bytes."""
        value = os.urandom(size)
        most = ROUND_BYTES_MAX // size
        sent = 0
        producer = self._producer(topic, value, {"linger.ms": 5, "batch.size": 1_000_000, **QUEUE})
        began = time.monotonic()
        before_s = self._cpu_s()
        while sent < most and time.monotonic() - began < self._seconds:
            try:
                for _ in range(100):
                    producer.produce(topic, value)
                    sent += 1
            except BufferError:
                producer.poll(0.01)
        self._flush(producer)
        return RoundResult(sent, time.monotonic() - began, self._cpu_s() - before_s)

    def consume(self, topic: str, size: int) -> RoundResult:
        """Measure the throughput of one consumer, from its first record until the time is up or the topic is read."""
        consumer = self._consumer(topic)
        ends = [consumer.get_watermark_offsets(TopicPartition(topic, number), TIMEOUT_S)[1] for number in PARTITIONS]
        _read(consumer, 1, size)
        began = time.monotonic()
        before_s = self._cpu_s()
        done = 0
        left = sum(ends) - 1
        while done < left and time.monotonic() - began < self._seconds:
            done += len(_read(consumer, min(1_000, left - done), size))
        spent = time.monotonic() - began
        cpu_s = self._cpu_s() - before_s
        consumer.close()
        return RoundResult(done, spent, cpu_s)

    def produce_unbatched(self, topic: str, size: int) -> RoundResult:
        """Measure the throughput of many producers that each have one record in flight."""
        value = os.urandom(size)
        counts = [0] * CONNECTIONS
        own_partitions = [range(number % len(PARTITIONS), number % len(PARTITIONS) + 1) for number in range(CONNECTIONS)]
        with ThreadPoolExecutor(CONNECTIONS) as threads:
            producers = list(
                threads.map(lambda partitions: self._producer(topic, value, {"linger.ms": 0}, partitions), own_partitions)
            )

        def send(number: int) -> None:
            while time.monotonic() - began < self._seconds and not self._failed:
                producers[number].produce(topic, value, partition=own_partitions[number].start)
                producers[number].flush(TIMEOUT_S)
                counts[number] += 1

        began = time.monotonic()
        before_s = self._cpu_s()
        with ThreadPoolExecutor(CONNECTIONS) as threads:
            list(threads.map(send, range(CONNECTIONS)))
        spent = time.monotonic() - began
        cpu_s = self._cpu_s() - before_s
        for producer in producers:
            self._flush(producer)
        return RoundResult(sum(counts), spent, cpu_s)

    def measure_latencies(self, rate: int) -> list[float]:
        """Return the sorted end-to-end latencies in seconds at a fixed `rate` of records per second.

        Latency is measured from each record's scheduled send time, which avoids coordinated omission.
        """
        return self.produce_at_rate(rate)[1]

    def produce_at_rate(self, rate: int) -> tuple[RoundResult, list[float]]:
        """Produce and consume `rate` records per second, and return the round's cost and its sorted latencies in seconds."""
        topic = self.create_topic()
        padding = bytes(1_024 - 8)
        producer = self._producer(topic, bytes(1_024), {"linger.ms": 0})
        consumer = self._consumer(topic)
        _read(consumer, len(PARTITIONS), 1_024)  # both are connected before the clock starts
        wanted = int(rate * self._seconds)
        latencies = list[float]()

        def receive() -> None:
            deadline = time.monotonic() + self._seconds + TIMEOUT_S
            while len(latencies) < wanted and time.monotonic() < deadline:
                if (message := consumer.poll(0.5)) is not None:
                    latencies.append(time.monotonic() - struct.unpack_from(">d", _value(message, 1_024))[0])

        receiver = threading.Thread(target=receive)
        receiver.start()
        before_s = self._cpu_s()
        start = time.monotonic()
        for number in range(wanted):
            due = start + number / rate
            time.sleep(max(0.0, due - time.monotonic()))
            producer.produce(topic, struct.pack(">d", due) + padding)
            producer.poll(0)
        self._flush(producer)
        receiver.join()
        done = RoundResult(wanted, time.monotonic() - start, self._cpu_s() - before_s)
        consumer.close()
        self.delete_topic(topic)
        if len(latencies) < wanted:
            raise LoadError(f"{wanted - len(latencies)} of {wanted} records were not read")
        return done, sorted(latencies)

    def measure_failover_gap(self, kill: Callable[[int], None]) -> float:
        """Kill a partition leader with `kill(index)`, and return the longest time without an acknowledgement in its partitions.

        Raises LoadError if an acknowledged record is lost.
        """
        topic = self.create_topic()
        acknowledged = dict[bytes, None]()
        times: dict[int, list[float]] = {number: [] for number in PARTITIONS}

        def delivered(error: object, message: Any) -> None:
            if error is None:
                acknowledged[message.value()] = None
                times[message.partition()].append(time.monotonic())

        producer = Producer({**self._client, "acks": "all", "enable.idempotence": True, "linger.ms": 0})
        _connect(producer, topic)

        def send(seconds: float) -> None:
            ends = time.monotonic() + seconds
            while time.monotonic() < ends:
                for number in PARTITIONS:
                    producer.produce(topic, b"%d" % time.monotonic_ns(), partition=number, on_delivery=delivered)
                producer.poll(0)
                time.sleep(SEND_INTERVAL_S)

        send(self._seconds)
        leaders = self.leaders(topic)
        kill(self.address_index(leaders[0]))
        killed = time.monotonic()
        send(3 * self._seconds)
        producer.flush(TIMEOUT_S)
        ended = time.monotonic()
        consumer = self._consumer(topic)
        ends = [consumer.get_watermark_offsets(TopicPartition(topic, number), TIMEOUT_S)[1] for number in PARTITIONS]
        found = {message.value(): None for message in consumer.consume(sum(ends), TIMEOUT_S)}
        consumer.close()
        if lost := [value for value in acknowledged if value not in found]:
            raise LoadError(f"{len(lost)} acknowledged records are lost")
        affected = [times[number] for number in PARTITIONS if leaders[number] == leaders[0]]
        waits = [pairwise([killed, *[moment for moment in at if moment > killed], ended]) for at in affected]
        return max(later - earlier for each in waits for earlier, later in each)


def _connect(producer: Producer, topic: str) -> None:
    """Make a producer request its id at once. It does so after a broker's metadata, or else only after 0.5 s."""
    for _ in range(2):  # the first request goes over the bootstrap connection, which is then closed
        producer.list_topics(topic, timeout=TIMEOUT_S)


def _value(message: Any, size: int) -> bytes:
    value = message.value()
    if message.error() or value is None or len(value) != size:
        raise LoadError(f"a wrong record was read: {message.error()}")
    return bytes(value)


def _read(consumer: Consumer, count: int, size: int) -> list[bytes]:
    values = [_value(message, size) for message in consumer.consume(count, TIMEOUT_S)]
    if len(values) < count:
        raise LoadError(f"{count - len(values)} of {count} records did not arrive within {TIMEOUT_S:.0f} s")
    return values
