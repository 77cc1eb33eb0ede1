"""What the log says of members to whom the coordinator gives partitions."""

from __future__ import annotations

from loggos.base.table import Record
from loggos.streams.groups.records import MemberKey
from loggos.streams.topics.records import PartitionKey, TopicId

OwnedKey = tuple[str, TopicId, int]  # group, topic, partition


class TopicPartitions(Record, frozen=True):
    """Partitions of one topic."""

    topic: TopicId
    partitions: tuple[int, ...]


class ConsumerMember(Record, frozen=True):
    """`epoch`: of the group, when this member last had nothing more to give away. `was_epoch`: the one before, which it names if
    an answer was lost. `target`: what it should have. `is_away`: a static member that will be back. `topics`, `pattern`: it wants
    those with these names, and those whose name matches."""

    group: str
    id: str
    instance: str | None = None
    client: str = ""
    host: str = ""
    rack: str | None = None
    rebalance_ms: int = 0
    topics: tuple[str, ...] = ()
    assignor: str | None = None
    epoch: int = 0
    was_epoch: int = 0
    is_away: bool = False
    target: tuple[TopicPartitions, ...] = ()
    pattern: str = ""

    @property
    def key(self) -> MemberKey:
        return self.group, self.id


class OwnedPartition(Record, frozen=True):
    """A partition that a member may read; nobody else gets it before this row is gone. `since`: in which epoch it got it.
    `is_leaving`: it has been told to stop."""

    group: str
    topic: TopicId
    partition: int
    member: str
    since: int = 0
    is_leaving: bool = False

    @property
    def key(self) -> OwnedKey:
        return self.group, self.topic, self.partition


def partition_keys(shares: tuple[TopicPartitions, ...]) -> dict[PartitionKey, None]:
    """One by one, in their order."""
    return {(share.topic, partition): None for share in shares for partition in share.partitions}


def group_by_topic(partitions: list[PartitionKey]) -> tuple[TopicPartitions, ...]:
    """By topic, sorted."""
    topics: dict[TopicId, list[int]] = {}
    for topic, partition in sorted(partitions):
        topics.setdefault(topic, []).append(partition)
    return tuple([TopicPartitions(topic, tuple(numbers)) for topic, numbers in topics.items()])
