"""Derives the settings of the Kafka topics that store applications' logs, and decides when such a topic is deleted.

Each application has one topic, with one partition for each node. Users choose how long and how much of an application's logs are
kept (`LogRetention`). The cluster's leader calls `log_topic_changes`, and commits the resulting commands to the replicated log.
`fleet` has the cluster's tables of applications and nodes. There is no I/O here.
"""

from __future__ import annotations

from typing import Final

from loggos.base.state_machine import Command
from loggos.fleet.logs.policy import retention_of
from loggos.fleet.runner.log_limits import DISK_SHARE, equal_share
from loggos.fleet.specs.workloads import LogRetention
from loggos.fleet.state.tables import FleetTables
from loggos.protocols.kafka.topic_config import CREATE_TIME, DELETE, FOREVER, LOG_SCHEMA, SCHEMA
from loggos.security.log_topics import LOG_TOPIC_PREFIX
from loggos.streams.topics.changes import ChangeSettings
from loggos.streams.topics.commands import DropTopic, Topics
from loggos.streams.topics.table_rows import Setting

# The usual replication factor. A node stores about this many partitions of a topic, so each gets this fraction of the size.
REPLICAS: Final = 3
# The number of segments in a full partition. Only whole segments are deleted, so a limit is exceeded by up to one segment.
SEGMENTS: Final = 8
SEGMENT_BYTES_RANGE: Final = (1 << 20, 1 << 30)
BATCH_BYTES_MAX: Final = 16 << 20  # enough for the entries that a node copies at once, even if JSON escapes each of their bytes


def topic_settings(retention: LogRetention) -> dict[str, str]:
    """Return the settings on which a topic of logs relies, whatever the brokers' defaults are."""
    size_bytes = (retention.size_mib << 20) // REPLICAS
    segment_bytes_min, segment_bytes_max = SEGMENT_BYTES_RANGE
    settings = {
        SCHEMA: LOG_SCHEMA,
        "cleanup.policy": DELETE,
        "compression.type": "producer",
        "max.message.bytes": BATCH_BYTES_MAX,
        "message.timestamp.after.max.ms": FOREVER,  # a wrong clock must not stop the shipping
        "message.timestamp.before.max.ms": FOREVER,
        "message.timestamp.type": CREATE_TIME,
        "retention.bytes": size_bytes,
        "retention.ms": retention.keep_ms,
        "segment.bytes": min(max(size_bytes // SEGMENTS, segment_bytes_min), segment_bytes_max),
        "segment.ms": max(retention.keep_ms // SEGMENTS, 1),
    }
    return {name: str(value) for name, value in settings.items()}


def _within_disks(fleet: FleetTables, retentions: dict[str, LogRetention]) -> dict[str, LogRetention]:
    """Return the retentions with the largest sizes capped equally, so that all fit into DISK_SHARE of the smallest disk.

    Without that cap, any user who may deploy could fill the disks by naming a large size.
    """
    disks_mib = [row.offer.disk_mib for row in fleet.nodes if row.offer.disk_mib]
    if not disks_mib:
        return retentions
    share_mib = equal_share([retention.size_mib for retention in retentions.values()], int(min(disks_mib) * DISK_SHARE))
    return {name: LogRetention(retention.keep_ms, min(retention.size_mib, share_mib)) for name, retention in retentions.items()}


def log_topic_changes(topics: Topics, fleet: FleetTables) -> list[Command]:
    """Return the commands that delete the topics of removed applications, and correct the settings of the others."""
    commands: list[Command] = []
    log_topics = {topic.name.removeprefix(LOG_TOPIC_PREFIX): topic for topic in topics.topics if topic.holds_logs}
    retentions = _within_disks(fleet, {name: retention_of(fleet, name) for name in log_topics if name in fleet.applications})
    for application, topic in log_topics.items():
        if application not in retentions:
            commands.append(DropTopic(topic.id))
            continue
        present = {setting.name: setting.value for setting in topic.settings}
        wanted = present | topic_settings(retentions[application])
        if wanted != present:
            settings = tuple(Setting(name, value) for name, value in sorted(wanted.items()))
            commands.append(ChangeSettings(topic.id, topic.settings, settings))
    return commands
