"""Finds the range of each partition that belongs to a backup, and reads its batches.

A partition's leader records its log end at the moment it applies the log entry that begins the backup. Up to there, the log has
every record that was acknowledged before that entry, and all records of the transactions decided before it. It has no marker of
a later decision, because a leader writes a marker only after applying the decision. So the ends of all partitions agree with the
metadata at that entry, although the leaders apply it at different times, and no transaction waits for a backup.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.base.errors import NotReadyError
from loggos.base.interfaces import Buffer
from loggos.protocols.kafka.errors import Code
from loggos.streams.log.batch_header import CorruptRecordsError
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.topics.table_rows import PartitionKey

if TYPE_CHECKING:
    from loggos.streams.broker import Broker
    from loggos.streams.replicas.partition import AppendResult, LocalReplica

COMMIT_WAIT_S: Final = 12.0  # enough for a failed follower to leave the ISR, and below the timeout of a backup's request


class PartitionCut(msgspec.Struct, frozen=True, array_like=True):
    """The offsets from `start` up to `end` that a backup copies of one partition, as its leader recorded them.

    - `name` is the topic's name, and `replicas` are the partition's nodes, with the leader first.
    - `epochs` has the number and first offset of each leader epoch. Two replicas that have a batch with the same offset and
      leader epoch agree up to it, so any replica that matches `epochs` can serve the copy.
    - `version` is 0 if no record of the range was compacted away, and otherwise identifies the leader's compacted segments.
    - `size` is the approximate number of bytes.
    """

    topic: bytes
    number: int
    name: str
    replicas: tuple[int, ...]
    start: int
    end: int
    epochs: tuple[tuple[int, int], ...]
    version: int
    size: int

    def epoch_at(self, offset: int) -> int:
        """Return the leader epoch of the record at this offset, or -1 if it is before the first epoch."""
        position = bisect_right(self.epochs, offset, key=lambda epoch: epoch[1])
        return self.epochs[position - 1][0] if position else -1


class LeaderCuts:
    """The cuts of the partitions that one broker led when a backup began.

    A cut may end with records that are not committed yet. If the leader changes first, no replica need keep them.
    """

    def __init__(self) -> None:
        self._cuts: dict[PartitionKey, PartitionCut] = {}
        self._uncommitted = 0
        self._progress = asyncio.Event()

    def add(self, cut: PartitionCut, replica: LocalReplica) -> None:
        """Add the cut of a partition that `replica` leads."""
        self._cuts[replica.row.key] = cut
        self._uncommitted += 1
        replica.await_commit(cut.end, partial(self._on_result, replica.row.key))

    def _on_result(self, key: PartitionKey, result: AppendResult) -> None:
        if result.error == Code.NOT_LEADER_OR_FOLLOWER:
            del self._cuts[key]
        self._uncommitted -= 1
        self._progress.set()

    async def settled(self) -> list[PartitionCut]:
        """Return the cuts once they are committed, except those whose leader changed first. The client then starts over.

        A partition that commits nothing for COMMIT_WAIT_S, as with full disks, is returned too: its leader can serve it.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(COMMIT_WAIT_S):
                while self._uncommitted:
                    self._progress.clear()
                    await self._progress.wait()
        return list(self._cuts.values())


class PartitionSource:
    """The component through which a backup learns which offsets to copy from one broker's partitions, and reads their batches."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker

    def cut(self) -> LeaderCuts:
        """Return the offset range that a backup must copy of each partition that this broker leads.

        A partition is left out if this broker has been elected, but its replica has not started that leader epoch yet.
        Backups hold no logs of applications.
        """
        broker = self._broker
        cuts = LeaderCuts()
        for key in broker.topics.led_by.of(broker.node):
            row = broker.topics.partitions[key]
            replica = broker.partitions.get(key)
            if replica is None or replica.leader_state is None or replica.leader_state.epoch != row.leader_epoch:
                continue
            if broker.topics.topics[row.topic].holds_logs:
                continue
            log = replica.log
            start = min(max(log.start, row.start), log.end)
            cuts.add(
                PartitionCut(
                    topic=row.topic,
                    number=row.number,
                    name=broker.topics.topics[row.topic].name,
                    replicas=tuple(dict.fromkeys((broker.node, *row.in_sync, *row.replicas))),
                    start=start,
                    end=log.end,
                    epochs=tuple([(epoch.number, epoch.start) for epoch in log.epochs]),
                    version=self._version(log, start),
                    size=log.size,
                ),
                replica,
            )
        return cuts

    def _version(self, log: PartitionLog, start: int) -> int:
        """Return 0 if compaction of `log` has not reached `start`, and otherwise a hash that changes with each compaction.

        A backup must not combine batches that it read under different numbers: one may still have a value whose tombstone
        compaction has removed from the other.
        """
        compacted_end = _compacted_end(log)
        if compacted_end <= start:
            return 0
        names = [tuple(segment.name) for segment in log.segments if segment.base < compacted_end]
        described = msgspec.msgpack.encode((self._broker.context.registration.directory, compacted_end, names))
        return int.from_bytes(blake2b(described, digest_size=6).digest(), "big") | 1

    async def read(
        self, key: PartitionKey, start: int, end: int, offset: int, until: int, size_bytes: int
    ) -> tuple[int, list[Buffer]]:
        """Read about `size_bytes` of the batches of partition `key` for a backup, from `offset` up to `until`.

        Returns a number that identifies the log's compaction state, and the batches. `start` and `end` are the whole range that
        the backup copies. The partition may have been deleted or reassigned since the backup began. Raises NotReadyError if this
        replica cannot serve the range.
        """
        log = self._broker.store.find(*key)
        if log is None:
            raise NotReadyError("it has no replica of the partition")
        if log.has_pending_truncation or offset < min([log.start, *[segment.base for segment in log.segments[:1]]]):
            raise NotReadyError(f"its replica does not have offset {offset}")
        before = self._version(log, start), log.truncations
        chunks: list[Buffer] = []
        while offset < until and size_bytes > 0:
            try:
                is_in_segment = offset < log.filed
                found = await log.read(offset, size_bytes, until) if is_in_segment else log.read_cached(offset, size_bytes, until)
            except CorruptRecordsError as error:
                raise NotReadyError(f"its replica is damaged after offset {offset}: {error}") from None
            if found is None or not found.chunks:
                break
            chunks += found.chunks
            size_bytes -= sum(map(len, found.chunks))
            offset = found.end
        if _compacted_end(log) > end:  # later records may have replaced some of the range
            raise NotReadyError("its replica was compacted beyond the end of the backup")
        if (self._version(log, start), log.truncations) != before:
            raise NotReadyError("its replica was compacted or truncated during the read")
        return before[0], chunks


def _compacted_end(log: PartitionLog) -> int:
    """Return the offset before which records may be missing, because this replica or the one it copied has compacted them."""
    return max(log.compacted_end, log.sparse_end)
