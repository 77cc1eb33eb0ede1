"""The model of a cluster: its topics, producers and consumer group, and the client that reaches it."""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.streams.model.client import Client
from tests.streams.model.differences import Difference
from tests.streams.model.partition import Partition
from tests.streams.model.steps import OnPartition, OnTopic

UNKNOWN_ID = b"no such topic id"
Offsets = dict[tuple[str, int], tuple[int, str]]  # offset and metadata, by topic and partition


@dataclass
class Topic:
    name: str
    id: bytes = UNKNOWN_ID
    config: dict[str, str] = field(default_factory=dict)
    partitions: list[Partition] = field(default_factory=list)


@dataclass
class Producer:
    """The model of an idempotent or transactional producer.

    `sequences` holds the next sequence number by topic name and partition. As in a real client, they survive when a topic is
    re-created. `state` is the transaction's state at the coordinator.
    """

    id: int
    epoch: int
    transactional_id: str | None = None
    is_v2: bool = False
    sequences: dict[tuple[str, int], int] = field(default_factory=dict)
    state: str = "Empty"
    partitions: list[Partition] = field(default_factory=list)
    offsets: Offsets = field(default_factory=dict)


@dataclass
class Model:
    """The expected state of the cluster under test.

    All names start with `prefix`, so that sequences can share a broker. `member` is the id and generation of the consumer group's
    member.
    """

    client: Client
    prefix: str
    live: list[int]
    topics: dict[str, Topic] = field(default_factory=dict)
    producers: dict[str, Producer] = field(default_factory=dict)
    committed: Offsets = field(default_factory=dict)
    member: tuple[str, int] | None = None
    barriers: int = 0
    restarted_ms: int = 0

    @property
    def group(self) -> str:
        return f"{self.prefix}group"

    def now_ms(self) -> int:
        return self.client.cluster.now_ms()

    def differs(self, difference: Difference) -> bool:
        return difference.applies_to(self.client.cluster.system)

    def topic(self, step: OnTopic) -> Topic:
        """Return the topic that a step selects. A topic that does not exist is represented by one without partitions."""
        topics = list(self.topics.values())
        return topics[step.topic % len(topics)] if topics and step.topic >= 0 else Topic(f"{self.prefix}missing")

    def partition(self, step: OnPartition) -> Partition:
        topic = self.topic(step)
        if topic.partitions and step.partition >= 0:
            return topic.partitions[step.partition % len(topic.partitions)]
        return Partition(topic.name, topic.id, 99, {}, self.live[0])

    def partitions(self) -> list[Partition]:
        return [partition for topic in self.topics.values() for partition in topic.partitions]

    def exists(self, partition: Partition) -> bool:
        return partition in self.partitions()

    def neighbours(self, partition: Partition) -> list[Partition]:
        """Return the partition, followed by the other partitions of its topic that have the same leader."""
        others = [each for each in self.partitions() if (each.topic, each.leader) == (partition.topic, partition.leader)]
        return [partition, *[each for each in others if each is not partition and self.exists(partition)]]

    def allow_background_work(self) -> None:
        for partition in self.partitions():
            partition.allow_background_work(self.now_ms())
