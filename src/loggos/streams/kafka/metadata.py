"""Handles Metadata, DescribeCluster, DescribeTopicPartitions and DescribeQuorum."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from loggos.base.errors import NotReadyError
from loggos.node.membership.nodes import current_nodes
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.protocols.kafka.schema import UUID_BYTES
from loggos.security.log_topics import LOG_TOPIC_PREFIX
from loggos.streams.broker import Broker
from loggos.streams.cluster_id import kafka_cluster_id
from loggos.streams.kafka.addresses import BrokerEndpoint, broker_endpoints
from loggos.streams.kafka.apis import Api, Request, Response
from loggos.streams.kafka.audit import audited
from loggos.streams.topics.commands import topic_name_error
from loggos.streams.topics.creation import TopicSpec
from loggos.streams.topics.internal_names import METADATA_TOPIC, OFFSETS_TOPIC, reserved_name_error
from loggos.streams.topics.table_rows import PartitionRow, Topic

KAFKA_PARTITIONS_PER_PAGE_MAX: Final = 2_000  # per response, as Apache Kafka's max.request.partition.size.limit
LEADER_POLL_MS: Final = 10
FIRST_BROKER_WAIT_MS: Final = 3_000  # how long a request for metadata waits while no broker is registered
_NO_ID: Final = bytes(UUID_BYTES)
_NOT_REQUESTED: Final = -(1 << 31)
NULL_NAMES_FROM: Final = 12  # the first Metadata version in which a topic's name may be null
_BROKERS: Final = 1  # DescribeCluster's endpoint type for brokers


def _bits(*operations: int) -> int:
    return sum([1 << operation for operation in operations])


TOPIC_OPERATIONS: Final = _bits(3, 4, 5, 6, 7, 8, 10, 11)  # read, write, create, delete, alter, describe, configs
CLUSTER_OPERATIONS: Final = _bits(5, 7, 8, 9, 10, 11, 12)  # create, alter, describe, cluster action, configs, idempotent write


# --- Metadata ----------------------------------------------------------------------------------------------------------------


async def metadata(broker: Broker, request: Request) -> Response:
    """Handle Metadata. Missing topics are created if the request and the configuration allow it."""
    message = request.message
    broker.fence_watch.check()
    await _await_first_broker(broker)
    await _await_new_leaders(broker, request)
    known = broker_endpoints(broker, request.connection, fenced=True)
    # A broker that was just lost stays listed. Otherwise librdkafka abandons its partitions for a second, even though the
    # response names their next leader.
    live = [endpoint for endpoint in known if not endpoint.is_fenced or broker.has_just_lost(endpoint.node)]
    controller = controller_id(broker, live)
    wanted = message.topics
    if wanted is None or (request.version == 0 and not wanted):
        found = [_topic(broker, topic) for topic in broker.topics.topics]
    else:
        ids = dict.fromkeys([one.topic_id for one in wanted if one.topic_id != _NO_ID])
        names = {} if ids else dict.fromkeys([one.name for one in wanted])  # as in Kafka, ids take precedence over all names
        found = [_by_id(broker, request, topic_id) for topic_id in ids]
        found += [_by_id(broker, request, _NO_ID) if name is None else await _by_name(broker, request, name) for name in names]
    if message.include_topic_authorized_operations:
        found = [each | {"topic_authorized_operations": TOPIC_OPERATIONS} if "partitions" in each else each for each in found]
    return {
        "brokers": broker_entries(live),
        "cluster_id": _cluster_id(broker),
        "controller_id": controller,
        "topics": found,
        "cluster_authorized_operations": CLUSTER_OPERATIONS if message.include_cluster_authorized_operations else _NOT_REQUESTED,
    }


def _cluster_id(broker: Broker) -> str:
    return kafka_cluster_id(broker.topics, broker.context.peer_check.cluster_id, broker.context.config.cluster)


async def _await_first_broker(broker: Broker) -> None:
    """Wait briefly until at least one broker has registered, because the Kafka port opens a moment before that."""
    for _ in range(FIRST_BROKER_WAIT_MS // LEADER_POLL_MS):
        if broker.topics.brokers:
            return
        await asyncio.sleep(LEADER_POLL_MS / 1000)


async def _await_new_leaders(broker: Broker, request: Request) -> None:
    """Delay the response while a requested partition's leader has just been lost and has no successor yet.

    Clients refresh their metadata as soon as they lose a leader. If they get the same leader again, they back off for a second or
    two. A client may notice the loss a moment before this broker does, hence the initial sleep.
    """
    others = {row.leader: None for row in _requested_partitions(broker, request) if row.leader != broker.node}
    if others:
        await asyncio.sleep(LEADER_POLL_MS / 1000)
    lost = [node for node in others if broker.has_just_lost(node)]
    while lost and any(row.leader in lost for row in _requested_partitions(broker, request)):
        await asyncio.sleep(LEADER_POLL_MS / 1000)
        lost = [node for node in lost if broker.has_just_lost(node)]


def _requested_partitions(broker: Broker, request: Request) -> Iterator[PartitionRow]:
    if request.message.topics is None:
        yield from broker.topics.partitions
        return
    for one in request.message.topics:
        topic = broker.topics.topics.get(one.topic_id) if one.topic_id != _NO_ID else broker.topics.named(one.name or "")
        if topic is not None:
            yield from [broker.topics.partitions[topic.id, number] for number in range(topic.partitions)]


def _by_id(broker: Broker, request: Request, topic_id: bytes) -> dict[str, Any]:
    topic = broker.topics.topics.get(topic_id)
    if topic is not None:
        return _topic(broker, topic)
    no_name = None if request.version >= NULL_NAMES_FROM else ""
    return {"error_code": Code.UNKNOWN_TOPIC_ID, "topic_id": topic_id, "name": no_name}


async def _by_name(broker: Broker, request: Request, name: str) -> dict[str, Any]:
    topic = broker.topics.named(name)
    error = _missing_topic_error(name)
    may_create = request.message.allow_auto_topic_creation and broker.context.section.create_topics
    if topic is not None and name == OFFSETS_TOPIC and not topic.is_internal:
        broker.offsets_view.warn_of_ordinary_topic()
    if topic is None and (may_create or name == OFFSETS_TOPIC) and not name.startswith(LOG_TOPIC_PREFIX):
        try:
            await _create_automatically(broker, request, name)
        except KafkaError as failure:
            error = failure.code
        topic = broker.topics.named(name)
    return _topic(broker, topic) if topic is not None else {"error_code": error, "name": name, "topic_id": _NO_ID}


def _missing_topic_error(name: str) -> Code:
    is_created_on_demand = name == OFFSETS_TOPIC or name.startswith(LOG_TOPIC_PREFIX)
    can_never_exist = topic_name_error(name) or (not is_created_on_demand and reserved_name_error(name))
    return Code.INVALID_TOPIC_EXCEPTION if can_never_exist else Code.UNKNOWN_TOPIC_OR_PARTITION


async def _create_automatically(broker: Broker, request: Request, name: str) -> None:
    """Create a topic that this broker does not know. Raises KafkaError if that fails, or the client may not create it.

    The right is checked here, not in authorization.py, because the topic may have been deleted while the request waited.
    `__consumer_offsets` needs no right to create topics, since monitors expect it to exist.
    """
    if name == OFFSETS_TOPIC:
        with audited(request, "create topic automatically", topic=name):
            await broker.offsets_view.create()
        return
    caller = request.connection.caller
    if caller is not None and not caller.principal.is_unrestricted:
        await caller.access.catch_up()  # the topic may just have been created, and the error below is final for a client
        if broker.topics.named(name) is not None:
            return
        if not caller.may_create_topic(name):
            raise KafkaError(Code.TOPIC_AUTHORIZATION_FAILED, f"the user may not create topic {name}")
    with audited(request, "create topic automatically", topic=name):
        await broker.create_topic(TopicSpec(name))


def _topic(broker: Broker, topic: Topic) -> dict[str, Any]:
    rows = [broker.topics.partitions[topic.id, number] for number in range(topic.partitions)]
    return _topic_fields(topic) | {"partitions": [_partition(broker, row) for row in rows]}


def _topic_fields(topic: Topic) -> dict[str, Any]:
    return {"name": topic.name, "topic_id": topic.id, "is_internal": topic.is_internal or topic.holds_logs}


def _partition(broker: Broker, row: PartitionRow) -> dict[str, Any]:
    has_leader = broker.topics.has_leader(row)
    return {
        "error_code": Code.NONE if has_leader else Code.LEADER_NOT_AVAILABLE,
        "partition_index": row.number,
        "leader_id": row.leader if has_leader else -1,
        "leader_epoch": row.leader_epoch,
        "replica_nodes": row.replicas,
        "isr_nodes": row.in_sync,
        "offline_replicas": [node for node in row.replicas if node not in broker.topics.brokers],
    }


def _address_fields(endpoint: BrokerEndpoint) -> dict[str, Any]:
    return {"host": endpoint.host, "port": endpoint.port, "rack": endpoint.rack}


def broker_entries(found: Iterable[BrokerEndpoint]) -> list[dict[str, Any]]:
    """Return the broker ids, addresses and racks in `found` as the `brokers` field of a Kafka Metadata response."""
    return [{"node_id": endpoint.node, **_address_fields(endpoint)} for endpoint in found]


def controller_id(broker: Broker, found: Iterable[BrokerEndpoint]) -> int:
    """Return the node id to report as the controller. Any live broker will do, because every broker can change the metadata.

    Raises NotReadyError, which closes the connection, if no broker has registered yet. A client that is disconnected retries at
    once, whereas one that receives no controller may wait a minute.
    """
    live = [endpoint.node for endpoint in found if not endpoint.is_fenced and endpoint.node in broker.topics.brokers]
    if not live:
        raise NotReadyError("no broker is known yet")
    return min(live)


# --- related requests -----------------------------------------------------------------------------------------------------------


async def describe_cluster(broker: Broker, request: Request) -> Response:
    """Handle DescribeCluster."""
    message = request.message
    if message.endpoint_type != _BROKERS:
        what = "this endpoint is a broker, not a controller"
        return {"error_code": Code.MISMATCHED_ENDPOINT_TYPE, "error_message": what, "cluster_id": _cluster_id(broker)}
    await _await_first_broker(broker)
    found = broker_endpoints(broker, request.connection, fenced=message.include_fenced_brokers)
    return {
        "cluster_id": _cluster_id(broker),
        "controller_id": controller_id(broker, found),
        "brokers": [
            {"broker_id": endpoint.node, "is_fenced": endpoint.is_fenced, **_address_fields(endpoint)} for endpoint in found
        ],
        "cluster_authorized_operations": CLUSTER_OPERATIONS if message.include_cluster_authorized_operations else _NOT_REQUESTED,
    }


async def describe_topic_partitions(broker: Broker, request: Request) -> Response:
    """Handle DescribeTopicPartitions. Topics are sorted by name, and the response's cursor marks the start of the next page."""
    message = request.message
    if any(topic.name == OFFSETS_TOPIC for topic in message.topics) and broker.topics.named(OFFSETS_TOPIC) is None:
        with suppress(KafkaError):  # the response reports the topic as missing
            await _create_automatically(broker, request, OFFSETS_TOPIC)
    left = max(1, min(message.response_partition_limit, KAFKA_PARTITIONS_PER_PAGE_MAX))
    topics: list[dict[str, Any]] = []
    for name, topic, first in _from_cursor(broker, message):
        if topic is None:
            error = _missing_topic_error(name)
            topics.append({"name": name, "topic_id": _NO_ID, "error_code": error, "topic_authorized_operations": _NOT_REQUESTED})
            continue
        if not left:
            return {"topics": topics, "next_cursor": {"topic_name": name, "partition_index": first}}
        numbers = range(first, min(topic.partitions, first + left))
        rows = [_partition(broker, broker.topics.partitions[topic.id, number]) for number in numbers]
        found = _topic_fields(topic) | {"topic_authorized_operations": TOPIC_OPERATIONS}
        topics.append(found | {"partitions": [row | {"eligible_leader_replicas": [], "last_known_elr": []} for row in rows]})
        left -= len(numbers)
        if numbers.stop < topic.partitions:
            return {"topics": topics, "next_cursor": {"topic_name": name, "partition_index": numbers.stop}}
    return {"topics": topics}


def _from_cursor(broker: Broker, message: Any) -> Iterator[tuple[str, Topic | None, int]]:
    """Yield the topics of a DescribeTopicPartitions request from its paging cursor on, as (name, topic, first partition)."""
    cursor = message.cursor
    names = {topic.name for topic in message.topics} or {topic.name for topic in broker.topics.topics}
    for name in sorted(names):
        if cursor is None or name >= cursor.topic_name:
            is_cursor_topic = cursor is not None and name == cursor.topic_name
            yield name, broker.topics.named(name), max(cursor.partition_index, 0) if is_cursor_topic else 0


def describe_quorum(broker: Broker, request: Request) -> Response:
    """Handle DescribeQuorum: report the voters of the replicated log, and this node's position in that log.

    The broker process does not know the other nodes' positions or the leader's ballot, so it reports -1 and 0 for them.
    """
    topics = []
    for entry in request.message.topics:
        found = [_quorum(broker, entry.topic_name, one.partition_index) for one in entry.partitions]
        topics.append({"topic_name": entry.topic_name, "partitions": found})
    return {"topics": topics}


def _quorum(broker: Broker, topic: str, number: int) -> dict[str, Any]:
    log = broker.context.log
    config = broker.context.config
    if (topic, number) != (METADATA_TOPIC, 0):
        failure = {"error_code": Code.UNKNOWN_TOPIC_OR_PARTITION, "error_message": f"ask for partition 0 of {METADATA_TOPIC}"}
        return {"partition_index": number, "leader_id": -1, "leader_epoch": -1, "high_watermark": -1, **failure}

    def members(is_voter: bool) -> list[dict[str, int]]:
        nodes = [info.node for info in current_nodes(config, broker.context.members) if info.is_voter == is_voter]
        return [{"replica_id": node, "log_end_offset": log.index if node == config.id else -1} for node in nodes]

    return {
        "partition_index": number,
        "error_message": None,
        "leader_id": log.leader or -1,
        "leader_epoch": 0,
        "high_watermark": log.index,
        "current_voters": members(is_voter=True),
        "observers": members(is_voter=False),
    }


APIS = (
    Api("Metadata", range(14), metadata),
    Api("DescribeCluster", range(3), describe_cluster),
    Api("DescribeTopicPartitions", range(1), describe_topic_partitions),
    Api("DescribeQuorum", range(3), describe_quorum),
)
