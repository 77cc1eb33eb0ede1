"""What the model needs from the system under test."""

from __future__ import annotations

from typing import Protocol

BACKGROUND_MS = 250  # how often both systems check for retention, compaction and timed-out transactions in these tests


class Connection(Protocol):
    def send(self, data: bytes) -> None: ...

    def receive(self, timeout_s: float) -> bytes:
        """Return the next response without its length. Raises OSError after a timeout or a disconnect."""

    def close(self) -> None: ...


class ClusterUnderTest(Protocol):
    """A cluster of Loggos or Apache Kafka brokers, as the model uses it.

    `system` is "loggos" or "kafka". `size` is the number of brokers, whose ids start at 1. `patience_s` is the timeout for a
    response or a background task.
    """

    system: str
    size: int
    patience_s: float

    def connect(self, node: int) -> Connection: ...

    def now_ms(self) -> int:
        """Return the time on the brokers' wall clock."""

    def sleep(self, seconds: float) -> None: ...

    def stop(self, node: int, how: str) -> bool:
        """Stop a broker by "shutdown", "kill" or "power cut". Returns False if this cluster does not do that at present."""

    def start(self, node: int) -> None: ...

    def crashes(self) -> list[str]:
        """Return the unhandled errors of the brokers."""
