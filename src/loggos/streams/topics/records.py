"""What the log says of brokers, topics and partitions."""

from __future__ import annotations

from loggos.base.table import Record

TopicId = bytes
TOPIC_ID_BYTES = 16
PartitionKey = tuple[TopicId, int]
RECOVERED_PRODUCERS = "recovered producers"  # the Counter that holds the first producer id after the last `loggos recover`


class BrokerRow(Record, frozen=True):
    """A data process that serves streams. `epoch`: of its part (node/members). `directory`: what its data lie in; another one has
    none of them."""

    node: int
    epoch: int
    directory: int
    is_draining: bool = False


class Setting(Record, frozen=True):
    name: str
    value: str


class BrokerSettings(Record, frozen=True):
    """What one broker was told while it ran, or all of them: `node` is 0 then."""

    node: int
    settings: tuple[Setting, ...]


class Topic(Record, frozen=True):
    id: TopicId
    name: str
    partitions: int
    settings: tuple[Setting, ...] = ()


class Replica(Record, frozen=True):
    """A copy that is in sync: it has all that was acknowledged, as long as its directory is this one. `life`: and its part has
    this epoch, for some of that may be in memory only; 0: no, it is on the disk."""

    node: int
    directory: int
    life: int = 0


class ReportedLogEnd(Record, frozen=True):
    """How far the log of a node goes that has lost what was in memory: its last record's leader epoch, and its end. `part`: the
    epoch of the part that said so."""

    node: int
    part: int
    last: int
    end: int


class Stall(Record, frozen=True):
    """Why the follower on this node makes no progress, as its leader sees it."""

    node: int
    why: str


class PartitionRow(Record, frozen=True):
    """`replicas`: nodes, the preferred leader first. `leader`: 0 for none; it leads as long as its part has the epoch
    `leader_part`. `leader_epoch` rises with each leader, `epoch` with each change.

    `start`: what is before it was deleted by somebody; each replica begins there or later.

    `offered`: while nobody leads because all in sync have lost what was in memory.

    While the partition moves it has old and new replicas: `adding` came for that, `removing` leave once those are in sync."""

    topic: TopicId
    number: int
    replicas: tuple[int, ...]
    isr: tuple[Replica, ...]
    leader: int = 0
    leader_part: int = 0
    leader_epoch: int = 0
    epoch: int = 0
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    start: int = 0
    offered: tuple[ReportedLogEnd, ...] = ()
    stalls: tuple[Stall, ...] = ()  # reported by the current leader

    @property
    def is_reassigning(self) -> bool:
        return bool(self.adding or self.removing)

    @property
    def key(self) -> PartitionKey:
        return self.topic, self.number

    @property
    def in_sync(self) -> tuple[int, ...]:
        return tuple([replica.node for replica in self.isr])


class Counter(Record, frozen=True):
    """A number that only rises."""

    name: str
    value: int
