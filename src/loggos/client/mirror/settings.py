"""Decides which configs a mirrored topic needs in order to keep the same records and timestamps for as long as its source."""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import Final

from loggos.client.mirror.cluster import TopicSnapshot
from loggos.protocols.kafka.topic_config import COMPACT, CREATE_TIME, DELETE, FOREVER

_TIMESTAMP_TYPE: Final = "message.timestamp.type"
_MAX_AGE: Final = "message.timestamp.before.max.ms"
_NOT_COPIED: Final = {
    _TIMESTAMP_TYPE,  # LogAppendTime would replace the timestamps
    _MAX_AGE,  # these two would reject records that have aged since they were produced
    "message.timestamp.difference.max.ms",
    "leader.replication.throttled.replicas",  # these two name the source's brokers
    "follower.replication.throttled.replicas",
    "remote.storage.enable",  # depends on the target's brokers
    "local.retention.ms",
    "local.retention.bytes",
}
_RETENTION: Final = ("retention.ms", "retention.bytes")
_ADMISSION: Final = ("max.message.bytes", "message.timestamp.after.max.ms")
_COMPACTION: Final = ("delete.retention.ms", "min.compaction.lag.ms")
# With another value, the target loses or changes records without an error. The other limits fail the write, or lose nothing live.
ESSENTIAL: Final = {_TIMESTAMP_TYPE, "cleanup.policy", *_RETENTION}


def copied_overrides(source: TopicSnapshot, supported: Collection[str]) -> dict[str, str]:
    """Return the source topic's own configs that its mirror is created with: those `supported` by the target and safe to copy."""
    return {name: value for name, value in source.overrides.items() if name in supported and name not in _NOT_COPIED}


def required_changes(source: TopicSnapshot, target: TopicSnapshot) -> dict[str, str]:
    """Return the configs that the target topic must change in order to accept and retain every record that its source does."""
    changes = {}
    if target.settings[_TIMESTAMP_TYPE] != CREATE_TIME:
        changes[_TIMESTAMP_TYPE] = CREATE_TIME
    if int(target.settings.get(_MAX_AGE, FOREVER)) < FOREVER:
        changes[_MAX_AGE] = str(FOREVER)
    removing = target.policies
    if all(_limit(target, name) == inf for name in _RETENTION):
        removing -= {DELETE}
    policies = target.policies
    if removing - source.policies:
        changes["cleanup.policy"] = source.settings["cleanup.policy"]
        policies = source.policies
    limits = list(_ADMISSION)
    if DELETE in source.policies & policies:
        limits += _RETENTION
    if COMPACT in source.policies:
        limits += _COMPACTION
    for name in limits:
        if name in source.settings and _limit(target, name) < _limit(source, name):
            changes[name] = source.settings[name]
    return changes


def _limit(topic: TopicSnapshot, name: str) -> float:
    value = int(topic.settings.get(name, -1))
    return inf if value < 0 else value
