"""One partition as its node serves it: what producers hand over, what is safe, who waits for that.

Rules:
- Only the leader takes records and gives them out, and only while its part of the cell has its epoch.
- The leader feeds the other replicas (copy.py), and proposes to the log who is in sync.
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

from loggos.base.limits import PARTITION_REVIEW_MS, REPLICA_LAG_CHECKS_MAX, REPLICA_QUIET_CHECKS, STREAMS_BATCH_BYTES_MAX
from loggos.base.machine import Command, Outcome
from loggos.base.ports import Clock
from loggos.streams.errors import Code, Wrong
from loggos.streams.log.batch import LOG_TIME, Batch, batches, header, stamp
from loggos.streams.log.incoming import incoming, packed
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.producers import Misplaced
from loggos.streams.log.reading import Found
from loggos.streams.log.times import Times
from loggos.streams.replicas.copy import Copy
from loggos.streams.replicas.lag import LagDetector
from loggos.streams.replicas.leading import Leading
from loggos.streams.replicas.link import Link
from loggos.streams.replicas.rules import shared_end
from loggos.streams.replicas.wire import Held, Place
from loggos.streams.topics.changes import STALLS_LEVEL, ReportStalls
from loggos.streams.topics.records import Partition as Row
from loggos.streams.topics.records import Replica, Stall
from loggos.streams.topics.rules import Offer, Topics
from loggos.streams.topics.settings import COMPACT, PRODUCER

logger = logging.getLogger(__name__)

_LAGS = f"it has not caught up for {REPLICA_LAG_CHECKS_MAX * PARTITION_REVIEW_MS // 1000} s; check its disk, network and load"

ALL = -1  # acks
OWN = -2  # the same for batches of the broker's own, however few are in sync


class Appended(NamedTuple):
    """What a producer hears: the offset of its first record, or why there is none."""

    error: int
    base: int = -1
    why: str = ""
    time_ms: int = -1  # of its records, if the log gave it


Told = Callable[[Appended], None]
Waiting = deque[tuple[int, int, Told]]  # the end of a batch, its base, and who waits


def _told_with_time(told: Told, time_ms: int, appended: Appended) -> None:
    told(appended if appended.error else appended._replace(time_ms=time_ms))


def _has_records(found: Found) -> bool:
    return any(batch.records for chunk in found.chunks for _, batch in batches(chunk))


class Home(Protocol):
    """The broker that has it."""

    @property
    def node(self) -> int: ...
    @property
    def clock(self) -> Clock: ...
    @property
    def topics(self) -> Topics: ...
    @property
    def links(self) -> Mapping[int, Link]: ...
    @property
    def full(self) -> Collection[int]: ...  # nodes whose disks have no room
    @property
    def level(self) -> int: ...  # the feature level in force
    def propose(self, command: Command, answer: Callable[[Outcome | None], None]) -> None:
        """`answer(None)`: it was not taken, or nobody knows what became of it."""
        ...

    def feed_soon(self, partition: Partition) -> None:
        """Call its `feed` at the end of this turn of the loop."""
        ...

    def when_current(self, then: Callable[[bool], None]) -> None:
        """Call it when all is known here that the cell's log has by now; with False, if nobody can tell."""
        ...


class Partition:
    """`row`: what the log says of it."""

    LEADING: ClassVar[type[Leading]] = Leading

    def __init__(self, home: Home, row: Row, log: PartitionLog, in_sync_min: int) -> None:
        self._home, self.node, self.row, self.log, self.in_sync_min = home, home.node, row, log, in_sync_min
        self._times = Times(home.clock)
        self._copies: dict[int, Copy] = {}
        self._is_asking = False  # for another ISR, or leader
        self._is_reporting = False
        self._lag = LagDetector()
        self._stalls: tuple[Stall, ...] = ()  # why followers make no progress
        self._excluded: Collection[int] = ()  # followers that must not be in the ISR
        self._quiet = (0, 0)  # the log's end at the last check, and for how many checks it has not moved
        self._part = 0
        self.leading: Leading | None = None
        self._producers: dict[int, Waiting] = {ALL: deque(), OWN: deque(), 1: deque()}  # by acks; each in the order of their ends
        self._readers: dict[Callable[[], None], None] = {}
        self._followed = 0  # the leader epoch in which it has nothing but what that leader had
        self._safe = log.start  # as the leaders said
        log.on_flushed = self._flushed
        log.on_refusing = lambda: self._give_up(Code.KAFKA_STORAGE_ERROR)
        log.safe_end = lambda: self._safe if self.leading is None else self.leading.watermark

    # --- what the log of the cell says ---------------------------------------------------------------------------------------

    def changed(self, row: Row, part: int) -> None:
        """`part`: the epoch of this node's part; 0 for none."""
        self.row, self._part = row, part
        self.log.is_fully_replicated = len(row.isr) == len(row.replicas)
        leads = self.log.is_read = row.leader == self.node and part != 0 and row.leader_part == part
        if not leads:
            self._stop_leading()
        elif self.leading is not None and self.leading.epoch == row.leader_epoch:
            self._keep_copies(row)
            self.leading.changed(row)
            self._moved()
        else:
            self._stop_leading()
            self.leading = self.LEADING(self.node, row, self.log.end, self._safe)
            self._keep_copies(row)
            self._flushed()
        self.review()

    def _keep_copies(self, row: Row) -> None:
        """One for each other node with a replica: they come and go while the partition moves."""
        for node in [node for node in self._copies if node not in row.replicas]:
            self._home.links[node].drop(self._copies.pop(node))
        for node in row.replicas:
            if node != self.node and node not in self._copies:
                self._copies[node] = Copy(Place(row.key, row.leader_epoch), self.log, self._home.links[node])
                self._home.links[node].add(self._copies[node])

    def _stop_leading(self) -> None:
        if self.leading is not None:
            self._safe, self.leading = self.leading.watermark, None
            self._lag = LagDetector()
            self._stalls = self._excluded = ()
        for node, copy in self._copies.items():
            self._home.links[node].drop(copy)
        self._copies.clear()
        self._give_up(Code.NOT_LEADER_OR_FOLLOWER)
        self._wake_readers()

    def _give_up(self, error: Code) -> None:
        """Who waits for the disk or for other replicas hears this, and does not learn what becomes of his batch."""
        for waiting in self._producers.values():
            left = list(waiting)
            waiting.clear()
            for _, _, told in left:
                told(Appended(error))

    def left(self) -> None:
        """This node has it no more."""
        self._stop_leading()
        self.log.detach()

    def follow(self, held: Held) -> int:
        """Have no more than the leader has. Gives how far both have the same. In one epoch that is cut once: what came after it
        came from that leader, who counts on it, and `held` may be from an earlier connection."""
        end = self.log.end
        if self._followed != self.row.leader_epoch:
            self._followed, end = self.row.leader_epoch, shared_end(self.log.epochs, end, held.epochs, held.end)
        if end < held.start or self._is_compacted_beyond(end):
            self.log.begin_at(held.start)
        else:
            self.log.cut(end)
            self.log.delete_before(held.start)
        self._safe = min(self._safe, self.log.end)
        self.heard_safe(held.safe)
        return self.log.end

    def _is_compacted_beyond(self, end: int) -> bool:
        """Return whether records before `end` may have been removed in favor of later ones, which a truncation would discard.
        Only an unclean election truncates that far. The follower is then outside the ISR, and copies the whole log again."""
        if end >= self.log.end or self.node in self.row.in_sync:
            return False
        is_compacted = COMPACT in self.log.settings.cleanup_policy
        return end < max(self.log.compacted_end, self.log.sparse_end) or (is_compacted and end < self._safe)

    def heard_safe(self, end: int) -> None:
        """The leader says that all that ends there or before is safe. What is not may be cut, so nothing is deleted for it."""
        self._safe = max(self._safe, min(end, self.log.end))

    def feed(self) -> None:
        """The other replicas get what was appended."""
        for copy in self._copies.values():
            copy.feed()
        if self.log.is_in_memory:
            self._flushed()

    def reached(self, replica: Replica, end: int) -> None:
        """Another replica has so much on its disk."""
        if self.leading is not None:
            self.leading.flushed(replica, end)
            self._moved()
            if len(self.row.isr) < len(self.row.replicas) or self._home.full:  # else nobody can join, and who is gone is told
                self.review()

    def review(self) -> None:
        """Who is gone leaves the ISR, who has caught up joins it: once the log says so."""
        leading, topics = self.leading, self._home.topics
        if leading is None and self.log.is_in_memory:
            self._offer()
        if leading is None or self._is_asking or topics.partitions.get(self.row.key) is not self.row:
            return  # or `changed` is about to be called
        known, command = leading.watermark, leading.wanted(topics, self._home.full, self._excluded)
        if leading.watermark > known:  # who was to join is gone
            self._moved()
        if command is not None:
            self._is_asking = True
            self._home.propose(command, self._asked)

    def check_followers(self) -> None:
        """Find the followers that are unreachable or lag, and report why. Call it every PARTITION_REVIEW_MS, before `review`."""
        leading, links = self.leading, self._home.links
        if leading is None or not self._copies:
            return
        ends = {replica.node: leading.end_of(replica) for replica in self.row.isr if replica.node != self.node}
        lagging = self._lag.check(ends, self.log.end)
        self._excluded = [node for node in self._copies if node in lagging or links[node].unreachable]
        lagging += [stall.node for stall in self._stalls if stall.why == _LAGS and stall.node not in ends]  # until it rejoins
        reasons = {node: links[node].problem or copy.failure for node, copy in self._copies.items()}
        self._report(tuple([Stall(node, why or _LAGS) for node, why in reasons.items() if why or node in lagging]))
        end, checks = self._quiet
        self._quiet = self.log.end, checks + 1 if end == self.log.end else 0
        for copy in self._copies.values():
            if copy.failure:
                copy.feed()  # the damaged records may be deleted by now
            elif self._quiet[1] >= REPLICA_QUIET_CHECKS:
                copy.announce()

    def _report(self, stalls: tuple[Stall, ...]) -> None:
        """Log what has changed, and store it in the partition's row, where `loggos topic why` finds it on every node."""
        row = self.row
        if stalls != self._stalls:
            topic = self._home.topics.topics.get(row.topic)
            name = f"{topic.name if topic is not None else row.topic.hex()}/{row.number}"
            for stall in stalls:
                if stall not in self._stalls:
                    logger.warning("follower stalled", {"partition": name, "follower": stall.node, "why": stall.why})
            self._stalls = stalls
        if stalls != row.stalls and not self._is_reporting and self._home.level >= STALLS_LEVEL:
            self._is_reporting = True
            self._home.propose(ReportStalls(*row.key, row.leader_epoch, stalls), self._reported)

    def _reported(self, outcome: Outcome | None) -> None:
        self._is_reporting = False

    def _offer(self) -> None:
        """If nobody in sync has what was in memory, the longest log leads: tell how far this one goes."""
        row, topics, log = self.row, self._home.topics, self.log
        own = next((replica for replica in row.isr if replica.node == self.node), None)
        has_told = any((each.node, each.part) == (self.node, self._part) for each in row.offered)
        if own is None or not self._part or has_told or self._is_asking or any(map(topics.has_copy, row.isr)):
            return
        self._is_asking = True
        last = log.epochs[-1].number if log.epochs else 0
        self._home.propose(Offer(*row.key, row.leader_epoch, self.node, self._part, last, log.end), self._asked)

    def _asked(self, outcome: Outcome | None) -> None:
        self._is_asking = False

    # --- producing -----------------------------------------------------------------------------------------------------------

    def produce(self, records: memoryview, acks: int, told: Told, *, is_oldest: bool = False) -> None:
        """Append one batch, and call `told` once with the result. `is_oldest`: its producer has no earlier batch outstanding."""
        leading = self.leading
        if leading is None:
            told(Appended(Code.NOT_LEADER_OR_FOLLOWER))
            return
        if acks == ALL and len(leading.row.isr) < self.in_sync_min:
            told(Appended(Code.NOT_ENOUGH_REPLICAS))
            return
        if self.log.refusing:
            told(Appended(Code.KAFKA_STORAGE_ERROR, why=self.log.refusing))
            return
        settings = self.log.settings
        try:
            batch = self._times.settle(records, incoming(records, settings), settings)
            repeated = self.log.producers.repeated(batch, is_oldest=is_oldest) if batch.producer >= 0 else None
            if settings.compression_type != PRODUCER and repeated is None:
                records, batch = packed(records, batch, settings)
                if batch.size > STREAMS_BATCH_BYTES_MAX:
                    why = f"the batch has {batch.size} bytes after recompression; the limit is {STREAMS_BATCH_BYTES_MAX}"
                    raise Wrong(Code.MESSAGE_TOO_LARGE, f"{why}: send smaller batches")
        except Wrong as error:
            told(Appended(error.code, why=error.why))
            return
        except Misplaced as error:
            self._refuse_misplaced(Appended(error.code, why=str(error)), leading, told)
            return
        if batch.attributes & LOG_TIME:
            time_ms = batch.last_ms if repeated is None else self.log.time_of(repeated.base)
            told = partial(_told_with_time, told, time_ms)
        if repeated is not None:
            self.tell_later(repeated.base, repeated.end, acks, told)  # when its first answer was due, or is
            return
        base = self._append(records, batch, leading)
        self._producers[acks or 1].append((self.log.end, base, told))  # with acks=0 nobody hears, but his memory is given back

    def _refuse_misplaced(self, refused: Appended, leading: Leading, told: Told) -> None:
        """A producer takes this for a loss of records, and may give up. If he has written more to the next leader, of whom this
        one has not heard yet, nothing is lost: so the cell is asked first."""

        def answer(is_current: bool) -> None:
            leads = is_current and self.leading is leading
            told(refused if leads else Appended(Code.NOT_LEADER_OR_FOLLOWER))

        self._home.when_current(answer)

    def _append(self, records: memoryview | bytearray, batch: Batch, leading: Leading) -> int:
        base = self.log.end
        stamp(records, 0, base, leading.epoch)
        self.log.append(records, batch._replace(base=base, epoch=leading.epoch))
        self._home.feed_soon(self)
        return base

    def write(self, records: bytearray, told: Told) -> None:
        """Append a batch of this broker's own. `told` hears when all that are in sync have it."""
        assert self.leading is not None
        base = self._append(records, header(records), self.leading)
        self._producers[OWN].append((self.log.end, base, told))

    def tell_later(self, base: int, end: int, acks: int, told: Told) -> None:
        """Of a batch that was appended before: `told` hears when it is as safe as `acks` asks."""
        assert self.leading is not None
        if acks == 0:
            told(Appended(Code.NONE, base))
            return
        waiting = self._producers[acks]
        waiting.insert(bisect_right(waiting, end, key=lambda each: each[0]), (end, base, told))
        self._answer(acks)

    def _flushed(self) -> None:
        if self.leading is not None:
            self._answer(1)
            self.leading.flushed(self.leading.own, self.log.held)
            self._moved()

    def _moved(self) -> None:
        """The watermark may have moved."""
        self._answer(ALL)
        self._answer(OWN)
        self._wake_readers()

    def _answer(self, acks: int) -> None:
        """Those whose batches are as safe as they asked for."""
        waiting, leading = self._producers[acks], self.leading
        if not waiting:
            return
        assert leading is not None
        until = self.log.held if acks == 1 else leading.watermark
        while waiting and waiting[0][0] <= until:
            _, base, told = waiting.popleft()
            if acks == ALL and len(leading.row.isr) < self.in_sync_min:
                told(Appended(Code.NOT_ENOUGH_REPLICAS_AFTER_APPEND))
            else:
                told(Appended(Code.NONE, base))

    # --- consuming -----------------------------------------------------------------------------------------------------------

    @property
    def stable_end(self) -> int:
        """How far those may read who want only what was committed."""
        return self.log.producers.stable_end(self.leading.watermark) if self.leading is not None else self.log.start

    async def read(self, offset: int, size_max: int, until: int) -> Found:
        """Whole batches from that offset on, which end at `until` or before.

        Batches that compaction has emptied are skipped while there are others: KafkaJS advances only by the records that it
        receives, and would repeat such a fetch for ever."""
        found = self.log.newest(offset, size_max, until) or await self.log.read(offset, size_max, until)
        while found.chunks and found.end < until and not _has_records(found):
            following = self.log.newest(found.end, size_max, until) or await self.log.read(found.end, size_max, until)
            if not following.chunks:
                break
            found = following
        return found

    def wait(self, wake: Callable[[], None]) -> None:
        """Call it once, when there may be more to read or nobody leads here any more."""
        self._readers[wake] = None

    def forget(self, wake: Callable[[], None]) -> None:
        self._readers.pop(wake, None)

    def _wake_readers(self) -> None:
        if self._readers:
            readers, self._readers = self._readers, {}
            for wake in readers:
                wake()
