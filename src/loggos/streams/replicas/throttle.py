"""Replication throttling: limits the rate at which out-of-sync replicas catch up. The time is an argument, and there is no I/O.

`kafka-reassign-partitions --throttle` sets one rate for all that a leader sends to such replicas and one for all that a follower
receives, and lists the replicas in their topics' settings. Leaders push, so they enforce the follower's rate too: each one uses
an equal share of it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from loggos.base.table import Table
from loggos.protocols.kafka.topic_config import FOREVER
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.settings import TopicSettings
from loggos.streams.topics.table_rows import BrokerSettings, PartitionRow

LEADER_RATE, FOLLOWER_RATE = "leader.replication.throttled.rate", "follower.replication.throttled.rate"
_ALL: Final = 0  # in place of a node id: all brokers


class ThrottleRate(NamedTuple):
    """One replication throttle: the name of its broker setting, the broker that it limits, and its rate in bytes per second."""

    name: str
    node: int
    bytes_per_s: float


def throttle_rates(topics: Topics, settings: TopicSettings, row: PartitionRow, follower: int) -> list[ThrottleRate]:
    """Return the replication throttles that apply to what this partition's leader sends to `follower`."""
    found = []
    for name, node, throttled in (
        (LEADER_RATE, row.leader, settings.leader_replication_throttled_replicas),
        (FOLLOWER_RATE, follower, settings.follower_replication_throttled_replicas),
    ):
        rate = _configured_rate(topics.broker_settings, node, name)
        if rate < FOREVER and ("*" in throttled or f"{row.number}:{node}" in throttled):
            senders = _count_leaders(topics, node) if name == FOLLOWER_RATE else 1
            found.append(ThrottleRate(name, node, max(rate / senders, 1.0)))
    return found


def _configured_rate(broker_settings: Table[int, BrokerSettings], node: int, name: str) -> int:
    """Return a broker's replication throttle `name` in bytes per second. Its own setting overrides the one for all brokers."""
    for scope in (node, _ALL):
        for setting in broker_settings[scope].settings if scope in broker_settings else ():
            if setting.name == name:
                return int(setting.value)
    return FOREVER


def _count_leaders(topics: Topics, follower: int) -> int:
    """Return how many brokers lead partitions in which this follower is out of sync, and at least 1."""
    behind = [row.leader for row in topics.partitions if follower in row.replicas and follower not in row.in_sync]
    return max(len(set(behind)), 1)


class ReplicationThrottle:
    """A rate limiter for the data that one broker, as leader, sends to out-of-sync replicas (Kafka's replication throttles)."""

    def __init__(self) -> None:
        self._free_s: dict[tuple[str, int], float] = {}  # for each throttle, the time at which the bytes sent so far are paid off

    def wait_s(self, limits: Iterable[ThrottleRate], size: int, now_s: float) -> float:
        """Count `size` replicated bytes against each rate limit in `limits`, and return the seconds until more may be sent."""
        wait_s = 0.0
        for name, node, bytes_per_s in limits:
            free_s = max(self._free_s.get((name, node), now_s), now_s) + size / bytes_per_s
            self._free_s[name, node] = free_s
            wait_s = max(wait_s, free_s - now_s)
        return wait_s
