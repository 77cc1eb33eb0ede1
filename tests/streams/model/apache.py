"""One Apache Kafka broker as the system under test."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.interop import kafka
from tests.streams.model.cluster import BACKGROUND_MS

RESTART_EVERY_S = 300  # a restart takes as long as many sequences, so the restart steps in between are skipped
SETTINGS = {
    "log.initial.task.delay.ms": "0",
    "log.retention.check.interval.ms": str(BACKGROUND_MS),
    "log.cleaner.backoff.ms": str(BACKGROUND_MS),
    "log.cleaner.dedupe.buffer.size": str(4 << 20),
    "log.segment.delete.delay.ms": "5000",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": str(BACKGROUND_MS),
    "group.initial.rebalance.delay.ms": "0",
}


class SocketConnection:
    def __init__(self, address: str) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), ApacheCluster.patience_s)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self._socket.makefile("rb")

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def receive(self, timeout_s: float) -> bytes:
        self._socket.settimeout(timeout_s)
        return self._read(int.from_bytes(self._read(4), "big"))

    def _read(self, size: int) -> bytes:
        data = self._input.read(size)
        if len(data) < size:
            raise ConnectionResetError("the broker closed the connection")
        return data

    def close(self) -> None:
        self._input.close()
        self._socket.close()


class ApacheCluster:
    """Implements `ClusterUnderTest`. Without a `folder`, the broker was started elsewhere and is never restarted."""

    system = "kafka"
    size = 1
    patience_s = 60.0

    def __init__(self, address: str, folder: Path | None = None) -> None:
        self._address = address
        self._folder = folder
        self._restart_at_s = 0.0
        self.process = ExitStack()

    def connect(self, node: int) -> SocketConnection:
        return SocketConnection(self._address)

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def stop(self, node: int, how: str) -> bool:
        """Shut the broker down cleanly whatever `how` is, because a single Kafka broker may lose records in a crash."""
        if self._folder is None or time.monotonic() < self._restart_at_s:
            return False
        self.process.close()
        self._restart_at_s = time.monotonic() + RESTART_EVERY_S
        return True

    def start(self, node: int) -> None:
        assert self._folder is not None
        self.process.enter_context(kafka.started(self._folder, self._address))

    def crashes(self) -> list[str]:
        return []


@contextmanager
def apache_kafka(folder: Path) -> Iterator[ApacheCluster]:
    """Start a broker whose background tasks run often, and stop it at the end."""
    cluster = ApacheCluster(kafka.prepare(folder, SETTINGS), folder)
    with cluster.process:
        cluster.start(1)
        yield cluster
