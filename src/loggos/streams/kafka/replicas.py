"""Where partitions lie, who leads them and how much they hold: elections, moves, sizes, epochs, and old records that go."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from enum import IntEnum
from typing import Any, Final

from loggos.base.limits import ELECTIONS_PER_COMMAND_MAX
from loggos.base.machine import Command
from loggos.streams.broker import Broker
from loggos.streams.errors import Code, Wrong
from loggos.streams.kafka.apis import Answer, Api, Ask
from loggos.streams.replicas.partition import Partition as Replica
from loggos.streams.replicas.rules import Epoch
from loggos.streams.topics.changes import AcceptLoss, DeleteBefore, Move, Prefer
from loggos.streams.topics.records import Partition
from loggos.streams.topics.settings import DELETE

ALL_SAFE: Final = -1  # in the place of an offset
DONE: Final = {"error_code": Code.NONE, "error_message": None}


class Election(IntEnum):
    PREFERRED = 0
    UNCLEAN = 1


def _row(broker: Broker, name: str, number: int) -> Partition:
    """Wrong: there is no such partition."""
    topic = broker.topics.named(name)
    row: Partition | None = broker.topics.partitions.get((topic.id, number)) if topic is not None else None
    if row is None:
        raise Wrong(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no partition {number} of a topic {name}")
    return row


# --- elections ---------------------------------------------------------------------------------------------------------------


async def elect_leaders(broker: Broker, ask: Ask) -> Answer:
    """None named: every partition, of which those are answered that got another leader."""
    message, names = ask.message, {topic.id: topic.name for topic in broker.topics.topics}
    if message.election_type not in list(Election):
        return {"error_code": Code.INVALID_REQUEST, "replica_election_results": []}
    if message.topic_partitions is None:
        asked = [(names[row.topic], row.number) for row in broker.topics.partitions]
    else:
        asked = [(each.topic, number) for each in message.topic_partitions for number in each.partitions]
    answers: dict[tuple[str, int], dict[str, Any]] = {}
    commands: dict[tuple[str, int], Partition] = {}
    for key in asked:
        try:
            commands[key] = _to_elect(broker, _row(broker, *key), Election(message.election_type))
        except Wrong as wrong:
            if message.topic_partitions is not None or wrong.code != Code.ELECTION_NOT_NEEDED:
                answers[key] = {"error_code": wrong.code, "error_message": wrong.why}
    try:
        await broker.do(list(_elections(commands.values(), Election(message.election_type))), Code.ELECTION_NOT_NEEDED)
        answers |= dict.fromkeys(commands, DONE)
    except Wrong as wrong:
        answers |= {key: {"error_code": wrong.code, "error_message": wrong.why} for key in commands}
    topics: dict[str, list[dict[str, Any]]] = {}
    for (name, number), answer in sorted(answers.items()):
        topics.setdefault(name, []).append({"partition_id": number, **answer})
    return {"replica_election_results": [{"topic": name, "partition_result": found} for name, found in topics.items()]}


def _to_elect(broker: Broker, row: Partition, election: Election) -> Partition:
    """Wrong: nobody else is to lead it."""
    topics = broker.topics
    if election is Election.UNCLEAN:
        if topics.is_led(row):
            raise Wrong(Code.ELECTION_NOT_NEEDED, f"broker {row.leader} leads it")
        if not any(node in topics.brokers for node in row.replicas):
            raise Wrong(Code.ELIGIBLE_LEADERS_NOT_AVAILABLE, "none of its replicas is there")
    elif topics.is_led(row) and row.leader == row.replicas[0]:
        raise Wrong(Code.ELECTION_NOT_NEEDED, f"its preferred leader, broker {row.leader}, leads it")
    elif not topics.may_prefer(row):
        raise Wrong(Code.PREFERRED_LEADER_NOT_AVAILABLE, f"broker {row.replicas[0]}, which is preferred, is away or not in sync")
    return row


def _elections(rows: Iterable[Partition], election: Election) -> Iterable[Command]:
    named = [(row.topic, row.number, row.epoch) for row in rows]
    if election is Election.UNCLEAN:
        return [AcceptLoss(*each) for each in named]
    step = ELECTIONS_PER_COMMAND_MAX
    return [Prefer(tuple(named[first : first + step])) for first in range(0, len(named), step)]


# --- moves -------------------------------------------------------------------------------------------------------------------


async def move_partitions(broker: Broker, ask: Ask) -> Answer:
    may_change = ask.message.allow_replication_factor_change
    moves = [(topic.name, one) for topic in ask.message.topics for one in topic.partitions]
    answers = await asyncio.gather(*[_move(broker, name, one, may_change) for name, one in moves])
    topics: dict[str, list[dict[str, Any]]] = {topic.name: [] for topic in ask.message.topics}
    for (name, one), answer in zip(moves, answers, strict=True):
        topics[name].append({"partition_index": one.partition_index, **answer})
    return {
        "allow_replication_factor_change": may_change,
        "error_message": None,
        "responses": [{"name": name, "partitions": found} for name, found in topics.items()],
    }


async def _move(broker: Broker, name: str, asked: Any, may_change: bool) -> dict[str, Any]:
    """No nodes: call off the move that is under way."""
    try:
        row = _row(broker, name, asked.partition_index)
        nodes = tuple(asked.replicas or ())
        if asked.replicas is None:
            if not row.moves:
                raise Wrong(Code.NO_REASSIGNMENT_IN_PROGRESS, "the partition does not move")
        else:
            _refuse_bad(broker, row, nodes, may_change)
        await broker.do([Move(row.topic, row.number, row.epoch, nodes)], Code.INVALID_REPLICA_ASSIGNMENT)
    except Wrong as wrong:
        return {"error_code": wrong.code, "error_message": wrong.why}
    return DONE


def _refuse_bad(broker: Broker, row: Partition, nodes: tuple[int, ...], may_change: bool) -> None:
    if not nodes or len(set(nodes)) < len(nodes):
        raise Wrong(Code.INVALID_REPLICA_ASSIGNMENT, "a partition has at least one replica, and each on a node of its own")
    known = broker.racks()  # as in Kafka, a reassignment waits for a broker that is down
    unknown = [node for node in nodes if node not in known]
    if unknown:
        raise Wrong(Code.INVALID_REPLICA_ASSIGNMENT, f"the cluster has no broker {unknown[0]}; it has {sorted(known)}")
    live = broker.topics.brokers
    down = [node for node in nodes if node in row.replicas and node not in row.adding and node not in live]
    if down and len(nodes) - len(down) < sum(node in live for node in row.in_sync):  # only added replicas are waited for
        why = f"broker {down[0]} is down, so fewer replicas would be in sync than are now: start it first, or keep another one"
        raise Wrong(Code.INVALID_REPLICA_ASSIGNMENT, why)
    had = len(row.replicas) - len(row.adding)
    if not may_change and len(nodes) != had:
        raise Wrong(Code.INVALID_REPLICATION_FACTOR, f"the partition has {had} replicas, and the request forbids to change that")


def list_moves(broker: Broker, ask: Ask) -> Answer:
    asked = ask.message.topics
    wanted = None if asked is None else {(each.name, number) for each in asked for number in each.partition_indexes}
    names = {topic.id: topic.name for topic in broker.topics.topics}
    topics: dict[str, list[dict[str, Any]]] = {}
    for row in broker.topics.partitions:
        name = names[row.topic]
        if row.moves and (wanted is None or (name, row.number) in wanted):
            nodes = {"replicas": row.replicas, "adding_replicas": row.adding, "removing_replicas": row.removing}
            topics.setdefault(name, []).append({"partition_index": row.number, **nodes})
    return {"error_message": None, "topics": [{"name": name, "partitions": found} for name, found in topics.items()]}


# --- what this node has ------------------------------------------------------------------------------------------------------


async def describe_directories(broker: Broker, ask: Ask) -> Answer:
    """One directory, with the replicas that lie in it."""
    asked = ask.message.topics
    wanted = None if asked is None else {(each.topic, number) for each in asked for number in each.partitions}
    topics: dict[str, list[dict[str, Any]]] = {}
    for (topic_id, number), replica in broker.partitions.items():
        topic = broker.topics.topics.get(topic_id)
        if topic is not None and (wanted is None or (topic.name, number) in wanted):
            size = {"partition_index": number, "partition_size": replica.log.size, "offset_lag": 0, "is_future_key": False}
            topics.setdefault(topic.name, []).append(size)
    disk = broker.site.world.disk
    directory = {
        "log_dir": broker.site.config.data,
        "topics": [{"name": name, "partitions": found} for name, found in topics.items()],
        "total_bytes": await disk.volume_bytes(),
        "usable_bytes": await disk.free_bytes(),
    }
    return {"results": [directory]}


def _led_here(broker: Broker, name: str, number: int, epoch: int = -1) -> Replica:
    """`epoch`: of its leader, as the client knows it; -1: it does not say. Wrong: another broker leads it, or in another one."""
    row = _row(broker, name, number)
    replica = broker.partitions.get(row.key)
    if replica is None or replica.leading is None:
        raise Wrong(Code.NOT_LEADER_OR_FOLLOWER, "another broker leads it")
    if 0 <= epoch != replica.leading.epoch:
        code = Code.FENCED_LEADER_EPOCH if epoch < replica.leading.epoch else Code.UNKNOWN_LEADER_EPOCH
        raise Wrong(code, f"its leader epoch is {replica.leading.epoch}")
    return replica


async def delete_records(broker: Broker, ask: Ask) -> Answer:
    """Up to an offset, or all that is safe (-1)."""
    topics = []
    for asked in ask.message.topics:
        found = [await _delete_before(broker, asked.name, one.partition_index, one.offset) for one in asked.partitions]
        topics.append({"name": asked.name, "partitions": found})
    return {"topics": topics}


async def _delete_before(broker: Broker, name: str, number: int, offset: int) -> dict[str, Any]:
    try:
        replica = _led_here(broker, name, number)
        assert replica.leading is not None
        if DELETE not in replica.log.settings.cleanup_policy:
            raise Wrong(Code.POLICY_VIOLATION, f"topic {name} is compacted: nothing is deleted by its offset")
        offset = replica.leading.watermark if offset == ALL_SAFE else offset
        if not 0 <= offset <= replica.leading.watermark:
            raise Wrong(Code.OFFSET_OUT_OF_RANGE, f"offset {offset} is not safe yet")
        await broker.do([DeleteBefore(*replica.row.key, replica.leading.epoch, offset)], Code.NOT_LEADER_OR_FOLLOWER)
    except Wrong as wrong:
        return {"partition_index": number, "low_watermark": -1, "error_code": wrong.code}
    return {"partition_index": number, "low_watermark": replica.log.start}


def epoch_ends(broker: Broker, ask: Ask) -> Answer:
    """How far a leader epoch came: a client that read beyond that has read what is no more."""
    topics = []
    for asked in ask.message.topics:
        found = []
        for one in asked.partitions:
            try:
                replica = _led_here(broker, asked.topic, one.partition, one.current_leader_epoch)
                assert replica.leading is not None
                present = Epoch(replica.leading.epoch, replica.leading.epoch_start)
                epoch, end = epoch_end(replica.log.epochs, present, replica.log.end, one.leader_epoch)
                if end >= 0:
                    end = max(end, replica.log.start)  # as in Kafka, no epoch ends among deleted records
                found.append({"partition": one.partition, "leader_epoch": epoch, "end_offset": end})
            except Wrong as wrong:
                found.append({"partition": one.partition, "error_code": wrong.code, "leader_epoch": -1, "end_offset": -1})
        topics.append({"topic": asked.topic, "partitions": found})
    return {"topics": topics}


def epoch_end(written: Iterable[Epoch], present: Epoch, end: int, wanted: int) -> tuple[int, int]:
    """The newest epoch that is not after the wanted one, and where the next one begins; -1 and -1: nothing is known of it.
    `written`: those that have records; the present one may have none yet."""
    if not 0 <= wanted <= present.number:
        return -1, -1
    known = [*[epoch for epoch in written if epoch.number < present.number], present]
    before = [epoch.number for epoch in known if epoch.number <= wanted]
    after = [epoch.start for epoch in known if epoch.number > wanted]
    return before[-1] if before else wanted, after[0] if after else end


APIS = (
    Api("ElectLeaders", range(3), elect_leaders),
    Api("AlterPartitionReassignments", range(2), move_partitions),
    Api("ListPartitionReassignments", range(1), list_moves),
    Api("DeleteRecords", range(3), delete_records),
    Api("DescribeLogDirs", range(1, 5), describe_directories),
    Api("OffsetForLeaderEpoch", range(2, 5), epoch_ends),
)
