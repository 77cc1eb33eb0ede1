"""Handles the admin requests about partitions: leader elections, reassignments, log sizes, leader epochs and DeleteRecords."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from enum import IntEnum
from itertools import islice
from typing import Any, Final

from loggos.base.limits import ELECTIONS_PER_COMMAND_MAX
from loggos.base.state_machine import Command
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.protocols.kafka.topic_config import DELETE
from loggos.streams.broker import Broker
from loggos.streams.kafka.apis import Api, Request, Response
from loggos.streams.kafka.audit import audited
from loggos.streams.replicas.partition import LocalReplica as Replica
from loggos.streams.replicas.watermark_and_truncation import LeaderEpoch
from loggos.streams.topics.changes import DeleteBefore, ElectPreferred, ElectUnclean, ReassignPartition
from loggos.streams.topics.table_rows import PartitionRow

HIGH_WATERMARK: Final = -1  # in place of an offset in DeleteRecords
AUDITED_PARTITIONS_MAX: Final = 100  # that the audit line of an election names; it counts them all
DONE: Final = {"error_code": Code.NONE, "error_message": None}


class ElectionType(IntEnum):
    """The election type of an ElectLeaders request."""

    PREFERRED = 0
    UNCLEAN = 1


def _row(broker: Broker, name: str, number: int) -> PartitionRow:
    """Return the metadata of partition `number` of the topic `name`. Raises KafkaError if there is no such partition."""
    topic = broker.topics.named(name)
    row: PartitionRow | None = broker.topics.partitions.get((topic.id, number)) if topic is not None else None
    if row is None:
        raise KafkaError(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {number} of topic {name}")
    return row


# --- elections ---------------------------------------------------------------------------------------------------------------


async def elect_leaders(broker: Broker, request: Request) -> Response:
    """Handle ElectLeaders. A request without partitions covers all of them, and omits those that needed no election."""
    message = request.message
    names = {topic.id: topic.name for topic in broker.topics.topics}
    if message.election_type not in list(ElectionType):
        return {"error_code": Code.INVALID_REQUEST, "replica_election_results": []}
    if message.topic_partitions is None:
        asked = [(names[row.topic], row.number) for row in broker.topics.partitions]
    else:
        asked = [(each.topic, number) for each in message.topic_partitions for number in each.partitions]
    answers: dict[tuple[str, int], dict[str, Any]] = {}
    commands: dict[tuple[str, int], PartitionRow] = {}
    for key in asked:
        try:
            commands[key] = _check_electable(broker, _row(broker, *key), ElectionType(message.election_type))
        except KafkaError as failure:
            if message.topic_partitions is not None or failure.code != Code.ELECTION_NOT_NEEDED:
                answers[key] = {"error_code": failure.code, "error_message": failure.reason}
    election = ElectionType(message.election_type)
    partitions = " ".join([f"{name}/{number}" for name, number in islice(commands, AUDITED_PARTITIONS_MAX)])
    action = f"elect {election.name.lower()} leaders"
    try:
        with audited(request, action, changes_nothing=not commands, count=len(commands), partitions=partitions):
            await broker.execute(list(_elections(commands.values(), election)), Code.ELECTION_NOT_NEEDED)
        answers |= dict.fromkeys(commands, DONE)
    except KafkaError as failure:
        answers |= {key: {"error_code": failure.code, "error_message": failure.reason} for key in commands}
    topics: dict[str, list[dict[str, Any]]] = {}
    for (name, number), answer in sorted(answers.items()):
        topics.setdefault(name, []).append({"partition_id": number, **answer})
    return {"replica_election_results": [{"topic": name, "partition_result": found} for name, found in topics.items()]}


def _check_electable(broker: Broker, row: PartitionRow, election: ElectionType) -> PartitionRow:
    """Return the partition's metadata `row` if this type of election is needed and possible. Raises KafkaError otherwise."""
    topics = broker.topics
    if election is ElectionType.UNCLEAN:
        if topics.has_leader(row):
            raise KafkaError(Code.ELECTION_NOT_NEEDED, f"the partition already has a leader, broker {row.leader}")
        if not any(node in topics.brokers for node in row.replicas):
            raise KafkaError(Code.ELIGIBLE_LEADERS_NOT_AVAILABLE, "all replicas of the partition are offline")
    elif topics.has_leader(row) and row.leader == topics.preferred_leader(row):
        raise KafkaError(Code.ELECTION_NOT_NEEDED, f"the preferred leader, broker {row.leader}, already leads")
    elif not topics.can_elect_preferred(row):
        raise KafkaError(Code.PREFERRED_LEADER_NOT_AVAILABLE, f"the preferred broker {row.replicas[0]} is offline or not in sync")
    return row


def _elections(rows: Iterable[PartitionRow], election: ElectionType) -> Iterable[Command]:
    named = [(row.topic, row.number, row.epoch) for row in rows]
    if election is ElectionType.UNCLEAN:
        return [ElectUnclean(*each) for each in named]
    step = ELECTIONS_PER_COMMAND_MAX
    return [ElectPreferred(tuple(named[first : first + step])) for first in range(0, len(named), step)]


# --- reassignments --------------------------------------------------------------------------------------------------------------


async def alter_reassignments(broker: Broker, request: Request) -> Response:
    """Handle AlterPartitionReassignments."""
    may_change = request.message.allow_replication_factor_change
    moves = [(topic.name, one) for topic in request.message.topics for one in topic.partitions]
    answers = await asyncio.gather(*[_reassign(broker, request, name, one, may_change) for name, one in moves])
    topics: dict[str, list[dict[str, Any]]] = {topic.name: [] for topic in request.message.topics}
    for (name, one), answer in zip(moves, answers, strict=True):
        topics[name].append({"partition_index": one.partition_index, **answer})
    return {
        "allow_replication_factor_change": may_change,
        "error_message": None,
        "responses": [{"name": name, "partitions": found} for name, found in topics.items()],
    }


async def _reassign(broker: Broker, request: Request, name: str, asked: Any, may_change: bool) -> dict[str, Any]:
    """Start the reassignment of one partition, or cancel the one in progress if `asked.replicas` is null.

    Return its result fields.

    `may_change` allows the replication factor to change.
    """
    try:
        row = _row(broker, name, asked.partition_index)
        nodes = tuple(asked.replicas or ())
        if asked.replicas is None:
            if not row.is_reassigning:
                raise KafkaError(Code.NO_REASSIGNMENT_IN_PROGRESS, "the partition has no reassignment in progress")
        else:
            _check_assignment(broker, row, nodes, may_change)
        action = "reassign partition" if nodes else "cancel reassignment"
        with audited(request, action, topic=name, partition=row.number, replicas=list(nodes)):
            await broker.execute([ReassignPartition(row.topic, row.number, row.epoch, nodes)], Code.INVALID_REPLICA_ASSIGNMENT)
    except KafkaError as failure:
        return {"error_code": failure.code, "error_message": failure.reason}
    return DONE


def _check_assignment(broker: Broker, row: PartitionRow, nodes: tuple[int, ...], may_change: bool) -> None:
    if not nodes or len(set(nodes)) < len(nodes):
        raise KafkaError(Code.INVALID_REPLICA_ASSIGNMENT, "a partition needs at least one replica, each on a different broker")
    known = broker.racks()  # as in Kafka, a reassignment waits for a broker that is down
    unknown = [node for node in nodes if node not in known]
    if unknown:
        raise KafkaError(Code.INVALID_REPLICA_ASSIGNMENT, f"the cluster has no broker {unknown[0]}; it has {sorted(known)}")
    live = broker.topics.brokers
    down = [node for node in nodes if node in row.replicas and node not in row.adding and node not in live]
    if down and len(nodes) - len(down) < sum(node in live for node in row.in_sync):  # only added replicas are waited for
        reason = f"broker {down[0]} is down, so fewer replicas would be in sync than are now: start it first, or keep another one"
        raise KafkaError(Code.INVALID_REPLICA_ASSIGNMENT, reason)
    had = len(row.replicas) - len(row.adding)
    if not may_change and len(nodes) != had:
        raise KafkaError(
            Code.INVALID_REPLICATION_FACTOR, f"the partition has {had} replicas, and the request forbids changing that"
        )


def list_reassignments(broker: Broker, request: Request) -> Response:
    """Handle ListPartitionReassignments."""
    asked = request.message.topics
    wanted = None if asked is None else {(each.name, number) for each in asked for number in each.partition_indexes}
    names = {topic.id: topic.name for topic in broker.topics.topics}
    topics: dict[str, list[dict[str, Any]]] = {}
    for row in broker.topics.partitions:
        name = names[row.topic]
        if row.is_reassigning and (wanted is None or (name, row.number) in wanted):
            nodes = {"replicas": row.replicas, "adding_replicas": row.adding, "removing_replicas": row.removing}
            topics.setdefault(name, []).append({"partition_index": row.number, **nodes})
    return {"error_message": None, "topics": [{"name": name, "partitions": found} for name, found in topics.items()]}


# --- local replicas -------------------------------------------------------------------------------------------------------------


async def describe_log_dirs(broker: Broker, request: Request) -> Response:
    """Handle DescribeLogDirs. A node has one directory, which holds all its replicas."""
    asked = request.message.topics
    wanted = None if asked is None else {(each.topic, number) for each in asked for number in each.partitions}
    topics: dict[str, list[dict[str, Any]]] = {}
    for (topic_id, number), replica in broker.partitions.items():
        topic = broker.topics.topics.get(topic_id)
        if topic is not None and (wanted is None or (topic.name, number) in wanted):
            size = {"partition_index": number, "partition_size": replica.log.size, "offset_lag": 0, "is_future_key": False}
            topics.setdefault(topic.name, []).append(size)
    disk = broker.context.env.disk
    directory = {
        "log_dir": broker.context.config.data,
        "topics": [{"name": name, "partitions": found} for name, found in topics.items()],
        "total_bytes": await disk.volume_bytes(),
        "usable_bytes": await disk.free_bytes(),
    }
    return {"results": [directory]}


def _leader_replica(broker: Broker, name: str, number: int, epoch: int = -1) -> Replica:
    """Return the local replica if it is the leader in `epoch` (-1 for any). Raises KafkaError otherwise."""
    row = _row(broker, name, number)
    replica = broker.partitions.get(row.key)
    if replica is None or replica.leader_state is None:
        raise KafkaError(Code.NOT_LEADER_OR_FOLLOWER, "this broker is not the partition's leader")
    if epoch >= 0 and epoch != replica.leader_state.epoch:
        code = Code.FENCED_LEADER_EPOCH if epoch < replica.leader_state.epoch else Code.UNKNOWN_LEADER_EPOCH
        raise KafkaError(code, f"the partition's leader epoch is {replica.leader_state.epoch}")
    return replica


async def delete_records(broker: Broker, request: Request) -> Response:
    """Handle DeleteRecords. The offset -1 stands for the high watermark."""
    topics = []
    for asked in request.message.topics:
        found = [await _delete_before(broker, request, asked.name, one.partition_index, one.offset) for one in asked.partitions]
        topics.append({"name": asked.name, "partitions": found})
    return {"topics": topics}


async def _delete_before(broker: Broker, request: Request, name: str, number: int, offset: int) -> dict[str, Any]:
    try:
        replica = _leader_replica(broker, name, number)
        assert replica.leader_state is not None
        if DELETE not in replica.log.settings.cleanup_policy:
            raise KafkaError(Code.POLICY_VIOLATION, f"topic {name} is compacted, so records cannot be deleted by offset")
        offset = replica.leader_state.watermark if offset == HIGH_WATERMARK else offset
        if not 0 <= offset <= replica.leader_state.watermark:
            raise KafkaError(Code.OFFSET_OUT_OF_RANGE, f"offset {offset} is negative or above the high watermark")
        command = DeleteBefore(*replica.row.key, replica.leader_state.epoch, offset)
        # Kafka Streams repeats its request every 30 s, also when there is nothing to delete.
        is_repeated = offset <= replica.log.start
        with audited(request, "delete records", changes_nothing=is_repeated, topic=name, partition=number, before=offset):
            await broker.execute([command], Code.NOT_LEADER_OR_FOLLOWER)
    except KafkaError as failure:
        return {"partition_index": number, "low_watermark": -1, "error_code": failure.code}
    return {"partition_index": number, "low_watermark": replica.log.start}


def offset_for_leader_epoch(broker: Broker, request: Request) -> Response:
    """Handle OffsetForLeaderEpoch, by which a consumer detects that records that it has read were truncated (KIP-320)."""
    topics = []
    for asked in request.message.topics:
        found = []
        for one in asked.partitions:
            try:
                replica = _leader_replica(broker, asked.topic, one.partition, one.current_leader_epoch)
                assert replica.leader_state is not None
                present = LeaderEpoch(replica.leader_state.epoch, replica.leader_state.epoch_start)
                epoch, end = epoch_end(replica.log.epochs, present, replica.log.end, one.leader_epoch)
                if end >= 0:
                    end = max(end, replica.log.start)  # as in Kafka, no epoch ends among deleted records
                found.append({"partition": one.partition, "leader_epoch": epoch, "end_offset": end})
            except KafkaError as failure:
                found.append({"partition": one.partition, "error_code": failure.code, "leader_epoch": -1, "end_offset": -1})
        topics.append({"topic": asked.topic, "partitions": found})
    return {"topics": topics}


def epoch_end(written: Iterable[LeaderEpoch], present: LeaderEpoch, end: int, wanted: int) -> tuple[int, int]:
    """Return the latest leader epoch that is not after `wanted` and its end offset, or (-1, -1) if `wanted` is unknown.

    `written` are the epochs that have records, `present` is the current epoch, which may have none yet, and `end` is the log end
    offset.
    """
    if not 0 <= wanted <= present.number:
        return -1, -1
    known = [*[epoch for epoch in written if epoch.number < present.number], present]
    before = [epoch.number for epoch in known if epoch.number <= wanted]
    after = [epoch.start for epoch in known if epoch.number > wanted]
    return before[-1] if before else wanted, after[0] if after else end


APIS = (
    Api("ElectLeaders", range(3), elect_leaders),
    Api("AlterPartitionReassignments", range(2), alter_reassignments),
    Api("ListPartitionReassignments", range(1), list_reassignments),
    Api("DeleteRecords", range(3), delete_records),
    Api("DescribeLogDirs", range(6), describe_log_dirs),
    Api("OffsetForLeaderEpoch", range(5), offset_for_leader_epoch),
)
