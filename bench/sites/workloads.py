"""The clients of each service: numbered small writes that can be read back, and bulk writes."""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any, ClassVar

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.sites.network import ZONES, host
from loggos.base.retrying import poll
from loggos.bench import wire

ZOOKEEPER_PORT = 2181
KAFKA_PORT = 9092
WEBHDFS_PORT = 9870
DEADLINE_S = 60
OUTSTANDING_BYTES = 4 << 20  # of bulk znodes and records
WRITE_ERRORS = (OSError, wire.WireError, KafkaException)
_OP_SYNC = 9


def http(zone: int, port: int, method: str, path: str, body: bytes | Iterable[bytes] | None = None) -> bytes:
    """Return the body of a node's response. Raises FileNotFoundError for status 404, and OSError for any other failure."""
    with closing(HTTPConnection(host(zone), port, timeout=DEADLINE_S)) as connection:
        connection.request(method, path, body)
        response = connection.getresponse()
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            kind = FileNotFoundError if response.status == HTTPStatus.NOT_FOUND else OSError
            raise kind(f"{method} {path}: {response.status} {response.read()[:200]!r}")
        return response.read()


class Workload(ABC):
    """A client of one service at the node of `zone`."""

    name: ClassVar[str]
    batch_bytes: ClassVar[int]  # of a bulk write

    def __init__(self, zone: int) -> None:
        self.zone = zone

    def prepare(self) -> None:  # noqa: B027 (optional)
        """Create what the writes need. One client does so for all."""

    def close(self) -> None:  # noqa: B027 (optional)
        """Close the client's connections."""

    @abstractmethod
    def write(self, key: str) -> None:
        """Store a key, and return once that is acknowledged. Raises one of WRITE_ERRORS otherwise."""

    @abstractmethod
    def lost(self, keys: list[str]) -> int:
        """Return how many of these keys cannot be read back."""

    @abstractmethod
    def flood(self, batches: Iterator[bytes]) -> int:
        """Write the batches as fast as possible, and return their number once all are acknowledged."""

    def batches(self, seconds: float) -> Iterator[bytes]:
        """Yield incompressible batches for this long."""
        batch = os.urandom(self.batch_bytes)
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s:
            yield batch


class Znodes(Workload):
    """Writes znodes, and opens another session after an error."""

    name = "znodes"
    batch_bytes = 64 << 10
    _session: wire.Session | None = None

    def _connected(self) -> wire.Session:
        self._session = self._session or wire.Session((host(self.zone), ZOOKEEPER_PORT), timeout_s=DEADLINE_S)
        return self._session

    def prepare(self) -> None:
        self.write("bulk")

    def close(self) -> None:
        if self._session is not None:
            self._session.sock.close()
            self._session = None

    def write(self, key: str) -> None:
        try:
            self._connected().ensure(f"/{key}".encode(), key.encode())
        except WRITE_ERRORS:
            self.close()
            raise

    def lost(self, keys: list[str]) -> int:
        call = self._connected().call
        call(_OP_SYNC, wire.buffer(b"/"))
        replies = {key: call(wire.OP_GET_DATA, wire.get_data(f"/{key}".encode()))[1] for key in keys}
        return sum(not reply.startswith(wire.buffer(key.encode())) for key, reply in replies.items())

    def flood(self, batches: Iterator[bytes]) -> int:
        session = self._connected()
        window = OUTSTANDING_BYTES // self.batch_bytes
        sent = 0
        with session.sock.makefile("rb") as replies:

            def receive() -> None:
                reply = replies.read(wire.SET_DATA_REPLY_BYTES)
                if len(reply) < wire.SET_DATA_REPLY_BYTES or wire.REPLY_HEAD.unpack_from(reply)[3]:
                    raise wire.WireError("a setData failed, or the server closed the connection")

            for sent, batch in enumerate(batches, 1):
                session.sock.sendall(wire.request(session.xid + sent, wire.OP_SET_DATA, wire.set_data(b"/bulk", batch)))
                if sent > window:
                    receive()
            for _ in range(min(sent, window)):
                receive()
        return sent


class Records(Workload):
    """Produces with librdkafka and acks=all, one record per batch, to partitions that the preparing client's zone leads."""

    name = "Kafka"
    batch_bytes = 256 << 10

    def __init__(self, zone: int) -> None:
        super().__init__(zone)
        self._settings: dict[str, Any] = {"bootstrap.servers": f"{host(zone)}:{KAFKA_PORT}", "log_level": 0}
        self._producer = Producer(self._settings | {"acks": "all", "linger.ms": 0, "batch.num.messages": 1})

    def prepare(self) -> None:
        admin = AdminClient(self._settings)

        def has_all_brokers() -> bool:
            with suppress(KafkaException):  # a starting broker closes its connections
                return len(admin.list_topics(timeout=DEADLINE_S).brokers) == len(ZONES)
            return False

        poll(has_all_brokers, DEADLINE_S, 0.25)
        replicas = sorted(ZONES, key=lambda zone: zone != self.zone)
        topics = [NewTopic(name, 1, replica_assignment=[replicas]) for name in ("keys", "bulk")]
        for created in admin.create_topics(topics).values():
            created.result(DEADLINE_S)

    def _produce(self, topic: str, values: Iterable[bytes]) -> int:
        errors: list[Any] = []
        for value in values:
            self._producer.produce(topic, value, on_delivery=lambda error, record: errors.append(error))
            if len(self._producer) * self.batch_bytes >= OUTSTANDING_BYTES:
                self._producer.poll(DEADLINE_S)
        if self._producer.flush(DEADLINE_S) or any(errors):
            raise OSError(f"a record was not acknowledged: {next(filter(None, errors), 'timed out')}")
        return len(errors)

    def write(self, key: str) -> None:
        self._produce("keys", [key.encode()])

    def lost(self, keys: list[str]) -> int:
        missing: set[object] = {key.encode() for key in keys}
        with closing(Consumer(self._settings | {"group.id": "sites", "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition("keys", 0, 0)])
            while missing:
                record = consumer.poll(DEADLINE_S)
                if record is None:
                    break
                missing.discard(record.value())
        return len(missing)

    def flood(self, batches: Iterator[bytes]) -> int:
        return self._produce("bulk", batches)


class Files(Workload):
    """Uploads files over WebHDFS."""

    name = "files"
    batch_bytes = 1 << 20  # one packet of a block's pipeline

    def _call(self, method: str, name: str, operation: str, body: bytes | Iterable[bytes] | None = None) -> bytes:
        return http(self.zone, WEBHDFS_PORT, method, f"/webhdfs/v1/{name}?op={operation}&data=true&user.name=admin", body)

    def write(self, key: str) -> None:
        self._call("PUT", key, "CREATE", key.encode())

    def lost(self, keys: list[str]) -> int:
        found = 0
        for key in keys:
            with suppress(FileNotFoundError):
                found += self._call("GET", key, "OPEN") == key.encode()
        return len(keys) - found

    def flood(self, batches: Iterator[bytes]) -> int:
        sent: list[bytes] = []

        def counted() -> Iterator[bytes]:
            for batch in batches:
                sent.append(batch)
                yield batch

        self._call("PUT", "bulk", "CREATE&overwrite=true", counted())
        return len(sent)
