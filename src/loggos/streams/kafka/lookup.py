"""Finds the partition that a request names, or the error code that tells the client why this broker has no replica of it."""

from __future__ import annotations

from typing import Final

from loggos.protocols.kafka.errors import Code
from loggos.streams.broker import Broker
from loggos.streams.replicas.partition import LocalReplica

TOPIC_IDS_FROM: Final = 13  # the version from which Produce and Fetch name a topic by its id
MISSING: Final = (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.UNKNOWN_TOPIC_ID)


def find_replica(broker: Broker, name_or_id: str | bytes, number: int) -> LocalReplica | Code:
    """Return this broker's replica of a partition, or the error code if it has none."""
    topic = broker.topics.named(name_or_id) if isinstance(name_or_id, str) else broker.topics.topics.get(name_or_id)
    partition = broker.partition(topic, number)
    if partition is not None:
        return partition
    if topic is None:
        return Code.UNKNOWN_TOPIC_OR_PARTITION if isinstance(name_or_id, str) else Code.UNKNOWN_TOPIC_ID
    return Code.NOT_LEADER_OR_FOLLOWER if 0 <= number < topic.partitions else Code.UNKNOWN_TOPIC_OR_PARTITION
