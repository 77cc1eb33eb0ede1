"""Handles the requests that list and describe producers and transactions."""

from __future__ import annotations

import asyncio
from itertools import groupby
from typing import Any

from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.broker import Broker
from loggos.streams.coordinator_lookup import coordinator_for
from loggos.streams.groups.consumers.patterns import compile_pattern
from loggos.streams.kafka.apis import Api, Request, Response
from loggos.streams.topics.table_rows import Topic
from loggos.streams.transactions.table_rows import TransactionState

_NAMES = {
    TransactionState.EMPTY: "Empty",
    TransactionState.ONGOING: "Ongoing",
    TransactionState.COMMITTING: "PrepareCommit",
    TransactionState.ABORTING: "PrepareAbort",
    TransactionState.COMMITTED: "CompleteCommit",
    TransactionState.ABORTED: "CompleteAbort",
}


def describe_producers(broker: Broker, request: Request) -> Response:
    """Handle DescribeProducers."""
    topics = []
    for entry in request.message.topics:
        topic = broker.topics.named(entry.name)
        topics.append(
            {"name": entry.name, "partitions": [_producers(broker, topic, number) for number in entry.partition_indexes]}
        )
    return {"topics": topics}


def _producers(broker: Broker, topic: Topic | None, number: int) -> dict[str, Any]:
    """Return the DescribeProducers result for one partition: its producers, or an error if this broker does not lead it."""
    partition = broker.partition(topic, number)
    if partition is None or partition.leader_state is None:
        exists = topic is not None and 0 <= number < topic.partitions
        error = Code.NOT_LEADER_OR_FOLLOWER if exists else Code.UNKNOWN_TOPIC_OR_PARTITION
        return {"partition_index": number, "error_code": error, "active_producers": []}
    active = [
        {
            "producer_id": producer,
            "producer_epoch": known.epoch,
            "last_sequence": known.recent_batches[-1].last if known.recent_batches else -1,
            "last_timestamp": known.last_ms,
            "coordinator_epoch": known.last_marker[0],
            "current_txn_start_offset": known.transaction_start,
        }
        for producer, known in partition.log.producers.known.items()
    ]
    return {"partition_index": number, "error_code": Code.NONE, "active_producers": active}


async def list_transactions(broker: Broker, request: Request) -> Response:
    """Handle ListTransactions. A broker lists only the ids that it coordinates, and clients query every broker."""
    states = request.message.state_filters
    producers = request.message.producer_id_filters
    duration_ms = request.message.duration_filter
    now_ms = broker.clock.wall_ms()
    found = []
    for row in broker.transactions.tables.ids:
        state = _NAMES[row.state]
        producer = row.identity.producer
        is_wanted = (not states or state in states) and (not producers or producer in producers)
        is_old_enough = duration_ms < 0 or now_ms - row.began_wall_ms > duration_ms  # as in Kafka, even if it has ended
        if is_wanted and is_old_enough and coordinator_for(row.name, broker.topics.brokers) == broker.node:
            found.append({"transactional_id": row.name, "producer_id": producer, "transaction_state": state})
    if pattern := request.message.transactional_id_pattern:
        try:
            found = await _matching(found, pattern)
        except KafkaError as failure:
            return {"error_code": failure.code}
    unknown = [state for state in states if state not in _NAMES.values()]
    return {"error_code": Code.NONE, "unknown_state_filters": unknown, "transaction_states": found}


async def _matching(transactions: list[dict[str, Any]], pattern: str) -> list[dict[str, Any]]:
    """Return the transactions whose whole id matches, and let other requests run meanwhile. Raises KafkaError."""
    matches = compile_pattern(pattern)
    found = []
    for each in transactions:
        if matches(each["transactional_id"]):
            found.append(each)
        await asyncio.sleep(0)
    return found


def describe_transactions(broker: Broker, request: Request) -> Response:
    """Handle DescribeTransactions."""
    return {"transaction_states": [_transaction(broker, name) for name in request.message.transactional_ids]}


def _transaction(broker: Broker, name: str) -> dict[str, Any]:
    tables = broker.transactions.tables
    topics = broker.topics.topics
    row = tables.ids.get(name)
    if row is None:
        error = Code.TRANSACTIONAL_ID_NOT_FOUND if name else Code.INVALID_REQUEST
        return {"error_code": error, "transactional_id": name, "transaction_state": "", "topics": []}
    by_topic = groupby(tables.partitions_of.of(name), lambda key: key[0])
    return {
        "error_code": Code.NONE,
        "transactional_id": name,
        "transaction_state": _NAMES[row.state],
        "transaction_timeout_ms": row.timeout_ms,
        "transaction_start_time_ms": row.began_wall_ms if row.state is TransactionState.ONGOING or row.state.is_decided else -1,
        "producer_id": row.identity.producer,
        "producer_epoch": row.identity.epoch,
        "topics": [{"topic": topics[topic].name, "partitions": [number for _, number, _ in keys]} for topic, keys in by_topic],
    }


APIS = (
    Api("DescribeProducers", range(1), describe_producers),
    Api("DescribeTransactions", range(1), describe_transactions),
    Api("ListTransactions", range(3), list_transactions),
)
