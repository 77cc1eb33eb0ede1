"""Committed offsets of a classic group with at most one member. Source in Apache Kafka: OffsetMetadataManager."""

from __future__ import annotations

from loggos.protocols.kafka.errors import Code
from tests.streams.model import steps
from tests.streams.model.client import expect, expect_code
from tests.streams.model.state import Model

SESSION_MS = 1_200_000  # longer than any sequence


def group(model: Model, step: steps.Group) -> None:
    actions = {"commit": _commit, "fetch": _fetch, "fetch all": _fetch, "join": _join, "leave": _leave}
    actions[step.action](model, step, model.client.coordinator(model.group))


def _join(model: Model, step: steps.Group, node: int) -> None:
    _leave(model, step, node)
    message = {"group_id": model.group, "session_timeout_ms": SESSION_MS, "rebalance_timeout_ms": 10_000}
    message |= {"protocol_type": "model", "protocols": [{"name": "only", "metadata": b"m"}]}
    joined = model.client.request(node, "JoinGroup", message)
    if model.client.version("JoinGroup") >= 4:
        expect_code(joined.error_code, Code.MEMBER_ID_REQUIRED, "JoinGroup without a member id")
        joined = model.client.request(node, "JoinGroup", {**message, "member_id": joined.member_id})
    expect_code(joined.error_code, Code.NONE, "JoinGroup")
    expect(joined.leader == joined.member_id and len(joined.members) == 1, "JoinGroup has other members", joined)
    member = {"group_id": model.group, "member_id": joined.member_id, "generation_id": joined.generation_id}
    assigned = {"protocol_type": "model", "protocol_name": "only", "assignments": [{**member, "assignment": b"all"}]}
    synced = model.client.request(node, "SyncGroup", {**member, **assigned})
    expect((synced.error_code, synced.assignment) == (Code.NONE, b"all"), "SyncGroup has another assignment", synced)
    expect_code(model.client.request(node, "Heartbeat", member).error_code, Code.NONE, "Heartbeat")
    model.member = (joined.member_id, joined.generation_id)


def _leave(model: Model, step: steps.Group, node: int) -> None:
    if model.member:
        member = {"member_id": model.member[0]}
        response = model.client.request(node, "LeaveGroup", {"group_id": model.group, "members": [member], **member})
        expect_code(response.error_code, Code.NONE, "LeaveGroup")
        model.member = None


def _commit(model: Model, step: steps.Group, node: int) -> None:
    partition = model.partition(step)
    key = (partition.topic, partition.index)
    member, generation = model.member if model.member and step.as_member else ("", -1)
    offset = {"partition_index": partition.index, "committed_offset": step.offset, "committed_metadata": step.metadata}
    message = {"group_id": model.group, "member_id": member, "generation_id_or_member_epoch": generation}
    topic = {"name": partition.topic, "topic_id": partition.topic_id, "partitions": [offset]}
    response = model.client.request(node, "OffsetCommit", {**message, "topics": [topic]})
    expected = set() if model.exists(partition) else {Code.UNKNOWN_TOPIC_OR_PARTITION}
    if model.member and not step.as_member:
        expected.add(Code.UNKNOWN_MEMBER_ID)
    expect_code(response.topics[0].partitions[0].error_code, expected or Code.NONE, "OffsetCommit")
    if not expected:
        model.committed[key] = (step.offset, step.metadata or "")
        for producer in model.producers.values():
            if key in producer.offsets:
                producer.offsets[key] = model.committed[key]  # the later commit wins, however the transaction ends


def _fetch(model: Model, step: steps.Group, node: int) -> None:
    partition = model.partition(step)
    is_all = step.action == "fetch all"
    version = model.client.version("OffsetFetch", lowest=2 if is_all else 0, highest=9)
    asked = {"group_id": model.group, "topics": [{"name": partition.topic, "partition_indexes": [partition.index]}]}
    if is_all:
        asked["topics"] = None
    if model.member and step.as_member:
        asked |= {"member_id": model.member[0], "member_epoch": model.member[1]}
    response = model.client.request(
        node, "OffsetFetch", {**asked, "groups": [asked], "require_stable": step.require_stable}, version
    )
    answer = (response.groups or [response])[0]
    expect_code(answer.error_code, Code.NONE, "OffsetFetch")
    found = {(topic.name, each.partition_index): each for topic in answer.topics for each in topic.partitions}
    pending = {key for producer in model.producers.values() for key in producer.offsets}
    keys = set(model.committed) if is_all else {(partition.topic, partition.index)}
    expect(keys <= found.keys() <= keys | pending, "OffsetFetch lists other partitions", (found, keys))
    for key, each in found.items():
        is_unstable = step.require_stable and version >= 7 and key in pending
        expect_code(each.error_code, Code.UNSTABLE_OFFSET_COMMIT if is_unstable else Code.NONE, "OffsetFetch of a partition")
        expected = (-1, "") if is_unstable else model.committed.get(key, (-1, ""))
        expect((each.committed_offset, each.metadata) == expected, "OffsetFetch has another offset", (each, expected))
