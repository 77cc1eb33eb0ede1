"""What the log says of transactions."""

from __future__ import annotations

from enum import IntEnum

from loggos.base.table import Record
from loggos.streams.topics.records import TopicId

JoinedKey = tuple[TopicId, int, int]  # topic, partition, producer
PendingKey = tuple[int, str, TopicId, int]  # producer, group, topic, partition


class TransactionState(IntEnum):
    """Of the newest transaction of a transactional id."""

    EMPTY = 0  # there is none
    ONGOING = 1
    COMMITTING = 2  # decided; some partitions lack its marker
    ABORTING = 3
    COMMITTED = 4
    ABORTED = 5

    @property
    def is_decided(self) -> bool:
        """And not complete."""
        return self in (TransactionState.COMMITTING, TransactionState.ABORTING)


class ConnectionId(Record, frozen=True):
    """A client's connection. `part`: the epoch of its broker's part. `number`: a newer connection of that broker has a higher
    one. `is_known`: it has spoken for this transactional id before."""

    part: int
    number: int
    is_known: bool = False


class ProducerIdentity(Record, frozen=True):
    """What a producer's batches bear."""

    producer: int
    epoch: int


class TransactionRow(Record, frozen=True):
    """One transactional id. `number`: of its newest transaction. `was`: the identity before, if whoever has it may ask once more
    for what gave it the present one. `marker`: what the markers of the newest transaction bear. `groups`: that get offsets by it.
    `changed_ms`: the cell's time when the transaction began, or when it ended. `token`: of the lock that it is bound to."""

    name: str
    identity: ProducerIdentity
    timeout_ms: int
    state: TransactionState = TransactionState.EMPTY
    number: int = 0
    was: ProducerIdentity | None = None
    marker: ProducerIdentity | None = None
    groups: tuple[str, ...] = ()
    changed_ms: int = 0
    began_wall_ms: int = 0
    speaker: ConnectionId | None = None
    token: int = 0


class TransactionPartition(Record, frozen=True):
    """A partition that belongs to a producer's transaction, until that's marker is safe there."""

    topic: TopicId
    partition: int
    producer: int
    name: str

    @property
    def key(self) -> JoinedKey:
        return self.topic, self.partition, self.producer


class PendingOffset(Record, frozen=True):
    """An offset that a group gets if the transaction is committed."""

    producer: int
    group: str
    topic: TopicId
    partition: int
    offset: int
    leader_epoch: int
    metadata: str = ""

    @property
    def key(self) -> PendingKey:
        return self.producer, self.group, self.topic, self.partition


class BoundLock(Record, frozen=True):
    """A lock of coordination that somebody holds, and by which producers may be fenced."""

    token: int
    path: str
