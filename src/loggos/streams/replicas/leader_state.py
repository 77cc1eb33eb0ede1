"""What the leader of one partition knows in one leader epoch, and what follows from it. Pure; see rules.py.

A copy is known by its node and its directory: what was said of one that is lost says nothing of the one that took its place.
"""

from __future__ import annotations

from collections.abc import Collection, Container

from loggos.streams.replicas.rules import may_join, watermark
from loggos.streams.topics.records import PartitionRow, Replica
from loggos.streams.topics.rules import ChangeIsr, Topics


class LeaderState:
    """`end`: of the leader's log when it began to lead. `known`: a watermark that it knows of before; it may be older than what
    consumers have seen."""

    def __init__(self, node: int, row: PartitionRow, end: int, known: int) -> None:
        assert row.leader == node
        self.epoch, self.epoch_start = row.leader_epoch, end
        self.own = next(replica for replica in row.isr if replica.node == node)
        self.row = row
        self.watermark = known
        self.is_watermark_current = False  # is the watermark of this epoch?
        self._ends: dict[Replica, int] = {}
        self._pending: dict[Replica, int] = {}  # who is proposed, and the epoch of its part

    @property
    def maximal_isr(self) -> tuple[Replica, ...]:
        return tuple(dict.fromkeys((*self.row.isr, *self._pending))) if self._pending else self.row.isr

    def on_flushed(self, replica: Replica, end: int) -> None:
        """This copy or another has so much on its disk, and said so in this epoch."""
        self._ends[replica] = end
        self._advance_watermark()

    def end_of(self, replica: Replica) -> int:
        """Return the offset that this replica has confirmed in this epoch, or -1."""
        return self._ends.get(replica, -1)

    def update(self, row: PartitionRow) -> None:
        """The log has another ISR, of the same leader epoch. What was proposed before is decided by that."""
        assert row.leader_epoch == self.epoch
        if row.epoch != self.row.epoch:
            self._pending.clear()
        self.row = row
        self._advance_watermark()

    def _advance_watermark(self) -> None:
        maximal_isr = self.maximal_isr
        self.is_watermark_current = self.is_watermark_current or all(
            self._ends.get(replica, -1) >= self.epoch_start for replica in maximal_isr
        )
        self.watermark = watermark(self.watermark, self._ends, maximal_isr, self.epoch_start)

    def next_isr(self, topics: Topics, full: Collection[int] = (), stalled: Container[int] = ()) -> ChangeIsr | None:
        """Another ISR, to be proposed to the log: without those that are gone, with those that have caught up. Who is to join
        counts as a member until the log shows what became of it, and is proposed again until then. `topics`: as the log has them
        at the index of `row`. `full`: nodes whose disks take nothing. `stalled`: followers that are unreachable or lag."""
        live = topics.live_replicas(self.row.topic)
        self._pending = {
            replica: broker_epoch for replica, broker_epoch in self._pending.items() if live.get(replica) == broker_epoch
        }
        self._advance_watermark()
        for replica, broker_epoch in live.items():
            is_wanted = replica.node in self.row.replicas and replica.node not in full and replica.node not in stalled
            if is_wanted and replica not in self.row.isr and self._may_join(replica):
                self._pending[replica] = broker_epoch
        removed = self._blocked_by_disk(full, live, stalled) if full else []
        if stalled:
            removed += [replica for replica in self.row.isr if replica.node in stalled]
        members = tuple([replica for replica in self.maximal_isr if replica in live and replica not in removed])
        if self.own not in live or members == self.row.isr:
            return None
        named = tuple([(replica.node, live[replica]) for replica in members])
        return ChangeIsr(self.row.topic, self.row.number, self.row.epoch, self.epoch, named)

    def _blocked_by_disk(self, full: Collection[int], live: Container[Replica], stalled: Container[int]) -> list[Replica]:
        """The members on these nodes that lack what one with room has. The leader may be among them: it makes way."""
        able = [each for each in self.row.isr if each in live and each.node not in stalled]
        ends_with_space = [self._ends.get(each, -1) for each in able if each.node not in full]
        newest = max(ends_with_space, default=-1)
        return [each for each in self.row.isr if each.node in full and self._ends.get(each, -1) < newest]

    def _may_join(self, replica: Replica) -> bool:
        return self.is_watermark_current and may_join(self._ends.get(replica, -1), self.watermark, self.epoch_start)
