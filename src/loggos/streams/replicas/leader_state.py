"""The leader's state for one partition in one leader epoch: follower positions, the high watermark and ISR changes.

It does no I/O, and applies the rules in watermark_and_truncation.py. A replica is identified by its node and its data directory,
so an acknowledgement from a lost disk does not count for its replacement.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping

from loggos.base.limits import REPLICA_LAG_CHECKS_MAX
from loggos.streams.replicas.watermark_and_truncation import may_join, watermark
from loggos.streams.topics.commands import ChangeIsr, Topics
from loggos.streams.topics.table_rows import PartitionRow, Replica


class LeaderState:
    """A partition leader's view of its followers' positions, from which it computes the high watermark and ISR changes.

    `end` is the leader's log end offset at its election. `known` is the last high watermark that it learned of as a follower,
    which may be lower than what consumers have seen.
    """

    def __init__(self, node: int, row: PartitionRow, end: int, known: int) -> None:
        assert row.leader == node
        self.epoch = row.leader_epoch
        self.epoch_start = end
        self.own = next(replica for replica in row.isr if replica.node == node)
        self.row = row
        self.watermark = known
        self.is_watermark_current = False  # whether the whole maximal ISR has confirmed this epoch's start
        self._ends: dict[Replica, int] = {}
        self._pending: dict[Replica, int] = {}  # proposed ISR additions, with their broker epochs
        self.maximal_isr = row.isr  # the committed ISR, and those additions

    def set_pending(self, pending: dict[Replica, int]) -> None:
        """Set the proposed ISR additions that are not committed yet, with their broker epochs."""
        self._pending = pending
        # An addition can be committed, and that replica elected, before this leader sees either. So it must have every record
        # that is acknowledged from the proposal on (KIP-497).
        self.maximal_isr = tuple(dict.fromkeys((*self.row.isr, *pending))) if pending else self.row.isr

    def on_flushed(self, replica: Replica, end: int) -> bool:
        """Record that a replica, which may be the leader's own, is durable up to offset `end`.

        Return whether that has advanced the high watermark, which only the slowest replica does.
        """
        known = self.watermark
        self._ends[replica] = end
        self._advance_watermark()
        return self.watermark > known

    def end_of(self, replica: Replica) -> int:
        """Return the log end offset that this replica has acknowledged in this leader epoch, or -1 if there is none."""
        return self._ends.get(replica, -1)

    def update(self, row: PartitionRow) -> None:
        """Update the leader's state from `row`, the partition's latest metadata, which must be of the same leader epoch.

        If the partition epoch has changed, every proposed ISR addition has either been committed or can never be, so all are
        forgotten.
        """
        assert row.leader_epoch == self.epoch
        pending = self._pending if row.epoch == self.row.epoch else {}
        self.row = row
        self.set_pending(pending)
        self._advance_watermark()

    def _advance_watermark(self) -> None:
        maximal_isr = self.maximal_isr
        self.is_watermark_current = self.is_watermark_current or all(
            self._ends.get(replica, -1) >= self.epoch_start for replica in maximal_isr
        )
        self.watermark = watermark(self.watermark, self._ends, maximal_isr, self.epoch_start)

    def next_isr(self, topics: Topics, full: Collection[int] = (), stalled: Container[int] = ()) -> ChangeIsr | None:
        """Return the ISR change to propose, or None. It removes failed replicas and adds those that have caught up.

        A proposed addition counts towards the high watermark, and is proposed again, until the metadata shows its outcome.
        `topics` must be the same version of the metadata that `update` was last given. `full` has the nodes whose disks accept no
        writes, and `stalled` the followers that are unreachable or lag.
        """
        live = topics.live_replicas(self.row.topic)
        # A timeout is no reason to forget an addition, which may still be committed. The end of its broker epoch is one, because
        # the proposal names that epoch.
        self.set_pending({replica: epoch for replica, epoch in self._pending.items() if live.get(replica) == epoch})
        self._advance_watermark()
        for replica, broker_epoch in live.items():
            is_wanted = replica.node in self.row.replicas and replica.node not in full and replica.node not in stalled
            if is_wanted and replica not in self.row.isr and self._may_join(replica):
                self.set_pending({**self._pending, replica: broker_epoch})
        removed = self._blocked_by_disk(full, live, stalled) if full else []
        if stalled:
            removed += [replica for replica in self.row.isr if replica.node in stalled]
        # A removal is only proposed here. The replica can be elected until that is committed, so the high watermark must keep
        # waiting for it.
        members = tuple([replica for replica in self.maximal_isr if replica in live and replica not in removed])
        if self.own not in live or members == self.row.isr:
            return None
        named = tuple([(replica.node, live[replica]) for replica in members])
        return ChangeIsr(self.row.topic, self.row.number, self.row.epoch, self.epoch, named)

    def _blocked_by_disk(self, full: Collection[int], live: Container[Replica], stalled: Container[int]) -> list[Replica]:
        """Return the ISR members to remove because their disk is full and they are behind a healthy member.

        The leader itself may be among them, and then hands over its leadership.
        """
        eligible = [each for each in self.row.isr if each in live and each.node not in stalled]
        ends_with_space = [self._ends.get(each, -1) for each in eligible if each.node not in full]
        newest = max(ends_with_space, default=-1)
        return [each for each in self.row.isr if each.node in full and self._ends.get(each, -1) < newest]

    def _may_join(self, replica: Replica) -> bool:
        return self.is_watermark_current and may_join(self._ends.get(replica, -1), self.watermark, self.epoch_start)


class LagDetector:
    """Finds the in-sync followers of one partition that take too long to catch up with the leader, within one leader epoch.

    As with replica.lag.time.max.ms of Apache Kafka, a follower must reach a log end offset that the leader had earlier. The limit
    is a number of periodic checks, not a time, so that a pause of the leader does not count against its followers.
    """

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
