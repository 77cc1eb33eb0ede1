"""One partition as its node serves it: what producers hand over, what is safe, who waits for that.

Rules:
- Only the leader takes records and gives them out, and only while its part of the cell has its epoch.
- The leader feeds the other replicas (remote_replica.py), and proposes to the log who is in sync.
- acks=all is answered when the watermark has passed the batch, and only while the ISR has `min.insync.replicas` members; acks=1
  when the batch is on the leader's own disk.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import ClassVar, NamedTuple, Protocol

from loggos.base.interfaces import Clock
from loggos.base.limits import PARTITION_REVIEW_MS, REPLICA_LAG_CHECKS_MAX, REPLICA_QUIET_CHECKS, STREAMS_BATCH_BYTES_MAX
from loggos.base.state_machine import Command, Outcome
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.protocols.kafka.topic_config import COMPACT
from loggos.streams.log.batch import LOG_TIME, BatchHeader, batches, header, set_offset_and_epoch
from loggos.streams.log.batch_validation import recompress_for_topic, validate_batch
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.producers import SequenceError
from loggos.streams.log.segment_reader import ReadResult
from loggos.streams.log.timestamps import TimestampValidator
from loggos.streams.replicas.lag import LagDetector
from loggos.streams.replicas.leader_state import LeaderState
from loggos.streams.replicas.link import ReplicaLink
from loggos.streams.replicas.remote_replica import RemoteReplica
from loggos.streams.replicas.rules import truncation_offset
from loggos.streams.replicas.wire import LeaderLog, PartitionId
from loggos.streams.topics.changes import STALLS_LEVEL, ReportStalls
from loggos.streams.topics.records import PartitionRow as Row
from loggos.streams.topics.records import Replica, Stall
from loggos.streams.topics.rules import ReportLogEnd, Topics
from loggos.streams.topics.settings import PRODUCER

logger = logging.getLogger(__name__)

_LAG_REASON = (
    f"it has not caught up for {REPLICA_LAG_CHECKS_MAX * PARTITION_REVIEW_MS // 1000} s; check its disk, network and load"
)

ACKS_ALL = -1  # acks
ACKS_INTERNAL = -2  # the same for batches of the broker's own, however few are in sync


class AppendResult(NamedTuple):
    """What a producer hears: the offset of its first record, or why there is none."""

    error: int
    base: int = -1
    reason: str = ""
    time_ms: int = -1  # of its records, if the log gave it


AppendCallback = Callable[[AppendResult], None]
Waiting = deque[tuple[int, int, AppendCallback]]  # the end of a batch, its base, and who waits


def _with_append_time(on_done: AppendCallback, time_ms: int, appended: AppendResult) -> None:
    on_done(appended if appended.error else appended._replace(time_ms=time_ms))


def _has_records(found: ReadResult) -> bool:
    return any(batch.records for chunk in found.chunks for _, batch in batches(chunk))


class PartitionContext(Protocol):
    """The broker that has it."""

    @property
    def node(self) -> int: ...
    @property
    def clock(self) -> Clock: ...
    @property
    def topics(self) -> Topics: ...
    @property
    def links(self) -> Mapping[int, ReplicaLink]: ...
    @property
    def full_nodes(self) -> Collection[int]: ...  # nodes whose disks have no room
    @property
    def level(self) -> int: ...  # the feature level in force
    def propose(self, command: Command, answer: Callable[[Outcome | None], None]) -> None:
        """`answer(None)`: it was not taken, or nobody knows what became of it."""
        ...

    def feed_soon(self, partition: LocalReplica) -> None:
        """Call its `feed` at the end of this turn of the loop."""
        ...

    def read_barrier(self, then: Callable[[bool], None]) -> None:
        """Call it when all is known here that the cell's log has by now; with False, if nobody can tell."""
        ...


class LocalReplica:
    """`row`: what the log says of it."""

    LEADING: ClassVar[type[LeaderState]] = LeaderState

    def __init__(self, broker: PartitionContext, row: Row, log: PartitionLog, min_isr: int) -> None:
        self._broker, self.node, self.row, self.log, self.min_isr = broker, broker.node, row, log, min_isr
        self._timestamps = TimestampValidator(broker.clock)
        self._remotes: dict[int, RemoteReplica] = {}
        self._is_proposing = False  # for another ISR, or leader
        self._is_reporting = False
        self._lag = LagDetector()
        self._stalls: tuple[Stall, ...] = ()  # why followers make no progress
        self._excluded: Collection[int] = ()  # followers that must not be in the ISR
        self._quiet = (0, 0)  # the log's end at the last check, and for how many checks it has not moved
        self._broker_epoch = 0
        self.leader_state: LeaderState | None = None
        self._producers: dict[int, Waiting] = {
            ACKS_ALL: deque(),
            ACKS_INTERNAL: deque(),
            1: deque(),
        }  # by acks; each in the order of their ends
        self._readers: dict[Callable[[], None], None] = {}
        self._truncated_epoch = 0  # the leader epoch in which it has nothing but what that leader had
        self._follower_watermark = log.start  # as the leaders said
        log.on_flushed = self._flushed
        log.on_write_error = lambda: self._fail_waiters(Code.KAFKA_STORAGE_ERROR)
        log.safe_end = lambda: self._follower_watermark if self.leader_state is None else self.leader_state.watermark

    # --- what the log of the cell says ---------------------------------------------------------------------------------------

    def update(self, row: Row, broker_epoch: int) -> None:
        """`part`: the epoch of this node's part; 0 for none."""
        self.row, self._broker_epoch = row, broker_epoch
        self.log.is_fully_replicated = len(row.isr) == len(row.replicas)
        leads = self.log.is_read = row.leader == self.node and broker_epoch != 0 and row.leader_part == broker_epoch
        if not leads:
            self._stop_leading()
        elif self.leader_state is not None and self.leader_state.epoch == row.leader_epoch:
            self._update_remotes(row)
            self.leader_state.update(row)
            self._on_watermark_moved()
        else:
            self._stop_leading()
            self.leader_state = self.LEADING(self.node, row, self.log.end, self._follower_watermark)
            self._update_remotes(row)
            self._flushed()
        self.review_isr()

    def _update_remotes(self, row: Row) -> None:
        """One for each other node with a replica: they come and go while the partition moves."""
        for node in [node for node in self._remotes if node not in row.replicas]:
            self._broker.links[node].drop(self._remotes.pop(node))
        for node in row.replicas:
            if node != self.node and node not in self._remotes:
                self._remotes[node] = RemoteReplica(PartitionId(row.key, row.leader_epoch), self.log, self._broker.links[node])
                self._broker.links[node].add(self._remotes[node])

    def _stop_leading(self) -> None:
        if self.leader_state is not None:
            self._follower_watermark, self.leader_state = self.leader_state.watermark, None
            self._lag = LagDetector()
            self._stalls = self._excluded = ()
        for node, remote in self._remotes.items():
            self._broker.links[node].drop(remote)
        self._remotes.clear()
        self._fail_waiters(Code.NOT_LEADER_OR_FOLLOWER)
        self._wake_readers()

    def _fail_waiters(self, error: Code) -> None:
        """Who waits for the disk or for other replicas hears this, and does not learn what becomes of his batch."""
        for waiting in self._producers.values():
            failed = list(waiting)
            waiting.clear()
            for _, _, on_done in failed:
                on_done(AppendResult(error))

    def close(self) -> None:
        """This node has it no more."""
        self._stop_leading()
        self.log.detach()

    def truncate_to_leader(self, leader_log: LeaderLog) -> int:
        """Have no more than the leader has. Gives how far both have the same. In one epoch that is cut once: what came after it
        came from that leader, who counts on it, and `held` may be from an earlier connection."""
        end = self.log.end
        if self._truncated_epoch != self.row.leader_epoch:
            self._truncated_epoch, end = (
                self.row.leader_epoch,
                truncation_offset(self.log.epochs, end, leader_log.epochs, leader_log.end),
            )
        if end < leader_log.start or self._is_compacted_beyond(end):
            self.log.reset(leader_log.start)
        else:
            self.log.truncate(end)
            self.log.delete_before(leader_log.start)
        self._follower_watermark = min(self._follower_watermark, self.log.end)
        self.update_watermark(leader_log.safe)
        return self.log.end

    def _is_compacted_beyond(self, end: int) -> bool:
        """Return whether records before `end` may have been removed in favor of later ones, which a truncation would discard.
        Only an unclean election truncates that far. The follower is then outside the ISR, and copies the whole log again."""
        if end >= self.log.end or self.node in self.row.in_sync:
            return False
        is_compacted = COMPACT in self.log.settings.cleanup_policy
        return end < max(self.log.compacted_end, self.log.sparse_end) or (is_compacted and end < self._follower_watermark)

    def update_watermark(self, end: int) -> None:
        """The leader says that all that ends there or before is safe. What is not may be cut, so nothing is deleted for it."""
        self._follower_watermark = max(self._follower_watermark, min(end, self.log.end))

    def feed(self) -> None:
        """The other replicas get what was appended."""
        for remote in self._remotes.values():
            remote.feed()
        if self.log.is_in_memory:
            self._flushed()

    def reached(self, replica: Replica, end: int) -> None:
        """Another replica has so much on its disk."""
        if self.leader_state is not None:
            self.leader_state.on_flushed(replica, end)
            self._on_watermark_moved()
            if (
                len(self.row.isr) < len(self.row.replicas) or self._broker.full_nodes
            ):  # else nobody can join, and who is gone is told
                self.review_isr()

    def review_isr(self) -> None:
        """Who is gone leaves the ISR, who has caught up joins it: once the log says so."""
        leader_state, topics = self.leader_state, self._broker.topics
        if leader_state is None and self.log.is_in_memory:
            self._report_log_end()
        if leader_state is None or self._is_proposing or topics.partitions.get(self.row.key) is not self.row:
            return  # or `changed` is about to be called
        known, command = leader_state.watermark, leader_state.next_isr(topics, self._broker.full_nodes, self._excluded)
        if leader_state.watermark > known:  # who was to join is gone
            self._on_watermark_moved()
        if command is not None:
            self._is_proposing = True
            self._broker.propose(command, self._on_proposal_done)

    def check_followers(self) -> None:
        """Find the followers that are unreachable or lag, and report why. Call it every PARTITION_REVIEW_MS, before `review`."""
        leader_state, links = self.leader_state, self._broker.links
        if leader_state is None or not self._remotes:
            return
        ends = {replica.node: leader_state.end_of(replica) for replica in self.row.isr if replica.node != self.node}
        lagging = self._lag.check(ends, self.log.end)
        self._excluded = [node for node in self._remotes if node in lagging or links[node].unreachable]
        lagging += [
            stall.node for stall in self._stalls if stall.why == _LAG_REASON and stall.node not in ends
        ]  # until it rejoins
        reasons = {node: links[node].problem or remote.failure for node, remote in self._remotes.items()}
        self._report(tuple([Stall(node, reason or _LAG_REASON) for node, reason in reasons.items() if reason or node in lagging]))
        end, checks = self._quiet
        self._quiet = self.log.end, checks + 1 if end == self.log.end else 0
        for remote in self._remotes.values():
            if remote.failure:
                remote.feed()  # the damaged records may be deleted by now
            elif self._quiet[1] >= REPLICA_QUIET_CHECKS:
                remote.announce()

    def _report(self, stalls: tuple[Stall, ...]) -> None:
        """Log what has changed, and store it in the partition's row, where `loggos topic why` finds it on every node."""
        row = self.row
        if stalls != self._stalls:
            topic = self._broker.topics.topics.get(row.topic)
            name = f"{topic.name if topic is not None else row.topic.hex()}/{row.number}"
            for stall in stalls:
                if stall not in self._stalls:
                    logger.warning("follower stalled", {"partition": name, "follower": stall.node, "why": stall.why})
            self._stalls = stalls
        if stalls != row.stalls and not self._is_reporting and self._broker.level >= STALLS_LEVEL:
            self._is_reporting = True
            self._broker.propose(ReportStalls(*row.key, row.leader_epoch, stalls), self._reported)

    def _reported(self, outcome: Outcome | None) -> None:
        self._is_reporting = False

    def _report_log_end(self) -> None:
        """If nobody in sync has what was in memory, the longest log leads: tell how far this one goes."""
        row, topics, log = self.row, self._broker.topics, self.log
        own = next((replica for replica in row.isr if replica.node == self.node), None)
        has_reported = any((each.node, each.part) == (self.node, self._broker_epoch) for each in row.offered)
        if (
            own is None
            or not self._broker_epoch
            or has_reported
            or self._is_proposing
            or any(map(topics.is_replica_live, row.isr))
        ):
            return
        self._is_proposing = True
        last = log.epochs[-1].number if log.epochs else 0
        self._broker.propose(
            ReportLogEnd(*row.key, row.leader_epoch, self.node, self._broker_epoch, last, log.end), self._on_proposal_done
        )

    def _on_proposal_done(self, outcome: Outcome | None) -> None:
        self._is_proposing = False

    # --- producing -----------------------------------------------------------------------------------------------------------

    def produce(self, records: memoryview, acks: int, on_done: AppendCallback, *, is_oldest: bool = False) -> None:
        """Append one batch, and call `told` once with the result. `is_oldest`: its producer has no earlier batch outstanding."""
        leader_state = self.leader_state
        if leader_state is None:
            on_done(AppendResult(Code.NOT_LEADER_OR_FOLLOWER))
            return
        if acks == ACKS_ALL and len(leader_state.row.isr) < self.min_isr:
            on_done(AppendResult(Code.NOT_ENOUGH_REPLICAS))
            return
        if self.log.write_error:
            on_done(AppendResult(Code.KAFKA_STORAGE_ERROR, reason=self.log.write_error))
            return
        settings = self.log.settings
        try:
            batch = self._timestamps.validate(records, validate_batch(records, settings), settings)
            repeated = self.log.producers.repeated(batch, is_oldest=is_oldest) if batch.producer >= 0 else None
            if settings.compression_type != PRODUCER and repeated is None:
                records, batch = recompress_for_topic(records, batch, settings)
                if batch.size > STREAMS_BATCH_BYTES_MAX:
                    reason = f"the batch has {batch.size} bytes after recompression; the limit is {STREAMS_BATCH_BYTES_MAX}"
                    raise KafkaError(Code.MESSAGE_TOO_LARGE, f"{reason}: send smaller batches")
        except KafkaError as error:
            on_done(AppendResult(error.code, reason=error.reason))
            return
        except SequenceError as error:
            self._reject_sequence(AppendResult(error.code, reason=str(error)), leader_state, on_done)
            return
        if batch.attributes & LOG_TIME:
            time_ms = batch.last_ms if repeated is None else self.log.time_of(repeated.base)
            on_done = partial(_with_append_time, on_done, time_ms)
        if repeated is not None:
            self.await_ack(repeated.base, repeated.end, acks, on_done)  # when its first answer was due, or is
            return
        base = self._append(records, batch, leader_state)
        self._producers[acks or 1].append((self.log.end, base, on_done))  # with acks=0 nobody hears, but his memory is given back

    def _reject_sequence(self, rejection: AppendResult, leader_state: LeaderState, on_done: AppendCallback) -> None:
        """A producer takes this for a loss of records, and may give up. If he has written more to the next leader, of whom this
        one has not heard yet, nothing is lost: so the cell is asked first."""

        def answer(is_current: bool) -> None:
            leads = is_current and self.leader_state is leader_state
            on_done(rejection if leads else AppendResult(Code.NOT_LEADER_OR_FOLLOWER))

        self._broker.read_barrier(answer)

    def _append(self, records: memoryview | bytearray, batch: BatchHeader, leader_state: LeaderState) -> int:
        base = self.log.end
        set_offset_and_epoch(records, 0, base, leader_state.epoch)
        self.log.append(records, batch._replace(base=base, epoch=leader_state.epoch))
        self._broker.feed_soon(self)
        return base

    def append_internal(self, records: bytearray, on_done: AppendCallback) -> None:
        """Append a batch of this broker's own. `told` hears when all that are in sync have it."""
        assert self.leader_state is not None
        base = self._append(records, header(records), self.leader_state)
        self._producers[ACKS_INTERNAL].append((self.log.end, base, on_done))

    def await_ack(self, base: int, end: int, acks: int, on_done: AppendCallback) -> None:
        """Of a batch that was appended before: `told` hears when it is as safe as `acks` asks."""
        assert self.leader_state is not None
        if acks == 0:
            on_done(AppendResult(Code.NONE, base))
            return
        waiting = self._producers[acks]
        waiting.insert(bisect_right(waiting, end, key=lambda each: each[0]), (end, base, on_done))
        self._complete_waiters(acks)

    def _flushed(self) -> None:
        if self.leader_state is not None:
            self._complete_waiters(1)
            self.leader_state.on_flushed(self.leader_state.own, self.log.durable_end)
            self._on_watermark_moved()

    def _on_watermark_moved(self) -> None:
        """The watermark may have moved."""
        self._complete_waiters(ACKS_ALL)
        self._complete_waiters(ACKS_INTERNAL)
        self._wake_readers()

    def _complete_waiters(self, acks: int) -> None:
        """Those whose batches are as safe as they asked for."""
        waiting, leader_state = self._producers[acks], self.leader_state
        if not waiting:
            return
        assert leader_state is not None
        until = self.log.durable_end if acks == 1 else leader_state.watermark
        while waiting and waiting[0][0] <= until:
            _, base, on_done = waiting.popleft()
            if acks == ACKS_ALL and len(leader_state.row.isr) < self.min_isr:
                on_done(AppendResult(Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND))
            else:
                on_done(AppendResult(Code.NONE, base))

    # --- consuming -----------------------------------------------------------------------------------------------------------

    @property
    def stable_end(self) -> int:
        """How far those may read who want only what was committed."""
        return self.log.producers.stable_end(self.leader_state.watermark) if self.leader_state is not None else self.log.start

    async def read(self, offset: int, size_max: int, until: int) -> ReadResult:
        """Whole batches from that offset on, which end at `until` or before.

        Batches that compaction has emptied are skipped while there are others: KafkaJS advances only by the records that it
        receives, and would repeat such a fetch for ever."""
        found = self.log.read_cached(offset, size_max, until) or await self.log.read(offset, size_max, until)
        while found.chunks and found.end < until and not _has_records(found):
            following = self.log.read_cached(found.end, size_max, until) or await self.log.read(found.end, size_max, until)
            if not following.chunks:
                break
            found = following
        return found

    def add_waiter(self, wake: Callable[[], None]) -> None:
        """Call it once, when there may be more to read or nobody leads here any more."""
        self._readers[wake] = None

    def remove_waiter(self, wake: Callable[[], None]) -> None:
        self._readers.pop(wake, None)

    def _wake_readers(self) -> None:
        if self._readers:
            readers, self._readers = self._readers, {}
            for wake in readers:
                wake()
