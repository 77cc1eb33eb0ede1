"""Detects in-sync followers that fall behind their leader. There is no I/O.

As with replica.lag.time.max.ms of Apache Kafka, a follower lags if it takes too long to reach the log end offset that the leader
had at some earlier moment. The limit is a number of periodic checks, not a time, so that a pause of the leader does not count
against its followers.
"""

from __future__ import annotations

from collections.abc import Mapping

from loggos.base.limits import REPLICA_LAG_CHECKS_MAX


class LagDetector:
    """Finds the in-sync followers of one partition that take too long to catch up with the leader, within one leader epoch."""

    __slots__ = ("_waits",)

    def __init__(self) -> None:
        self._waits: dict[int, tuple[int, int]] = {}  # node → the offset that it must reach, and the checks since

    def check(self, ends: Mapping[int, int], leader_end: int) -> list[int]:
        """Run one periodic check, and return the node ids of the followers that have been behind the leader for too long.

        `ends` has the acknowledged log end offset of each in-sync follower, and `leader_end` is the leader's own.
        """
        waits = {}
        for node, end in ends.items():
            target, checks = self._waits.get(node, (end, 0))
            if end < target:
                waits[node] = target, checks + 1
            elif end < leader_end:
                waits[node] = leader_end, 0
        self._waits = waits
        return [node for node, (_, checks) in waits.items() if checks >= REPLICA_LAG_CHECKS_MAX]
