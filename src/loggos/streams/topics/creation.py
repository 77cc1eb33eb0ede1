"""Validates requests for new topics and partitions, and turns them into commands for the metadata log. This module does no I/O.

A topic with many partitions needs several commands, and has fewer partitions until the last one is applied.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from loggos.base.limits import PARTITIONS_PER_TOPIC_MAX
from loggos.base.state_machine import Command
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.topics.changes import AddPartitions, AddPartitionsWithGoal
from loggos.streams.topics.commands import CreateTopic, CreateTopicWithGoal, Topics, topic_name_error
from loggos.streams.topics.internal_names import reserved_name_error
from loggos.streams.topics.placement import count_replicas, place_replicas
from loggos.streams.topics.settings import InvalidSettingError, check_topic_settings
from loggos.streams.topics.table_rows import Topic, TopicId

PARTITIONS_PER_COMMAND_MAX: Final = 400  # partitions created by one entry: about 4 ms to apply

Assignment = tuple[tuple[int, ...], ...]  # the nodes of each partition, the preferred leader first


class TopicSpec(NamedTuple):
    """The parameters of a request to create a topic.

    `partitions` and `replication_factor` are None for the configured defaults. `assignment` is empty if the broker is to place
    the replicas. `is_from_shipper` allows a reserved name.
    """

    name: str
    partitions: int | None = None
    replication_factor: int | None = None
    assignment: Assignment = ()
    settings: Iterable[tuple[str, str | None]] = ()
    is_from_shipper: bool = False


def plan_topic(topics: Topics, racks: Mapping[int, str], spec: TopicSpec, topic: TopicId) -> list[Command]:
    """Return the commands that create a topic, or raise KafkaError.

    `racks` covers all brokers that take replicas, live or not. `spec` must have an assignment, or both a partition count and a
    replication factor.
    """
    name, partitions, replication_factor, assignment, settings, is_from_shipper = spec
    if reason := topic_name_error(name):
        raise KafkaError(Code.INVALID_TOPIC_EXCEPTION, reason)
    if topics.named(name) is not None:
        raise KafkaError(Code.TOPIC_ALREADY_EXISTS, f"topic {name} already exists")
    why_reserved = None if is_from_shipper else reserved_name_error(name)
    if why_reserved:
        raise KafkaError(Code.INVALID_TOPIC_EXCEPTION, why_reserved)
    if assignment:
        _check_assignment(topics, assignment, racks)
    else:
        assert partitions is not None and replication_factor is not None
        _check_count(partitions)
        assignment = place_new_partitions(topics, racks, partitions, replication_factor)
    try:
        first = CreateTopic(topic, name, assignment[:PARTITIONS_PER_COMMAND_MAX], check_topic_settings(settings))
    except InvalidSettingError as error:
        raise KafkaError(Code.INVALID_CONFIG, str(error)) from None
    return [first, *_add_partition_commands(topic, PARTITIONS_PER_COMMAND_MAX, assignment[PARTITIONS_PER_COMMAND_MAX:])]


def _add_partition_commands(topic: TopicId, previous_count: int, assignment: Assignment) -> list[Command]:
    step = PARTITIONS_PER_COMMAND_MAX
    return [AddPartitions(topic, previous_count + at, assignment[at : at + step]) for at in range(0, len(assignment), step)]


def with_goal(commands: Sequence[Command], replication_factor: int, *, is_pinned: bool) -> list[Command]:
    """Return commands that create a topic or add partitions, extended by what the partition rebalancer needs to know.

    `replication_factor` is the number of replicas to reach when the cluster has enough brokers, and `is_pinned` means that a user
    chose the assignment. All nodes must support the feature level REBALANCE_LEVEL.
    """
    found: list[Command] = []
    for each in commands:
        if isinstance(each, CreateTopic):
            found.append(CreateTopicWithGoal(each.id, each.name, each.assignment, each.settings, replication_factor, is_pinned))
        else:
            assert isinstance(each, AddPartitions)
            found.append(AddPartitionsWithGoal(each.topic, each.previous_count, each.assignment, replication_factor, is_pinned))
    return found


def plan_partitions(
    topics: Topics, racks: Mapping[int, str], topic: Topic, count: int, assignment: Assignment | None = None
) -> list[Command]:
    """Return the commands that extend a topic to `count` partitions, or raise KafkaError."""
    if topic.is_internal:
        raise KafkaError(Code.INVALID_PARTITIONS, f"topic {topic.name} is internal, and always has one partition")
    more = count - topic.partitions
    if more <= 0:
        raise KafkaError(
            Code.INVALID_PARTITIONS, f"topic {topic.name} has {topic.partitions} partitions, and cannot have {count}"
        )
    _check_count(count)
    if assignment is None:
        # While nodes drain, fewer brokers may take replicas than the existing partitions use.
        replication_factor = max(min(topics.partitions[topic.id, 0].replication_factor, len(racks)), 1)
        return _add_partition_commands(topic.id, topic.partitions, place_new_partitions(topics, racks, more, replication_factor))
    if len(assignment) != more:
        raise KafkaError(
            Code.INVALID_REPLICA_ASSIGNMENT, f"{more} partitions are added, but the assignment has {len(assignment)}"
        )
    _check_assignment(topics, assignment, racks)
    return _add_partition_commands(topic.id, topic.partitions, assignment)


def place_new_partitions(topics: Topics, racks: Mapping[int, str], partitions: int, replication_factor: int) -> Assignment:
    """Choose the brokers for the replicas of new partitions.

    Raises KafkaError if there are too few for the replication factor.
    """
    if not 0 < replication_factor <= len(racks):
        advice = f"the cluster has {len(racks)} brokers, so choose 1 to {len(racks)}"
        reason = f"replication factor {replication_factor} is not possible: {advice}"
        raise KafkaError(Code.INVALID_REPLICATION_FACTOR, reason)
    down = [node for node in racks if node not in topics.brokers or topics.brokers[node].is_draining]
    if len(down) == len(racks):
        raise KafkaError(Code.BROKER_NOT_AVAILABLE, "every broker is down or shutting down: try again when one has started")
    return tuple(place_replicas(partitions, replication_factor, racks, count_replicas(topics.placed_on.counts()), down))


def _check_count(partitions: int) -> None:
    if not 0 < partitions <= PARTITIONS_PER_TOPIC_MAX:
        raise KafkaError(
            Code.INVALID_PARTITIONS, f"a topic must have 1 to {PARTITIONS_PER_TOPIC_MAX} partitions, not {partitions}"
        )


def _check_assignment(topics: Topics, assignment: Sequence[tuple[int, ...]], racks: Mapping[int, str]) -> None:
    _check_count(len(assignment))
    for number, nodes in enumerate(assignment):
        unknown = [node for node in nodes if node not in racks]
        if unknown:
            raise KafkaError(Code.INVALID_REPLICA_ASSIGNMENT, f"the cluster has no broker {unknown[0]}; it has {sorted(racks)}")
        if not nodes or len(set(nodes)) < len(nodes) or len(nodes) != len(assignment[0]):
            what = "all partitions need the same number of replicas, each on a different broker"
            raise KafkaError(Code.INVALID_REPLICA_ASSIGNMENT, f"{what}; entry {number} of the assignment is {list(nodes)}")
        if not any(node in topics.brokers for node in nodes):
            raise KafkaError(
                Code.INVALID_REPLICA_ASSIGNMENT, f"brokers {list(nodes)} are all down: a new partition needs a live one"
            )
