"""A common interface to Kafka client libraries, so that each test is written once. Each library has an adapter module.

Settings use Kafka's names, such as `{"compression.type": "lz4"}`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from tests.waiting import wait_for

DEADLINE_S = 120.0  # the timeout for operations that a broker normally completes quickly
Settings = Mapping[str, Any]
READING: Settings = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "isolation.level": "read_uncommitted"}
Header = tuple[str, bytes | None]


class Record(NamedTuple):
    """A record to produce, or one that was consumed.

    `time_ms` defaults to the time of sending, and `partition` to the partitioner's choice. `offset` is -1 until the record has
    been written.
    """

    value: bytes | None
    key: bytes | None = None
    headers: tuple[Header, ...] = ()
    time_ms: int | None = None
    partition: int | None = None
    offset: int = -1


class Refused(Exception):
    """A request failed with the Kafka error code in `code`."""

    def __init__(self, code: int) -> None:
        super().__init__(code)
        self.code = code


class Producer(ABC):
    @abstractmethod
    def write(self, topic: str, records: Sequence[Record]) -> list[Record]:
        """Produce records, and return them with partition, offset and timestamp. Raises Refused for the first that fails."""

    @abstractmethod
    def begin(self) -> None: ...

    @abstractmethod
    def commit(self) -> None: ...

    @abstractmethod
    def abort(self) -> None: ...

    @abstractmethod
    def pass_on(self, consumer: Consumer, topic: str, offsets: Mapping[int, int]) -> None:
        """Add these offsets of the consumer's group to the current transaction."""

    @abstractmethod
    def close(self) -> None: ...


class Consumer(ABC):
    @abstractmethod
    def subscribe(self, topic: str) -> None: ...

    @abstractmethod
    def start_at(self, topic: str, offsets: Mapping[int, int]) -> None:
        """Assign the partitions in `offsets` without joining a group, and seek to their offsets."""

    @abstractmethod
    def poll(self) -> list[Record]:
        """Return the available records, or an empty list after a short timeout."""

    @abstractmethod
    def assigned(self) -> set[int]: ...

    @abstractmethod
    def commit(self) -> None: ...

    @abstractmethod
    def committed(self, topic: str, partition: int) -> int | None: ...

    @abstractmethod
    def ends(self, topic: str, partition: int) -> tuple[int, int]:
        """Return the partition's start offset and end offset."""

    @abstractmethod
    def offset_at(self, topic: str, partition: int, time_ms: int) -> int | None:
        """Return the offset of the first record whose timestamp is at least `time_ms`, or None if there is none."""

    @abstractmethod
    def close(self) -> None: ...

    def read(self, count: int) -> list[Record]:
        """Poll until `count` records have arrived, and return them. Fail if those polls return more."""
        found: list[Record] = []
        wait_for(lambda: len(found) >= count, step=lambda: found.extend(self.poll()))
        assert len(found) == count, found[count:]
        return found


class Admin(ABC):
    @abstractmethod
    def create(self, topic: str, partitions: int, settings: Mapping[str, str]) -> None: ...

    @abstractmethod
    def delete(self, topic: str) -> None: ...

    @abstractmethod
    def topics(self) -> dict[str, int]:
        """Return the number of partitions of each topic."""

    @abstractmethod
    def grow(self, topic: str, partitions: int) -> None: ...

    @abstractmethod
    def settings(self, topic: str) -> dict[str, str]: ...

    @abstractmethod
    def change(self, topic: str, settings: Mapping[str, str]) -> None: ...

    @abstractmethod
    def delete_records(self, topic: str, partition: int, before: int) -> None: ...

    @abstractmethod
    def groups(self) -> set[str]: ...

    @abstractmethod
    def group_offsets(self, group: str) -> dict[tuple[str, int], int]: ...

    @abstractmethod
    def close(self) -> None: ...


class Client(ABC):
    """Creates the producers, consumers and admin clients of one library. `servers` is the value of `bootstrap.servers`."""

    def __init__(self, servers: str) -> None:
        self.servers = servers

    @abstractmethod
    def producer(self, settings: Settings) -> Producer: ...

    @abstractmethod
    def consumer(self, settings: Settings) -> Consumer: ...

    @abstractmethod
    def admin(self) -> Admin: ...
