"""What people change about topics: more partitions, other settings, other replicas, another leader. A part of the machine on the
log, beside rules.py. Pure.

Each command names what it changes as its sender knows it: if that has changed since, it is refused, and may be sent again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandHandler, CommandRejectedError
from loggos.streams.topics.records import BrokerSettings, PartitionRow, Setting, Stall, Topic, TopicId
from loggos.streams.topics.rules import IN_MEMORY, Topics

STALLS_LEVEL: Final = 5  # the feature level from which ReportStalls may be proposed


class AddPartitions(Command, frozen=True, tag=6):
    """`had`: how many there are. `assignment`: the nodes of each further one."""

    topic: TopicId
    had: int
    assignment: tuple[tuple[int, ...], ...]


class ChangeSettings(Command, frozen=True, tag=7):
    topic: TopicId
    was: tuple[Setting, ...]
    settings: tuple[Setting, ...]


class ReassignPartition(Command, frozen=True, tag=8):
    """The partition's replicas are to be on these nodes, the preferred leader first; none: where they were before it moved.

    A node that comes begins a new leader epoch, though the leader stays: it may have had the partition before, and deleted it
    since. So nothing counts that its leader has heard of it until then."""

    topic: TopicId
    number: int
    epoch: int
    nodes: tuple[int, ...]


class ElectPreferred(Command, frozen=True, tag=9):
    """Each partition that still has this epoch is led by its preferred leader, if that may lead. Gives how many changed."""

    partitions: tuple[tuple[TopicId, int, int], ...]


class ElectUnclean(Command, frozen=True, tag=10):
    """Nobody in sync is left: another replica leads, and what it lacks is lost."""

    topic: TopicId
    number: int
    epoch: int


class DeleteBefore(Command, frozen=True, tag=11):
    """What the partition has before this offset is to go. By its leader, who knows that the offset is there."""

    topic: TopicId
    number: int
    leader_epoch: int
    offset: int


class ChangeBrokerSettings(Command, frozen=True, tag=12):
    """One broker has these settings in the place of others, or all of them: `node` is 0 then."""

    node: int
    was: tuple[Setting, ...]
    settings: tuple[Setting, ...]


class ReportStalls(Command, frozen=True, tag=19):
    """The leader reports why followers make no progress. This only informs operators: no rule depends on it."""

    topic: TopicId
    number: int
    leader_epoch: int
    stalls: tuple[Stall, ...]


class TopicChanges:
    """The rules."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self.rules: Mapping[type[Command], CommandHandler] = {
            AddPartitions: self._add_partitions,
            ChangeSettings: self._change_settings,
            ChangeBrokerSettings: self._change_broker_settings,
            ReassignPartition: self._reassign,
            ElectPreferred: self._elect_preferred,
            ElectUnclean: self._elect_unclean,
            DeleteBefore: self._delete_before,
            ReportStalls: self._report_stalls,
        }

    def _topic(self, topic: TopicId) -> Topic:
        found = self._topics.topics.get(topic)
        if found is None:
            raise CommandRejectedError("there is no such topic")
        return found

    def _partition(self, topic: TopicId, number: int, epoch: int) -> PartitionRow:
        found = self._topics.partitions.get((topic, number))
        if found is None or found.epoch != epoch:
            raise CommandRejectedError("the partition has changed since")
        return found

    def _add_partitions(self, command: AddPartitions, index: Index, stamps: Stamps) -> int:
        topic = self._topic(command.topic)
        if topic.partitions != command.had:
            raise CommandRejectedError(f"topic {topic.name} has {topic.partitions} partitions by now")
        self._topics.check_assignment(command.assignment)
        self._topics.topics.put(replace(topic, partitions=topic.partitions + len(command.assignment)))
        self._topics.create_partitions(topic.id, topic.partitions, command.assignment)
        return topic.partitions + len(command.assignment)

    def _change_settings(self, command: ChangeSettings, index: Index, stamps: Stamps) -> int:
        topic = self._topic(command.topic)
        if topic.settings != command.was:
            raise CommandRejectedError(f"the settings of topic {topic.name} have changed since")
        if (IN_MEMORY in topic.settings) != (IN_MEMORY in command.settings):
            raise CommandRejectedError(f"{IN_MEMORY.name} is chosen when a topic is made: make another one")
        self._topics.topics.put(replace(topic, settings=command.settings))
        return 0

    def _change_broker_settings(self, command: ChangeBrokerSettings, index: Index, stamps: Stamps) -> int:
        found = self._topics.broker_settings.get(command.node)
        if (found.settings if found is not None else ()) != command.was:
            raise CommandRejectedError("the settings of brokers have changed since")
        if command.settings:
            self._topics.broker_settings.put(BrokerSettings(command.node, command.settings))
        elif found is not None:
            self._topics.broker_settings.drop(command.node)
        return 0

    def _reassign(self, command: ReassignPartition, index: Index, stamps: Stamps) -> int:
        partition = self._partition(command.topic, command.number, command.epoch)
        if not command.nodes and not partition.is_reassigning:
            raise CommandRejectedError("the partition does not move")
        before = tuple([node for node in partition.replicas if node not in partition.adding])
        nodes = command.nodes or before
        if len(set(nodes)) != len(nodes):
            raise CommandRejectedError("a partition has replicas on nodes of their own")
        removing = tuple([node for node in before if node not in nodes])
        replicas = (*nodes, *removing)
        isr = tuple([replica for replica in partition.isr if replica.node in replicas])
        if not isr:
            raise CommandRejectedError("none of the replicas that would be left is in sync")
        adding = tuple([node for node in nodes if node not in before])
        changed = replace(partition, replicas=replicas, isr=isr, adding=adding, removing=removing, epoch=partition.epoch + 1)
        if self._topics.has_leader(partition) and not set(replicas) <= set(partition.replicas):
            changed = self._topics.with_leader(changed, partition.leader, isr)
        changed = self._topics.elect(changed) or changed
        if changed.leader and changed.leader not in replicas:
            raise CommandRejectedError("none of the replicas that would be left can lead")
        self._topics.partitions.put(changed)
        return 0

    def _elect_preferred(self, command: ElectPreferred, index: Index, stamps: Stamps) -> int:
        changed = 0
        for topic, number, epoch in command.partitions:
            partition = self._topics.partitions.get((topic, number))
            if partition is not None and partition.epoch == epoch and self._topics.can_elect_preferred(partition):
                self._topics.partitions.put(self._topics.with_leader(partition, partition.replicas[0], partition.isr))
                changed += 1
        return changed

    def _elect_unclean(self, command: ElectUnclean, index: Index, stamps: Stamps) -> int:
        partition = self._partition(command.topic, command.number, command.epoch)
        live = [node for node in partition.replicas if node in self._topics.brokers]
        if self._topics.has_leader(partition) or not live:
            raise CommandRejectedError("the partition has a leader" if live else "no replica is there")
        self._topics.partitions.put(self._topics.elect(partition) or self._topics.with_leader(partition, live[0], []))
        return 0

    def _report_stalls(self, command: ReportStalls, index: Index, stamps: Stamps) -> int:
        partition = self._topics.partitions.get((command.topic, command.number))
        if partition is None or partition.leader_epoch != command.leader_epoch:
            raise CommandRejectedError("the partition has another leader by now")
        self._topics.partitions.put(replace(partition, stalls=command.stalls))
        return 0

    def _delete_before(self, command: DeleteBefore, index: Index, stamps: Stamps) -> int:
        partition = self._topics.partitions.get((command.topic, command.number))
        if partition is None or partition.leader_epoch != command.leader_epoch:
            raise CommandRejectedError("the partition has another leader by now")
        if command.offset > partition.start:
            self._topics.partitions.put(replace(partition, start=command.offset))
        return max(partition.start, command.offset)
