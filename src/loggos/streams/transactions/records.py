"""The state machine's rows for transactions."""

from __future__ import annotations

from enum import IntEnum

from msgspec import field

from loggos.base.table import Record
from loggos.streams.topics.records import TopicId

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
        """Whether the transaction is decided but not yet complete."""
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
    """The state of one transactional id.

    - `number` counts its transactions.
    - `previous_identity` is the previous identity, if its holder may retry the request that replaced it.
    - `marker` is the identity in the latest transaction's markers.
    - `groups` are those whose offsets the transaction commits.
    - `changed_ms` is the cluster time at which the transaction began or ended.
    - `connection` is the latest connection that used the id.
    - `token` is the fencing token of the lock that the id is bound to.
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
    """A partition in a producer's transaction. The row is deleted once the marker is replicated there."""

    topic: TopicId
    partition: int
    producer: int
    name: str

    @property
    def key(self) -> JoinedKey:
        """The row's key: topic id, partition and producer id."""
        return self.topic, self.partition, self.producer


class PendingOffset(Record, frozen=True):
    """An offset that takes effect if its transaction commits."""

    producer: int
    group: str
    topic: TopicId
    partition: int
    offset: int
    leader_epoch: int
    metadata: str = ""

    @property
    def key(self) -> PendingKey:
        """The row's key: producer id, group, topic id and partition."""
        return self.producer, self.group, self.topic, self.partition


class BoundLock(Record, frozen=True):
    """A held coordination lock whose loss fences the producer that is bound to it."""

    token: int
    path: str
