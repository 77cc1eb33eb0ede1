"""The records that the replicated state machine stores for consumer groups, their members and their offsets."""

from __future__ import annotations

from enum import IntEnum

from loggos.base.limits import GROUP_REBALANCES_KEPT
from loggos.base.table import Record
from loggos.streams.topics.table_rows import TopicId

MemberKey = tuple[str, str]  # group, member
OffsetKey = tuple[str, TopicId, int]  # group, topic, partition


class GroupType(IntEnum):
    """A group's protocol. A member assigns the partitions in CLASSIC groups, and the coordinator does in CONSUMER groups."""

    CLASSIC = 0
    CONSUMER = 1


class Rebalance(Record, frozen=True):
    """An entry in a consumer group's stored list of recent rebalances: the generation that began, when, and why."""

    generation: int
    wall_ms: int
    why: str


class Group(Record, frozen=True):
    """The stored state of a consumer group. A group that only has committed offsets, and no members, has such a record too.

    - `protocol_type` is "consumer" for most groups, and `protocol` is the assignor.
    - `leader` is the member that assigns partitions. `is_assigned` means that it has done so in this generation.
    - `empty_ms` is the time, on the metadata log's clock, at which the last member left.
    - `rebalances` are the most recent ones, oldest first.
    """

    name: str
    generation: int = 0
    protocol_type: str = ""
    protocol: str = ""
    leader: str = ""
    is_assigned: bool = False
    empty_ms: int = 0
    rebalances: tuple[Rebalance, ...] = ()
    kind: GroupType = GroupType.CLASSIC


def with_rebalance(group: Group, rebalance: Rebalance) -> tuple[Rebalance, ...]:
    """Return the group's rebalance history with this one appended, limited to the most recent."""
    return (*group.rebalances, rebalance)[-GROUP_REBALANCES_KEPT:]


class Member(Record, frozen=True):
    """The stored record of a member of a consumer group that uses the classic protocol (JoinGroup and SyncGroup).

    `instance` is the id that a static member keeps across restarts. `metadata` is what the member sent for the group leader.
    """

    group: str
    id: str
    instance: str | None = None
    client: str = ""
    host: str = ""
    session_ms: int = 0
    rebalance_ms: int = 0
    metadata: bytes = b""
    assignment: bytes = b""

    @property
    def key(self) -> MemberKey:
        """The primary key: group and member id."""
        return self.group, self.id


class Offset(Record, frozen=True):
    """A committed offset: the next record that a group will read from a partition.

    `leader_epoch` is that of the last record read, or -1 if unknown. `committed_ms` is on the metadata log's clock.
    """

    group: str
    topic: TopicId
    partition: int
    offset: int
    leader_epoch: int
    metadata: str = ""
    committed_ms: int = 0

    @property
    def key(self) -> OffsetKey:
        """The primary key: group, topic id and partition."""
        return self.group, self.topic, self.partition
