"""Dynamic broker settings, which are mostly the defaults for topics. This module does no I/O.

The names are Apache Kafka's broker names, which differ from its topic names for the same settings. A topic's own setting
overrides one for a single broker, which overrides one for all brokers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from loggos.base.table import Table
from loggos.protocols.kafka.topic_config import FOREVER
from loggos.streams.topics.settings import TOPIC_SETTINGS, InvalidSettingError, Range, SettingDefinition, check_settings
from loggos.streams.topics.table_rows import BrokerSettings, Setting

ALL_BROKERS: Final = 0  # in place of a node id
TOPIC_NAMES: Final[Mapping[str, str]] = {
    "compression.type": "compression.type",
    "log.cleaner.delete.retention.ms": "delete.retention.ms",
    "log.cleaner.max.compaction.lag.ms": "max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio": "min.cleanable.dirty.ratio",
    "log.cleaner.min.compaction.lag.ms": "min.compaction.lag.ms",
    "log.cleanup.policy": "cleanup.policy",
    "log.message.timestamp.after.max.ms": "message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms": "message.timestamp.before.max.ms",
    "log.message.timestamp.type": "message.timestamp.type",
    "log.retention.bytes": "retention.bytes",
    "log.retention.ms": "retention.ms",
    "log.roll.ms": "segment.ms",
    "log.segment.bytes": "segment.bytes",
    "max.decompressed.message.bytes": "max.decompressed.message.bytes",
    "message.max.bytes": "max.message.bytes",
    "min.insync.replicas": "min.insync.replicas",
    "unclean.leader.election.enable": "unclean.leader.election.enable",
}
BROKER_NAMES: Final[Mapping[str, str]] = {topic: broker for broker, topic in TOPIC_NAMES.items()}
# these must not depend on which broker leads a partition
CLUSTER_WIDE: Final = ("min.insync.replicas", "unclean.leader.election.enable")
_THROTTLE_DESCRIPTION: Final = (
    "The maximum rate, in bytes per second, at which the replicas that their topics list as throttled catch up."
)
BROKER_SETTINGS: Final[Mapping[str, SettingDefinition]] = {
    **{name: TOPIC_SETTINGS[topic]._replace(name=name) for name, topic in TOPIC_NAMES.items()},
    **{
        name: SettingDefinition(name, int, str(FOREVER), Range(0, FOREVER), _THROTTLE_DESCRIPTION)
        for name in ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
    },
}


def check_broker_settings(node: int, settings: Iterable[tuple[str, str | None]]) -> tuple[Setting, ...]:
    """Validate settings for one broker or ALL_BROKERS, and return them normalised and sorted.

    Raises InvalidSettingError if one is invalid, or can only be set for all brokers.
    """
    found = check_settings(settings, BROKER_SETTINGS)
    alone = [setting.name for setting in found if setting.name in CLUSTER_WIDE] if node != ALL_BROKERS else ()
    if alone:
        raise InvalidSettingError(f"{alone[0]} can only be set for all brokers: leave the broker id empty")
    return found


def topic_defaults(settings: Table[int, BrokerSettings], node: int) -> tuple[Setting, ...]:
    """Return a broker's dynamic settings under their topic-level names, as defaults for its topics.

    Later entries override earlier ones.
    """
    found = [setting for scope in (ALL_BROKERS, node) if scope in settings for setting in settings[scope].settings]
    return tuple([Setting(TOPIC_NAMES[each.name], each.value) for each in found if each.name in TOPIC_NAMES])
