"""Erases the values and headers of one key from the partitions of a broker.

First each leader deletes the key with a tombstone, and names an offset before which no value of it counts. Then every replica
waits until its high watermark has passed that offset, rewrites the segments that hold such values, and wipes the shared journal.
No message of this module contains the key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from loggos.base.errors import NotReadyError, OutOfSpaceError
from loggos.base.polling import POLL_S, poll_until
from loggos.streams.broker import Broker
from loggos.streams.log.batch_header import CorruptRecordsError
from loggos.streams.log.key_removal import search
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.record_codec import tombstone_batch
from loggos.streams.log.segment import Segment
from loggos.streams.log.store import DIRECTORY
from loggos.streams.replicas.partition import AppendResult, LocalReplica

WAIT_S: Final = 30.0  # for replication; a failed follower has left the ISR by then
_FAILURES: Final = (NotReadyError, CorruptRecordsError, OutOfSpaceError, FileNotFoundError)
_BEHIND: Final = "this replica is behind its leader, or the partition has none"


class Tombstones(NamedTuple):
    """The result of writing tombstones for one record key to the partitions of a topic that a broker leads.

    `ends` maps each partition number to the offset before which the key is deleted. `held` lists the partitions that had a value
    of the key, and `problems` has a message for each partition that failed.
    """

    ends: dict[int, int]
    held: list[int]
    problems: list[str]


def _describe(number: int, error: Exception) -> str:
    reason = "its segments changed during the erasure" if isinstance(error, FileNotFoundError) else str(error)
    return f"partition {number}: {reason}"


def _has_committed(log: PartitionLog, end: int) -> bool:
    """Return whether the records of `log` before the offset `end` are below the high watermark and synced to this node's disk."""
    return min(log.high_watermark(), log.flushed) >= end and not log.has_pending_truncation


class KeyEraser:
    """The broker component that erases a record key from a topic: it writes tombstones, and removes old values from the disk.

    Both steps are safe to repeat.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._store = broker.store
        self._disk = broker.context.env.disk

    async def write_tombstones(self, topic: bytes, key: bytes, numbers: Iterable[int]) -> Tombstones:
        """Write a tombstone for `key` to each partition in `numbers` that this broker leads and that holds a value of the key.

        Returns, for each partition that this broker leads, the offset before which the key is deleted, or an error message.
        """
        written = Tombstones({}, [], [])
        for number in numbers:
            replica = self._broker.partitions.get((topic, number))
            if replica is None or replica.leader_state is None:
                continue
            try:
                written.ends[number], is_held = await self._delete(replica, key)
            except _FAILURES as error:
                written.problems.append(_describe(number, error))
            else:
                written.held.extend([number] if is_held else [])
        return written

    async def _delete(self, replica: LocalReplica, key: bytes) -> tuple[int, bool]:
        """Write a tombstone for `key` to a partition that this broker leads, if the partition holds a value of the key.

        Waits until the ISR has replicated the log that far. Returns the offset before which the key is deleted, and whether a
        tombstone was written. Raises NotReadyError on a timeout, a change of leader, or a disk that accepts no writes.
        """
        log = replica.log
        leadership = replica.leader_state
        async with self._store.compacting:
            end = log.end
            found = await search(log, key, end)
        is_held = bool(found.segments) or found.has_later
        if replica.leader_state is not leadership:
            raise NotReadyError("its leader changed")
        if is_held:
            if log.write_error:
                raise NotReadyError(log.write_error)
            results: list[AppendResult] = []
            replica.append_internal(tombstone_batch(key, self._broker.clock.wall_ms()), results.append)
            end = log.end
        await poll_until(lambda: replica.leader_state is not leadership or log.high_watermark() >= end, WAIT_S)
        if replica.leader_state is not leadership or log.high_watermark() < end:
            raise NotReadyError("its leader changed, or its in-sync replicas do not respond")
        return end, is_held

    async def remove_values(self, topic: bytes, key: bytes, ends: Mapping[int, int]) -> list[str]:
        """Remove the values of `key` from this broker's disk, in each partition of `topic` up to its offset in `ends`.

        Returns an error message for each failure, so an empty list means success.
        """
        replicas = {number: self._broker.partitions.get((topic, number)) for number in ends}
        logs = {number: replica.log for number, replica in replicas.items() if replica is not None}
        await poll_until(lambda: all(_has_committed(log, ends[number]) for number, log in logs.items()), WAIT_S)
        problems = []
        for number, log in logs.items():
            try:
                async with self._store.compacting:
                    await self._remove(log, key, ends[number])
            except _FAILURES as error:
                problems.append(_describe(number, error))
        if not await self._store.wipe_journal():
            problems.append("the partitions' journal cannot be wiped, because the disk is full or the node is stopping")
        return problems + await self._await_unassigned(topic)

    async def _remove(self, log: PartitionLog, key: bytes, end: int) -> None:
        if not _has_committed(log, end):
            raise NotReadyError(_BEHIND)
        found = await search(log, key, end)
        if log.segments and log.segments[-1] in found.segments:
            await self._store.roll(log)
            if log.segments and log.segments[-1] in found.segments:
                raise NotReadyError("its active segment cannot be closed, because the disk is full")
        segments = list(dict.fromkeys([*found.segments, *await self._with_truncated_bytes(log)]))
        if segments:
            closed_end = log.segments[-1].base if log.segments else 0
            if not await poll_until(lambda: _has_committed(log, closed_end), WAIT_S):
                raise NotReadyError(_BEHIND)
            await self._store.remove_key(log, segments, key, end)
        if found.has_later:
            raise NotReadyError("the key was written again during the erasure: stop its producer")

    async def _with_truncated_bytes(self, log: PartitionLog) -> list[Segment]:
        """Return the closed segments whose files have bytes after their last batch, from a truncation or a torn write."""
        found = []
        for segment in log.segments[:-1]:
            async with self._store.files.use(segment.path) as file:
                if await file.size() > segment.size:
                    found.append(segment)
        return found

    async def _await_unassigned(self, topic: bytes) -> list[str]:
        """Wait until the files of the topic's partitions that are not assigned to this broker are deleted: they may hold the key.

        Returns an error message for each such partition whose files still exist after a timeout.
        """
        prefix = f"{topic.hex()}-"
        left: list[int] = []
        for _ in range(int(WAIT_S / (10 * POLL_S))):
            names = [name.removeprefix(prefix) for name in await self._disk.list(DIRECTORY) if name.startswith(prefix)]
            stems = [name.partition(".")[0] for name in names]
            numbers = {int(stem) for stem in stems if stem.isdecimal()}
            left = sorted([number for number in numbers if (topic, number) not in self._broker.partitions])
            if not left:
                break
            await asyncio.sleep(10 * POLL_S)
        return [f"partition {number}: its former replica has not been deleted yet" for number in left]
