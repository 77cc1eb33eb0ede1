"""Writes appended batches to disk by group commit: what arrives while one group is being written forms the next group.

- Small writes go to a shared write-ahead journal, which takes one sync for all partitions. A large write goes directly to its
  segment, and so does a lone one on a quiet node. Journaled batches stay in memory until they are in their segment.
- Each partition's work is done in order: truncations, then the rest of its active segment, then a new segment.
- Only the write loop starts segments. A journal entry names its partition's active segment, so none may be written during a roll.
- A failed write is never retried, and ends the process (StorageError). A full disk is the exception: the partition rejects
  further batches, and those it has accepted are retried until there is space.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

import msgspec

from loggos.base.errors import OutOfSpaceError
from loggos.base.interfaces import Environment
from loggos.base.limits import REPLICA_STALL_CHECKS_MAX
from loggos.streams.log.file_cache import CachedFile, FileCache
from loggos.streams.log.partition_log import CachedBatch, PartitionLog
from loggos.streams.log.segment import Segment
from loggos.streams.log.segment_manager import SegmentManager
from loggos.streams.log.shared_journal import JournalEntry, SharedJournal, entry_size

logger = logging.getLogger(__name__)

STREAMS_UNREPLICATED_FACTOR: Final = 8  # that cache may grow by this factor while other replicas still lack its records
STREAMS_FLUSH_PARTITIONS: Final = 16  # partitions whose segments are written from the journal at a time
STREAMS_WRITE_PARTITIONS: Final = 64  # partitions with large writes whose segments are open for writing at a time
STREAMS_BUSY_GROUPS: Final = 50  # groups per tick, or 100 per second, from which lone writes are journaled too
STREAMS_FULL_RETRY_MS: Final = 500  # retry interval of a write that found the disk full

_Taken = tuple[PartitionLog, int, int]  # a log's part of a group: the log, its end offset, and the bytes
_Journaled = tuple[PartitionLog, JournalEntry]


async def _gather_writes(*writes: Coroutine[Any, Any, None]) -> None:
    """Run the disk writes concurrently, wait for all of them, and then raise the first error, if there is one.

    Any other error takes precedence over OutOfSpaceError, from which the broker can recover.
    """
    errors = [error for error in await asyncio.gather(*writes, return_exceptions=True) if error is not None]
    if errors:
        raise next((error for error in errors if not isinstance(error, OutOfSpaceError)), errors[0])


def _can_roll(log: PartitionLog) -> bool:
    return bool(log.segments) and log.segments[-1].size > 0 and not log.unfiled and not log.has_pending_truncation


class _SegmentWrite(msgspec.Struct, frozen=True):
    """One pending disk write: record batches of a partition, and the segment and open file to which they are appended."""

    log: PartitionLog
    segment: Segment
    held: CachedFile
    batches: Sequence[CachedBatch]


class PartitionWriter:
    """The background task that writes the appended batches of all partitions of a node to disk, by group commit.

    `written(logs)` is called when batches of these logs have reached the disk, or have moved from the shared write-ahead journal
    to their segments. `on_status()` is called after a group that may have changed `is_full`. `recent_max` is the size in bytes of
    the cache of recent batches.
    """

    def __init__(
        self,
        env: Environment,
        files: FileCache,
        segments: SegmentManager,
        journal: SharedJournal,
        written: Callable[[Sequence[PartitionLog]], None],
        on_status: Callable[[], None],
        recent_max: int,
    ) -> None:
        self._env = env
        self._files = files
        self._segments = segments
        self._journal = journal
        self._written = written
        self._on_status = on_status
        self._recent_max = recent_max
        self._dirty: dict[PartitionLog, None] = {}
        self._woken = asyncio.Event()
        self._recent: deque[_Taken] = deque()  # the cached writes
        self._recent_bytes = 0
        self._journaled: dict[PartitionLog, None] = {}  # logs with entries in the journal's active file
        self._claimed: dict[str, None] = {}  # by name, so that a re-added partition waits until its old files are deleted
        self._rolls: list[tuple[Sequence[PartitionLog], asyncio.Event]] = []  # requested; each event is set when it is done
        self._wipes: list[asyncio.Future[bool]] = []  # requests to wipe the journal
        self._released = asyncio.Event()
        self._out_of_space: dict[PartitionLog, None] = {}  # logs whose accepted batches did not fit on the disk
        self.is_low = False  # free space is below the reserve, so nothing more is written
        self._write_ticks: int | None = None  # ticks since the current group began; None while idle
        self._groups = 0  # since the last tick
        self._lone_entry_max = 0  # the most bytes that are journaled for a partition that writes alone
        self._is_closing = False
        self._stopped = asyncio.Event()

    @property
    def is_full(self) -> bool:
        """Whether the disk accepts no records, because it is full or hangs."""
        return self.is_low or bool(self._out_of_space) or (self._write_ticks or 0) >= REPLICA_STALL_CHECKS_MAX

    def tick(self) -> None:
        """Measure the load, and detect a hung disk by counting how many of these periodic calls the current write has lasted.

        Calls are counted instead of measuring time, so that a pause of this process is not mistaken for a hung disk.
        """
        if self._write_ticks is not None:
            self._write_ticks += 1
        # Overwriting the journal takes half the CPU time of extending a segment. That repays the second write if many share it.
        self._lone_entry_max = self._journal.entry_max // 4 if self._groups >= STREAMS_BUSY_GROUPS else 0
        self._groups = 0

    def wake(self, log: PartitionLog) -> None:
        """Add a partition log that has batches to write, or a pending truncation, to the next group commit."""
        self._dirty[log] = None
        self._woken.set()

    async def run(self) -> None:
        """Run the write loop, one group commit after another, until `close` is called."""
        while not self._stopped.is_set():
            await self._woken.wait()
            self._woken.clear()
            is_last = self._is_closing
            await self._write_group()
            if is_last:
                self._stopped.set()

    async def _write_group(self) -> None:
        dirty = list(self._dirty)
        self._dirty = {}
        self._write_ticks = 0
        self._groups += 1
        was_out_of_space = bool(self._out_of_space)
        if self._rolls:
            await self._roll_requested()
        if self._wipes:
            await self._wipe_requested()
        try:
            await self._write(dirty)
        except OutOfSpaceError as error:
            self._mark_out_of_space([log for log in dirty if log.flushed < log.end or log.has_pending_truncation], str(error))
        was_hung = self._write_ticks >= REPLICA_STALL_CHECKS_MAX
        self._write_ticks = None
        self._written(dirty)
        if was_hung or was_out_of_space or self._out_of_space:
            self._on_status()

    async def close(self) -> None:
        """Write the record batches that all partitions have appended so far to disk, and stop. Later ones are never written."""
        self._is_closing = True
        self._woken.set()
        await self._stopped.wait()

    def _mark_out_of_space(self, logs: Sequence[PartitionLog], reason: str) -> None:
        if not self._out_of_space:
            logger.warning("partitions reject writes: %s", reason)
        for log in logs:
            self._out_of_space[log] = None
            log.write_error = reason
            log.on_write_error()
            self._env.loop.call_later(STREAMS_FULL_RETRY_MS / 1000, self.wake, log)

    async def _retry_writes(self, logs: Sequence[PartitionLog]) -> None:
        """Retry the batches that these logs had accepted when the disk became full."""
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
            raise OutOfSpaceError("the disk is nearly full, and the rest is for the cluster log: free space or delete records")
        if out_of_space:
            await self._retry_writes(out_of_space)
        full = [log for log in dirty if log.needs_segment() and not log.has_pending_truncation]
        if full:
            async with self.claim(full):
                await self._write_segments(full)
                await self._segments.roll([log for log in full if log.needs_segment() and not log.has_pending_truncation])
        taken, journaled, alone = self._take(dirty)
        if not journaled or not alone:
            await (self._write_journal(journaled) if journaled else self._claim_and_write(alone))
        else:
            await _gather_writes(self._write_journal(journaled), self._claim_and_write(alone))
        for log, end, size in taken:
            log.mark_flushed(end)
            self._track_cached(log, end, size)

    def _track_cached(self, log: PartitionLog, end: int, size: int) -> None:
        """Add `size` bytes of a log, up to offset `end`, to the cache of recent batches, and evict the oldest if it is full.

        All partitions share the cache. Batches above a leader's high watermark stay longer, up to STREAMS_UNREPLICATED_FACTOR
        times the cache size, because followers still need them.
        """
        self._recent.append((log, end, size))
        self._recent_bytes += size
        while self._recent_bytes > self._recent_max:
            log, end, size = self._recent[0]
            if (
                log.has_readers
                and log.high_watermark() < end
                and self._recent_bytes <= self._recent_max * STREAMS_UNREPLICATED_FACTOR
            ):
                return
            self._recent.popleft()
            self._recent_bytes -= size
            log.evict_before(end)

    # --- the journal ---------------------------------------------------------------------------------------------------------

    def _take(self, dirty: Sequence[PartitionLog]) -> tuple[list[_Taken], list[_Journaled], list[PartitionLog]]:
        """Take these logs' unwritten batches. Return what was taken, the journal entries, and the logs that write directly."""
        taken = []
        entries = []
        alone = []
        for log in dirty:
            follows = log.submitted  # the next batch may start later, after a gap that the leader's compaction left
            unfiled = log.unfiled
            batches = log.take_unwritten()
            if not batches:
                continue
            size = log.unfiled - unfiled
            taken.append((log, log.submitted, size))
            segment = log.segments[-1]
            if batches[-1].newest_ms < 0:
                segment.record_write(self._env.clock.wall_ms())
            is_lone = len(dirty) == 1 and batches[0].base == log.filed
            if size > (self._lone_entry_max if is_lone else self._journal.entry_max):
                alone.append(log)
            else:
                entries.append((log, JournalEntry(log.name, segment.name.version, follows, [each.records for each in batches])))
        return taken, entries, alone

    async def _write_journal(self, entries: Sequence[_Journaled]) -> None:
        """Write the entries to the shared write-ahead journal, and switch to its other file whenever one is full."""
        block: list[JournalEntry] = []
        size = 0
        for log, entry in entries:
            more = entry_size(entry.partition, sum(map(len, entry.chunks)))
            if not self._journal.has_space(size + more):
                if block:
                    await self._journal.write(block)
                await self._switch_journal()
                block = []
                size = 0
            block.append(entry)
            size += more
            self._journaled[log] = None
        if block:
            await self._journal.write(block)

    async def _switch_journal(self) -> None:
        """Switch to the other of the write-ahead journal's two files, once all its batches have reached their segments."""
        while not self._journal.is_other_free:
            await self._until_released()
        await self._journal.switch_file()
        journaled = list(self._journaled)
        self._journaled = {}
        self.drain_journal(journaled)

    async def wipe_journal(self) -> bool:
        """Move all batches from the write-ahead journal to their segments, and overwrite its files with zeros.

        This happens between two group commits. Returns False if the disk is full, or the writer is closing.
        """
        if self._is_closing or self.is_full:
            return False
        done: asyncio.Future[bool] = self._env.loop.create_future()
        self._wipes.append(done)
        self._woken.set()
        return await done

    async def _wipe_requested(self) -> None:
        wipes, self._wipes = self._wipes, []
        is_wiped = True
        try:
            await self._switch_journal()
            while not self._journal.is_other_free:
                await self._until_released()
            await self._journal.wipe_unneeded()
        except OutOfSpaceError:
            is_wiped = False
        for done in wipes:
            if not done.done():
                done.set_result(is_wiped)

    def drain_journal(self, logs: Sequence[PartitionLog]) -> None:
        """Start a task that writes these partitions' batches, so far only in the write-ahead journal, to their segment files.

        The journal alternates between two files, and can overwrite the inactive one only after this.
        """
        self._env.spawner.spawn(self._drain_journal(logs), "drain-journal")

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

    async def file_journaled(self, log: PartitionLog) -> None:
        """Write a log's journaled batches to its segment, unless it is being truncated or the disk is full."""
        async with self.claim([log]):
            if not log.has_pending_truncation:
                await self._write_in_background([log])

    # --- segment files ----------------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def claim(self, logs: Sequence[PartitionLog]) -> AsyncIterator[None]:
        """Lock the files of these partition logs against other tasks for the duration of an `async with` block."""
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
        """Roll the active segments of these logs, after completing them with the batches from the write-ahead journal.

        A few logs are rolled at a time, between group commits. A log is skipped if it is being truncated, or the disk is full.
        """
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
        """Remove deleted partition logs from the cache of recent batches, and from the list of logs with journaled batches."""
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
        """Write and sync the pending batches of these logs to their active segments, a few files at a time."""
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
                else:
                    job.log.mark_filed(job.segment, job.batches)
                self._files.release(job.held)
        if full is not None:
            raise full

    async def _write_in_background(self, logs: Sequence[PartitionLog]) -> bool:
        """Write these logs' pending batches to their segments without delaying producers' writes.

        Return False if the disk is full.

        All files are written before any is synced, because that makes the syncs faster.
        """
        pending = await self._prepare_writes(logs)
        is_done = True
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
            self._files.release(job.held)
            job.log.mark_filed(job.segment, job.batches)
            self._track_cached(job.log, job.log.filed, 0)  # the batches may have stayed in memory only for this
        return is_done

    async def _prepare_writes(self, logs: Sequence[PartitionLog]) -> list[_SegmentWrite]:
        found = []
        for log in logs:
            if log.unfiled:
                segment = log.segments[-1]
                if segment.index is None:
                    await log.reader.index(segment)
                held = await self._files.acquire(segment.path)
                held.file.keep_cached = log.has_readers
                found.append(_SegmentWrite(log, segment, held, log.pending.copy()))
        return found
