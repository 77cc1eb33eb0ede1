"""The records that the replicated state machine stores for Kafka transactions."""

from __future__ import annotations

from enum import IntEnum

from msgspec import field

from loggos.base.table import Record
from loggos.streams.topics.table_rows import TopicId

JoinedKey = tuple[TopicId, int, int]  # topic, partition, producer
PendingKey = tuple[int, str, TopicId, int]  # producer, group, topic, partition


class TransactionState(IntEnum):
    """The state of a transactional id's latest transaction."""

    EMPTY = 0  # there is no transaction
    ONGOING = 1
    COMMITTING = 2  # decided, but some partitions lack the marker
    ABORTING = 3
    COMMITTED = 4
    ABORTED = 5

    @property
    def is_decided(self) -> bool:
        """Whether the transaction is committing or aborting: its outcome is fixed, but not all its markers are written yet."""
        return self in (TransactionState.COMMITTING, TransactionState.ABORTING)


class ConnectionId(Record, frozen=True):
    """Identifies a Kafka client's connection within the cluster.

    `broker_epoch` identifies the broker, and `number` is higher for later connections to that broker. `is_known` means that the
    connection has used the request's transactional id before.
    """

    broker_epoch: int = field(name="part")
    number: int
    is_known: bool = False


class ProducerIdentity(Record, frozen=True):
    """The producer id and epoch that a producer's batches carry."""

    producer: int
    epoch: int


class TransactionRow(Record, frozen=True):
    """The stored state of one transactional id.

    - `identity` is its producer id and epoch, and `number` counts its transactions.
    - `previous_identity` is the id and epoch before the last bump, if that producer may retry the request that caused the bump.
    - `marker` is the producer id and epoch in the latest transaction's markers.
    - `groups` are those whose offsets the transaction commits.
    - `changed_ms` is when the transaction began or ended, on the metadata log's clock.
    - `connection` is the latest client connection that used the id.
    - `token` is the fencing token of the ZooKeeper-style lock that the id is tied to, if any.
    """

    name: str
    identity: ProducerIdentity
    timeout_ms: int
    state: TransactionState = TransactionState.EMPTY
    number: int = 0
    previous_identity: ProducerIdentity | None = field(default=None, name="was")
    marker: ProducerIdentity | None = None
    groups: tuple[str, ...] = ()
    changed_ms: int = 0
    began_wall_ms: int = 0
    connection: ConnectionId | None = field(default=None, name="speaker")
    token: int = 0


class TransactionPartition(Record, frozen=True):
    """The stored record that a partition is part of a producer's transaction.

    This record is deleted once the partition has replicated the transaction's marker.
    """

    topic: TopicId
    partition: int
    producer: int
    name: str

    @property
    def key(self) -> JoinedKey:
        """The primary key: topic id, partition and producer id."""
        return self.topic, self.partition, self.producer


class PendingOffset(Record, frozen=True):
    """The stored record of a consumer offset that was sent in a transaction, and takes effect if that transaction commits."""

    producer: int
    group: str
    topic: TopicId
    partition: int
    offset: int
    leader_epoch: int
    metadata: str = ""

    @property
    def key(self) -> PendingKey:
        """The primary key: producer id, group, topic id and partition."""
        return self.producer, self.group, self.topic, self.partition


class BoundLock(Record, frozen=True):
    """The stored record of a held ZooKeeper-style lock that a transactional id is tied to. Losing it fences the producer."""

    token: int
    path: str
