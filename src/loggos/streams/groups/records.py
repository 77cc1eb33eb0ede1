"""What the log says of consumer groups, their members and their offsets."""

from __future__ import annotations

from enum import IntEnum

from loggos.base.limits import GROUP_REBALANCES_KEPT
from loggos.base.table import Record
from loggos.streams.topics.records import TopicId

MemberKey = tuple[str, str]  # group, member
OffsetKey = tuple[str, TopicId, int]  # group, topic, partition


class GroupType(IntEnum):
    """Who shares out the partitions: one of the members, or the coordinator."""

    CLASSIC = 0
    CONSUMER = 1


class Rebalance(Record, frozen=True):
    """When and why a generation began."""

    generation: int
    wall_ms: int
    why: str


class Group(Record, frozen=True):
    """A group, or just a name that offsets are kept under.

    `protocol_type`: what its members are, "consumer" for most. `protocol`: the assignor. `leader`: the member that assigns.
    `is_assigned`: it has, in this generation. `empty_ms`: the cell's time when the last member left. `rebalances`: the latest, in
    their order."""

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
    """Its rebalances with this one, as many as are kept."""
    return (*group.rebalances, rebalance)[-GROUP_REBALANCES_KEPT:]


class Member(Record, frozen=True):
    """`instance`: the name that a static member keeps when its process starts again. `metadata`: what it told the leader."""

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
        return self.group, self.id


class Offset(Record, frozen=True):
    """The next record that a group will read of a partition. `leader_epoch`: of the last one that it has read, -1 if unknown.
    `committed_ms`: the cell's time."""

    group: str
    topic: TopicId
    partition: int
    offset: int
    leader_epoch: int
    metadata: str = ""
    committed_ms: int = 0

    @property
    def key(self) -> OffsetKey:
        return self.group, self.topic, self.partition
