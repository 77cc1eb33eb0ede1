"""What was appended goes to the disk in groups: what comes while a group is on its way is the next one.

Rules:
- Where several partitions have a little to write, it goes to the journal, which is one sync; a partition with much, or alone,
  writes to its own file. What is in the journal stays in memory until it is in its file.
- Of one partition everything goes one after another: cuts first, then what is left for its last segment, then a new segment.
- Only the write loop starts segments: a journal entry names its segment, so none may be written while that changes.
- A failed write ends the process (StorageError). It is never tried again. Where the disk is full, a partition refuses what is
  new, and what it has taken is written again until there is room.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

from loggos.base.errors import OutOfSpaceError
from loggos.base.interfaces import Environment
from loggos.base.limits import (
    REPLICA_STALL_CHECKS_MAX,
    STREAMS_FLUSH_PARTITIONS,
    STREAMS_FULL_RETRY_MS,
    STREAMS_UNREPLICATED_FACTOR,
    STREAMS_WRITE_PARTITIONS,
)
from loggos.streams.log.file_cache import CachedFile, FileCache
from loggos.streams.log.journal import JournalEntry, SharedJournal, entry_size
from loggos.streams.log.partition_log import CachedBatch, PartitionLog
from loggos.streams.log.segment import Segment
from loggos.streams.log.segment_manager import SegmentManager

logger = logging.getLogger(__name__)


async def _gather_writes(*writes: Coroutine[Any, Any, None]) -> None:
    """Wait until all are over. What went wrong for good comes first."""
    errors = [error for error in await asyncio.gather(*writes, return_exceptions=True) if error is not None]
    if errors:
        raise next((error for error in errors if not isinstance(error, OutOfSpaceError)), errors[0])


def _can_roll(log: PartitionLog) -> bool:
    return bool(log.segments) and log.segments[-1].size > 0 and not log.unfiled and not log.has_pending_truncation


class _SegmentWrite(NamedTuple):
    """What a segment's file gets."""

    log: PartitionLog
    segment: Segment
    held: CachedFile
    batches: Sequence[CachedBatch]


class PartitionWriter:
    """`written(logs)` is called when something of them has come to the disk, or from the journal to their files. `recent_max`:
    bytes of the newest records that stay in memory."""

    def __init__(
        self,
        env: Environment,
        files: FileCache,
        segments: SegmentManager,
        journal: SharedJournal,
        written: Callable[[Sequence[PartitionLog]], None],
        recent_max: int,
    ) -> None:
        self._env, self._files, self._segments, self._journal, self._written = env, files, segments, journal, written
        self._recent_max = recent_max
        self._dirty: dict[PartitionLog, None] = {}
        self._woken = asyncio.Event()
        self._recent: deque[tuple[PartitionLog, int, int]] = deque()  # what is in memory: until which offset, how many bytes
        self._recent_bytes = 0
        self._journaled: dict[PartitionLog, None] = {}  # they have something in the journal's file that is written now
        self._claimed: dict[str, None] = {}  # by name: a partition that returns to this node waits for its old files to go
        self._rolls: list[tuple[Sequence[PartitionLog], asyncio.Event]] = []  # requested; each event is set when it is done
        self._released = asyncio.Event()
        self._out_of_space: dict[PartitionLog, None] = {}  # there was no room for what they have taken
        self.is_low = False  # so little is free that partitions may not take more
        self._write_ticks: int | None = None  # since the group began that is on its way; None: none is
        self._is_closing = False
        self._stopped = asyncio.Event()

    @property
    def is_full(self) -> bool:
        """Does the disk take nobody's records?"""
        return self.is_low or bool(self._out_of_space) or (self._write_ticks or 0) >= REPLICA_STALL_CHECKS_MAX

    def tick(self) -> None:
        """A disk hangs if one group is on its way for many looks. Counted, not timed: a paused process blames no disk."""
        if self._write_ticks is not None:
            self._write_ticks += 1

    def wake(self, log: PartitionLog) -> None:
        """It has something to write."""
        self._dirty[log] = None
        self._woken.set()

    async def run(self) -> None:
        while not self._stopped.is_set():
            await self._woken.wait()
            self._woken.clear()
            is_last = self._is_closing
            await self._write_group()
            if is_last:
                self._stopped.set()

    async def _write_group(self) -> None:
        dirty, self._dirty = list(self._dirty), {}
        self._write_ticks = 0
        if self._rolls:
            await self._roll_requested()
        try:
            await self._write(dirty)
        except OutOfSpaceError as error:
            self._mark_out_of_space([log for log in dirty if log.flushed < log.end or log.has_pending_truncation], str(error))
        self._write_ticks = None
        self._written(dirty)

    async def close(self) -> None:
        """Write what was appended before; nothing that comes later reaches the disk, nor is it ever flushed."""
        self._is_closing = True
        self._woken.set()
        await self._stopped.wait()

    def _mark_out_of_space(self, logs: Sequence[PartitionLog], reason: str) -> None:
        if not self._out_of_space:
            logger.warning("partitions take nothing new: %s", reason)
        for log in logs:
            self._out_of_space[log], log.write_error = None, reason
            log.on_write_error()
            self._env.loop.call_later(STREAMS_FULL_RETRY_MS / 1000, self.wake, log)

    async def _retry_writes(self, logs: Sequence[PartitionLog]) -> None:
        """What these had taken when there was no room."""
        async with self.claim(logs):
            await self._write_segments(logs)
        for log in logs:
            del self._out_of_space[log]
            log.write_error = ""
            log.mark_flushed(log.submitted)

    async def _write(self, dirty: Sequence[PartitionLog]) -> None:
        changing = [log for log in dirty if log.has_pending_truncation]
        if changing:
            async with self.claim(changing):
                changing = [log for log in changing if log.has_pending_truncation]
                await self._write_segments(changing)
                await self._segments.apply_truncations(changing)
        out_of_space = [log for log in dirty if log in self._out_of_space] if self._out_of_space else ()
        if self.is_low and any(log.flushed < log.end for log in dirty):
            raise OutOfSpaceError("its disk is nearly full, and the rest is for the cell's log: free space, or delete records")
        if out_of_space:
            await self._retry_writes(out_of_space)
        full = [log for log in dirty if log.needs_segment()]
        if full:
            async with self.claim(full):
                await self._write_segments(full)
                await self._segments.roll([log for log in full if log.needs_segment()])
        follows = {log: log.submitted for log in dirty}  # where a leader has compacted, the next batch begins later
        taken = [(log, batches) for log in dirty if (batches := log.take_unwritten())]
        for log, batches in taken:
            if batches[-1].newest_ms < 0:
                log.segments[-1].record_write(self._env.clock.wall_ms())
        journaled, alone = self._choose_targets(taken, follows)
        if not journaled or not alone:
            await (self._write_journal(journaled) if journaled else self._claim_and_write(alone))
        else:
            await _gather_writes(self._write_journal(journaled), self._claim_and_write(alone))
        for log, batches in taken:
            log.mark_flushed(batches[-1].end)
            self._track_cached(log, batches[-1].end, sum([len(each.records) for each in batches]))

    def _track_cached(self, log: PartitionLog, end: int, size: int) -> None:
        """Keep only so much of the newest batches in memory, the newest of all partitions."""
        self._recent.append((log, end, size))
        self._recent_bytes += size
        while self._recent_bytes > self._recent_max:
            log, end, size = self._recent[0]
            if log.is_read and log.safe_end() < end and self._recent_bytes <= self._recent_max * STREAMS_UNREPLICATED_FACTOR:
                return
            self._recent.popleft()
            self._recent_bytes -= size
            log.evict_before(end)

    # --- the journal ---------------------------------------------------------------------------------------------------------

    def _choose_targets(
        self, taken: Sequence[tuple[PartitionLog, Sequence[CachedBatch]]], follows: Mapping[PartitionLog, int]
    ) -> tuple[list[tuple[PartitionLog, JournalEntry]], list[PartitionLog]]:
        """What goes to the journal, and who writes to its own file."""
        entries, alone = list[tuple[PartitionLog, JournalEntry]](), list[PartitionLog]()
        for log, batches in taken:
            chunks = [batch.records for batch in batches]
            if sum(map(len, chunks)) > self._journal.entry_max or (len(taken) == 1 and batches[0].base == log.filed):
                alone.append(log)
            else:
                entries.append((log, JournalEntry(log.name, log.segments[-1].name.version, follows[log], chunks)))
        return entries, alone

    async def _write_journal(self, entries: Sequence[tuple[PartitionLog, JournalEntry]]) -> None:
        """Write it to the journal, in as many blocks as it needs."""
        block, size = list[JournalEntry](), 0
        for log, entry in entries:
            more = entry_size(entry.partition, sum(map(len, entry.chunks)))
            if not self._journal.has_space(size + more):
                if block:
                    await self._journal.write(block)
                await self._switch_journal()
                block, size = [], 0
            block.append(entry)
            size += more
            self._journaled[log] = None
        if block:
            await self._journal.write(block)

    async def _switch_journal(self) -> None:
        """Go on with the journal's other file, as soon as what it has is in the partitions' files."""
        while not self._journal.is_other_free:
            await self._until_released()
        await self._journal.switch_file()
        journaled, self._journaled = list(self._journaled), {}
        self.drain_journal(journaled)

    def drain_journal(self, logs: Sequence[PartitionLog]) -> None:
        """These have something in the journal's other file: it goes to their own, and then that file is free."""
        self._env.spawner.spawn(self._drain_journal(logs), "empty-journal")

    async def _drain_journal(self, logs: Sequence[PartitionLog]) -> None:
        for first in range(0, len(logs), STREAMS_FLUSH_PARTITIONS):
            some = logs[first : first + STREAMS_FLUSH_PARTITIONS]
            is_done = False
            while not is_done:
                async with self.claim(some):
                    is_done = await self._write_in_background(some)
                if not is_done:
                    await asyncio.sleep(STREAMS_FULL_RETRY_MS / 1000)
            self._written(some)
        self._journal.free_other()
        self._released.set()

    # --- the partitions' own files -------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def claim(self, logs: Sequence[PartitionLog]) -> AsyncIterator[None]:
        """Nobody else works on their files."""
        while any(log.name in self._claimed for log in logs):
            await self._until_released()
        self._claimed.update(dict.fromkeys([log.name for log in logs]))
        try:
            yield
        finally:
            for log in logs:
                self._claimed.pop(log.name, None)
            self._released.set()

    async def roll(self, logs: Sequence[PartitionLog]) -> None:
        """Close the active segments of these logs, with their batches from the journal. A few are rolled at a time, between
        groups of writes. A log is skipped if it is being truncated, or the disk is full."""
        for first in range(0, len(logs), STREAMS_FLUSH_PARTITIONS):
            if self._is_closing:
                return
            done = asyncio.Event()
            self._rolls.append((logs[first : first + STREAMS_FLUSH_PARTITIONS], done))
            self._woken.set()
            await done.wait()

    async def _roll_requested(self) -> None:
        rolls, self._rolls = self._rolls, []
        for logs, done in rolls:
            try:
                async with self.claim(logs):
                    await self._write_segments([log for log in logs if not log.has_pending_truncation])
                    await self._segments.roll([log for log in logs if _can_roll(log)])
            except OutOfSpaceError as error:
                logger.warning("cannot roll segments; the next retention check tries again: %s", error)
            self._written(logs)
            done.set()

    def release(self, logs: Collection[PartitionLog]) -> None:
        """Drop the references to logs that were removed."""
        self._recent = deque([entry for entry in self._recent if entry[0] not in logs])
        self._recent_bytes = sum([size for _, _, size in self._recent])
        for log in logs:
            self._journaled.pop(log, None)

    async def _until_released(self) -> None:
        self._released.clear()
        await self._released.wait()

    async def _claim_and_write(self, logs: Sequence[PartitionLog]) -> None:
        async with self.claim(logs):
            await self._write_segments(logs)

    async def _write_segments(self, logs: Sequence[PartitionLog]) -> None:
        """All that was taken of these goes to their last segments, and few of their files are open at a time."""
        full = None
        for first in range(0, len(logs), STREAMS_WRITE_PARTITIONS):
            writes = []
            for job in await self._prepare_writes(logs[first : first + STREAMS_WRITE_PARTITIONS]):
                chunks = [each.records for each in job.batches]
                writes.append((job, job.held.file.write_sync(job.segment.size, chunks)))
            for job, write in writes:
                try:
                    await write
                except OutOfSpaceError as error:
                    full = error
                    self._files.release(job.held)
                else:
                    self._finish_write(job)
        if full is not None:
            raise full

    async def _write_in_background(self, logs: Sequence[PartitionLog]) -> bool:
        """The same, not in the way of those who wait for their writes. Files that were written together are synced sooner. False:
        there is no room."""
        pending, is_done = await self._prepare_writes(logs), True
        written = []
        for job in pending:
            try:
                await job.held.file.write(job.segment.size, [each.records for each in job.batches])
                written.append(job)
            except OutOfSpaceError:
                self._files.release(job.held)
                is_done = False
        for job in written:
            await job.held.file.sync()
            self._finish_write(job)
            self._track_cached(job.log, job.log.filed, 0)  # it may have been kept for this alone
        return is_done

    async def _prepare_writes(self, logs: Sequence[PartitionLog]) -> list[_SegmentWrite]:
        found = []
        for log in logs:
            if log.unfiled:
                segment = log.segments[-1]
                await log.reader.index(segment)
                held = await self._files.acquire(segment.name.path(log.name))
                held.file.keep_cached = log.is_read
                found.append(_SegmentWrite(log, segment, held, log.pending()))
        return found

    def _finish_write(self, job: _SegmentWrite) -> None:
        self._files.release(job.held)
        if job.batches:
            job.log.mark_filed(job.segment, job.batches)
