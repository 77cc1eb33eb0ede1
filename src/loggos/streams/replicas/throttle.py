"""How fast replicas catch up that are not in sync, where somebody has set a rate for that. Pure: time is an argument.

`kafka-reassign-partitions --throttle` sets a rate for all that a leader sends to them, and one for all that a follower gets, and
names the replicas in the settings of their topics. A follower is fed by several leaders: each gives it its share of that rate.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from loggos.base.table import Table
from loggos.protocols.kafka.topic_config import FOREVER
from loggos.streams.topics.records import BrokerSettings, PartitionRow
from loggos.streams.topics.rules import Topics
from loggos.streams.topics.settings import TopicSettings

LEADER_RATE, FOLLOWER_RATE = "leader.replication.throttled.rate", "follower.replication.throttled.rate"
_ALL: Final = 0  # in the place of a node


class ThrottleRate(NamedTuple):
    """`node`: whose it is."""

    name: str
    node: int
    bytes_per_s: float


def throttle_rates(topics: Topics, settings: TopicSettings, row: PartitionRow, follower: int) -> list[ThrottleRate]:
    """Those that hold for what the leader of this partition sends to that node."""
    found = []
    for name, node, throttled in (
        (LEADER_RATE, row.leader, settings.leader_replication_throttled_replicas),
        (FOLLOWER_RATE, follower, settings.follower_replication_throttled_replicas),
    ):
        rate = _configured_rate(topics.broker_settings, node, name)
        if rate < FOREVER and ("*" in throttled or f"{row.number}:{node}" in throttled):
            found.append(
                ThrottleRate(name, node, max(rate / (_count_leaders(topics, node) if name == FOLLOWER_RATE else 1), 1.0))
            )
    return found


def _configured_rate(broker_settings: Table[int, BrokerSettings], node: int, name: str) -> int:
    """What one broker was told counts more than what all were."""
    for scope in (node, _ALL):
        for setting in broker_settings[scope].settings if scope in broker_settings else ():
            if setting.name == name:
                return int(setting.value)
    return FOREVER


def _count_leaders(topics: Topics, follower: int) -> int:
    """So many nodes lead partitions of which this one has replicas that are not in sync."""
    behind = [row.leader for row in topics.partitions if follower in row.replicas and follower not in row.in_sync]
    return max(len(set(behind)), 1)


class ReplicationThrottle:
    """Of one leading broker."""

    def __init__(self) -> None:
        self._free_s: dict[tuple[str, int], float] = {}  # when what was sent before is forgiven

    def wait_s(self, limits: Iterable[ThrottleRate], size: int, now_s: float) -> float:
        """So many bytes were sent: how long to send nothing more of that kind."""
        wait_s = 0.0
        for name, node, bytes_per_s in limits:
            free_s = max(self._free_s.get((name, node), now_s), now_s) + size / bytes_per_s
            self._free_s[name, node] = free_s
            wait_s = max(wait_s, free_s - now_s)
        return wait_s
