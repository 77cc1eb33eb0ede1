"""The protocol with one of its rules left out: the search must find each (safety rules 23 and 24)."""

from __future__ import annotations

from collections.abc import Collection, Container, Sequence

from msgspec.structs import replace

from loggos.streams.replicas.leader_state import LeaderState
from loggos.streams.replicas.watermark_and_truncation import LeaderEpoch
from loggos.streams.topics.commands import ChangeIsr, Topics
from loggos.streams.topics.table_rows import PartitionRow, Replica, Topic
from tests.streams.replicas.model import Lone, Model, Moving, Node


class KeepsItsEpoch(Topics):
    """A leader that starts again leads on in the epoch that it had."""

    def elect(self, partition: PartitionRow) -> PartitionRow | None:
        elected = super().elect(partition)
        if elected is not None and elected.leader == partition.leader:
            return replace(elected, leader_epoch=partition.leader_epoch)
        return elected


class AnyDirectory(Topics):
    """Who was in sync may lead, whatever is on its disk."""

    def is_replica_live(self, replica: Replica) -> bool:
        return replica.node in self.brokers


class KeepsItsPlace(Topics):
    """Who was in sync may lead, though his process is another one."""

    def is_replica_live(self, replica: Replica) -> bool:
        return super().is_replica_live(replace(replica, broker_epoch=0))


class AloneIsEnough(LeaderState):
    """What the leader has is safe."""

    def _advance_watermark(self) -> None:
        self.is_watermark_current, self.watermark = True, max(self.watermark, self._ends.get(self.own, 0))


class LeavesSlowest(LeaderState):
    """The slowest of those in sync does not count, before the log has let it go."""

    def _advance_watermark(self) -> None:
        ends = sorted([self._ends.get(replica, 0) for replica in self.maximal_isr])
        self.is_watermark_current, self.watermark = True, max(self.watermark, ends[min(1, len(ends) - 1)])


class ForgetsAdditions(LeaderState):
    """Who is proposed does not count before the log is seen to have it."""

    def next_isr(self, topics: Topics, full: Collection[int] = (), stalled: Container[int] = ()) -> ChangeIsr | None:
        command = super().next_isr(topics, full, stalled)
        self.set_pending({})
        return command


class JoinsAnyTime(LeaderState):
    """Who answers at all may join, however little it has."""

    def _may_join(self, replica: Replica) -> bool:
        return self._ends.get(replica, -1) >= 0


class KnowsNodes(LeaderState):
    """What a node said once holds for whatever it has later."""

    def on_flushed(self, replica: Replica, end: int) -> bool:
        known = self.watermark
        for directory in range(10 * replica.node, 10 * replica.node + 9):
            super().on_flushed(Replica(replica.node, directory), end)
        return self.watermark > known


class SaysTooEarly(Model):
    """A follower tells what it has, not what is on its disk."""

    def says(self, node: Node) -> Node:
        return super().says(node._replace(flushed=len(node.log)))._replace(flushed=node.flushed)


class CutsByLength(Model):
    """A follower gives up what is longer than its leader's log, whatever the epochs are."""

    def shared(self, own: Sequence[LeaderEpoch], own_end: int, leaders: Sequence[LeaderEpoch], leaders_end: int) -> int:
        return min(own_end, leaders_end)


class CutsByWatermark(Model):
    """A follower gives up what it does not know to be safe: nothing, after a start."""

    def shared(self, own: Sequence[LeaderEpoch], own_end: int, leaders: Sequence[LeaderEpoch], leaders_end: int) -> int:
        return 0


class _Anybody(Topics):
    """Where nobody in sync is left, another one leads, and nobody was asked."""

    def _allows_unclean(self, topic: Topic) -> bool:
        return True


class LeadsAnybody(Model):
    """Only the first is in sync, and the partition does not wait for it."""

    topics, in_sync = _Anybody, (1,)


class _Hasty(Topics):
    """Replicas that are to come count as in sync."""

    def elect(self, partition: PartitionRow) -> PartitionRow | None:
        coming = [Replica(node, self.brokers[node].directory) for node in partition.adding if node in self.brokers]
        return super().elect(replace(partition, isr=tuple(dict.fromkeys((*partition.isr, *coming)))))


class MovesAtOnce(Moving):
    """A partition has moved before its new replicas have anything."""

    topics = _Hasty


class _SameEpoch(Topics):
    """Who leads by a loss that was accepted continues in the epoch before."""

    def with_leader(self, partition: PartitionRow, node: int, isr: Sequence[Replica]) -> PartitionRow:
        led = super().with_leader(partition, node, isr)
        return led if isr else replace(led, leader_epoch=partition.leader_epoch)


class AcceptsInPlace(Lone):
    """A loss that is accepted begins no leader epoch."""

    topics = _SameEpoch


def with_topics(topics: type[Topics], model: type[Model] = Model) -> type[Model]:
    return type(topics.__name__, (model,), {"topics": topics})


def with_leading(leading: type[LeaderState]) -> type[Model]:
    return type(leading.__name__, (Model,), {"leading": leading})
