"""Builds the responses to requests, and to single items of requests, that are refused for lack of a right.

Each function takes what was asked and the error fields. Clients look for the error in a different place in each API, often in
every partition. Fields that are left out get their defaults from the schema.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from loggos.streams.kafka.authorization_rules import Fields, Refusal

_NO_OFFSET: Final = {"committed_offset": -1, "metadata": ""}


def with_fields(**fields: Any) -> Refusal:
    """Return a function that builds the response to a refused Kafka request from the error and the constant `fields`."""
    return lambda asked, error: error | fields


def under_name(field: str) -> Refusal:
    """Return a function that builds the response entry for a refused name in a Kafka request: the error, and the name in `field`.
    """
    return lambda name, error: {field: name, **error}


def for_each(items: str, results: str, refusal: Refusal) -> Refusal:
    """Return a function that builds the response to a refused Kafka request, with the error at the top level and per item.

    `refusal` turns each item of the request's list field `items` into an entry of the response's list field `results`.
    """
    return lambda message, error: {results: [refusal(item, error) for item in getattr(message, items) or ()], **error}


def _numbered(numbers: Iterable[int], fields: Fields, key: str = "partition_index") -> list[Fields]:
    return [{key: number, **fields} for number in numbers]


def topic(entry: Any, error: Fields) -> Fields:
    """Return the response entry that refuses a topic of a Kafka request: the topic's name and the fields in `error`."""
    return {"name": entry.name, **error}


def partitions(entry: Any, error: Fields) -> Fields:
    """Return the response entry that refuses a topic of a Kafka request, with `error` in each partition, as most APIs expect."""
    return {"name": entry.name, "partitions": _numbered([one.partition_index for one in entry.partitions], error)}


def partition_indexes(entry: Any, error: Fields) -> Fields:
    """Return the response entry that refuses the topic `entry`, with `error` in each of its partitions.

    This is for requests that list partitions as plain numbers, such as OffsetFetch and DescribeProducers.
    """
    return {"name": entry.name, "partitions": _numbered(entry.partition_indexes, error | _NO_OFFSET)}


def produced_topic(entry: Any, error: Fields) -> Fields:
    """Return the entry of a Produce response that refuses the requested topic `entry`, with `error` in each partition."""
    results = _numbered([data.index for data in entry.partition_data], error | {"base_offset": -1}, "index")
    return {"name": entry.name, "topic_id": entry.topic_id, "partition_responses": results}


def fetched_topic(entry: Any, error: Fields) -> Fields:
    """Return the entry of a Fetch response that refuses the requested topic `entry`, with `error` in each partition."""
    results = _numbered([one.partition for one in entry.partitions], error | {"high_watermark": -1, "records": ()})
    return {"topic": entry.topic, "topic_id": entry.topic_id, "partitions": results}


def deleted_records(entry: Any, error: Fields) -> Fields:
    """Return the entry of a DeleteRecords response that refuses the requested topic `entry`, with `error` in each partition."""
    return partitions(entry, error | {"low_watermark": -1})


def leader_epochs(entry: Any, error: Fields) -> Fields:
    """Return the entry of an OffsetForLeaderEpoch response that refuses the topic `entry`, with `error` in each partition."""
    return {"topic": entry.topic, "partitions": _numbered([one.partition for one in entry.partitions], error, "partition")}


def elections(entry: Any, error: Fields) -> Fields:
    """Return the entry of an ElectLeaders response that refuses the requested topic `entry`, with `error` in each partition."""
    return {"topic": entry.topic, "partition_result": _numbered(entry.partitions, error, "partition_id")}


def transaction_topic(entry: Any, error: Fields) -> Fields:
    """Return the entry of an AddPartitionsToTxn response that refuses the topic `entry`, with `error` in each partition."""
    results = _numbered(entry.partitions, {"partition_error_code": error["error_code"]})
    return {"name": entry.name, "results_by_partition": results}


def coordinator(key: str, error: Fields) -> Fields:
    """Return the entry of a FindCoordinator response that refuses the group or transactional id `key` with `error`."""
    return {"key": key, "node_id": -1, "port": -1, **error}


def group(entry: Any, error: Fields) -> Fields:
    """Return the entry of an OffsetFetch response that refuses the requested group `entry` with `error`."""
    return {"group_id": entry.group_id, **error}


def config_resource(entry: Any, error: Fields) -> Fields:
    """Return the response entry that refuses, with `error`, to read or change the settings of the resource `entry`."""
    return {"resource_type": entry.resource_type, "resource_name": entry.resource_name, **error}


def quota(entry: Any, error: Fields) -> Fields:
    """Return the entry of an AlterClientQuotas response that refuses the requested quota change `entry` with `error`."""
    return {"entity": [{"entity_type": each.entity_type, "entity_name": each.entity_name} for each in entry.entity], **error}


def user(entry: Any, error: Fields) -> Fields:
    """Return the entry of a DescribeUserScramCredentials response that refuses the requested user `entry` with `error`."""
    return {"user": entry.name, **error}


def altered_users(message: Any, error: Fields) -> Fields:
    """Return the response that refuses the AlterUserScramCredentials request `message`, with `error` for each of its users."""
    names = dict.fromkeys([entry.name for entry in (*message.deletions, *message.upsertions)])
    return {"results": [{"user": name, **error} for name in names]}
