"""The partition store: all partition logs on this node's disk, with their recovery, retention, compaction and checkpoints.

All files are in one directory, so that one directory sync covers many new segments.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, ClassVar, Final

from loggos.base.disk_ladder import DiskLadder
from loggos.base.errors import DamageError, OutOfSpaceError
from loggos.base.interfaces import Environment
from loggos.base.limits import STREAMS_JOURNAL_BYTES, STREAMS_SPACE_CHECK_MS
from loggos.base.polling import seconds_until_tick
from loggos.streams.log.aborted_file import ABORTED, load, spill
from loggos.streams.log.checkpoint import CheckpointFile, PartitionCheckpoint
from loggos.streams.log.compaction import TEMP_SUFFIX, Compaction, compactable, is_roll_due
from loggos.streams.log.file_cache import FileCache
from loggos.streams.log.key_removal import KeyRemoval
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.recovery import checkpoint_of, recover, replay, restore
from loggos.streams.log.retention import count_obsolete, start_after_retention
from loggos.streams.log.segment import INDEX, LOG, Segment, SegmentName, live_segments, parse_file_name
from loggos.streams.log.segment_manager import SegmentManager
from loggos.streams.log.shared_journal import SharedJournal
from loggos.streams.log.writer import PartitionWriter

logger = logging.getLogger(__name__)

STREAMS_RECENT_BYTES: Final = 16 << 20  # the newest records of all partitions, cached for readers that are up to date
STREAMS_RETENTION_MS: Final = 30_000  # interval of the retention check
STREAMS_CHECKPOINT_MS: Final = 10_000  # after a crash, everything written since the last checkpoint is read again
STREAMS_RECOVERY_PARTITIONS: Final = 16  # recovered at a time; each holds STREAMS_READ_BYTES, or one larger batch
DIRECTORY: Final = "topics"


class PartitionStore:
    """The storage engine that holds all partition logs of one node, and runs their recovery, retention and compaction.

    Call `await open()` before anything else. Call `close()` at shutdown, so that the next start reads almost nothing.
    """

    COMPACTION: ClassVar[type[Compaction]] = Compaction

    def __init__(
        self, env: Environment, journal_bytes: int = STREAMS_JOURNAL_BYTES, recent_bytes: int = STREAMS_RECENT_BYTES
    ) -> None:
        self._env = env
        self.files = FileCache(env)
        self._checkpoint = CheckpointFile(env.disk, DIRECTORY)
        self._journal = SharedJournal(env.disk, DIRECTORY, journal_bytes)
        self._segments = SegmentManager(env.disk, DIRECTORY, self.files, self._checkpoint)
        self._writer = PartitionWriter(
            env, self.files, self._segments, self._journal, self._on_written, lambda: self.on_status(), recent_bytes
        )
        self._logs: dict[str, PartitionLog] = {}
        self._damages: dict[PartitionLog, DamageError] = {}
        self._journal_damage: DamageError | None = None
        self._unsaved: dict[PartitionLog, None] = {}  # logs whose checkpoint is out of date
        self._saving = asyncio.Lock()
        self.compacting = asyncio.Lock()  # held while the segments of a partition are rewritten
        self._is_closing = False
        self.on_written: Callable[[], None] = lambda: None  # called after each group of writes
        self.on_status: Callable[[], None] = lambda: None  # called after a group that may have changed `is_full`

    async def open(self) -> None:
        """Recover all partitions and start the background tasks.

        Raises StorageError if the disk fails, and DamageError if data is corrupt. After the latter, `truncate_damaged` may be
        called.
        """
        disk = self._env.disk
        await disk.make_directory(DIRECTORY)
        await disk.sync_dir("")
        found: dict[str, list[SegmentName]] = {}
        files = dict.fromkeys(await disk.list(DIRECTORY))
        for file in files:
            parts = parse_file_name(file)
            is_orphan = parts is not None and parts[2] == INDEX and file.removesuffix(INDEX) + LOG not in files
            if file.endswith(LOG + TEMP_SUFFIX) or is_orphan:
                await disk.remove(f"{DIRECTORY}/{file}")
            if parts is not None and parts[2] == LOG:
                found.setdefault(f"{DIRECTORY}/{parts[0]}", []).append(parts[1])
        for path in [f"{DIRECTORY}/{file}" for file in files if file.endswith(ABORTED)]:
            if path.removesuffix(ABORTED) not in found:
                await disk.remove(path)
        await self._checkpoint.read()
        self._checkpoint.retain(found)
        limit = asyncio.Semaphore(STREAMS_RECOVERY_PARTITIONS)
        await asyncio.gather(*[self._open_partition(name, names, limit) for name, names in found.items()])
        await self._replay()
        for damage in (*self._damages.values(), self._journal_damage):
            if damage is not None:
                raise damage
        if self._checkpoint.is_clean:
            await self._checkpoint.write()
        self._env.spawner.spawn(self._writer.run(), "write-partitions")
        self._env.spawner.spawn(self._repeat(STREAMS_CHECKPOINT_MS, self._checkpoint_if_changed), "checkpoint-partitions")
        self._env.spawner.spawn(self._repeat(STREAMS_SPACE_CHECK_MS, self._check_free_space), "check-free-space")
        self._env.spawner.spawn(self._repeat(STREAMS_RETENTION_MS, self._apply_retention), "apply-retention")
        self._env.spawner.spawn(self._repeat(STREAMS_RETENTION_MS, self._compact_due), "compact-partitions")

    async def _open_partition(self, name: str, names: Sequence[SegmentName], limit: asyncio.Semaphore) -> None:
        log = self._log(name)
        wanted = live_segments(names)
        saved = await self._load_checkpoint(log, limit)
        self._segments.version = max(self._segments.version, *[each.version + 1 for each in names])
        # Retention or compaction may have changed the files after the checkpoint of a clean stop was written.
        is_current = saved is not None and [summary.name for summary in saved.segments] == sorted(names)
        if self._checkpoint.is_clean and saved is not None and is_current:
            restore(log, saved)
            return
        async with limit:
            if len(wanted) < len(names):
                obsolete = [each for each in names if each not in wanted]
                await self._segments.remove([each.path(name, kind) for each in obsolete for kind in (INDEX, LOG)])
            try:
                await recover(log, self.files, wanted, saved)
            except DamageError as damage:
                self._damages[log] = damage
        self._unsaved[log] = None

    async def _load_checkpoint(self, log: PartitionLog, limit: asyncio.Semaphore) -> PartitionCheckpoint | None:
        """Return a partition's saved state from the recovery checkpoint, or None, and load its file of aborted transactions."""
        saved = self._checkpoint.get(log.name)
        if saved is None or saved.spilled is None:
            return saved
        async with limit:
            if await load(self._env.disk, log, saved.spilled):
                return saved
        logger.warning("%s%s does not match the checkpoint, so the partition's segments are read", log.name, ABORTED)
        return PartitionCheckpoint(saved.start, 0, (), (), b"")

    async def _replay(self) -> None:
        """Replay the shared write-ahead journal into the partition logs, and start moving its batches to their segment files."""
        replayed: dict[PartitionLog, None] = {}
        try:
            entries = await self._journal.open(self._checkpoint.journal)
        except DamageError as damage:
            self._journal_damage = damage
            entries = []
        for entry in entries:
            self._segments.version = max(self._segments.version, entry.version + 1)
            log = self._logs.get(entry.partition)
            if log is not None and log not in self._damages:
                try:
                    replay(log, entry)
                except DamageError as damage:
                    self._damages[log] = damage
                replayed[log] = None
        if not self._journal.is_other_free and not self._damages:  # also without entries, as after a wipe
            self._writer.drain_journal(list(replayed))

    async def truncate_damaged(self) -> None:
        """Truncate each damaged partition to its intact beginning, so that the next start succeeds.

        This may discard acknowledged records, so it is allowed only once the node is in no ISR.
        """
        for log in self._damages:
            log.truncate_to = log.submitted = log.filed
            log.pending = []
            log.unfiled = 0
        if self._damages:
            await self._segments.apply_truncations(list(self._damages))
        if self._journal_damage is not None:
            await self._journal.remove()
            self._checkpoint.journal = 0
            await self._checkpoint.write()

    def log(self, topic: bytes, number: int) -> PartitionLog:
        """Return a partition's log, creating an empty one if necessary."""
        return self._log(f"{DIRECTORY}/{topic.hex()}-{number}")

    def find(self, topic: bytes, number: int) -> PartitionLog | None:
        """Return a partition's log, or None if this node has none."""
        return self._logs.get(f"{DIRECTORY}/{topic.hex()}-{number}")

    def _log(self, name: str) -> PartitionLog:
        log = self._logs.get(name)
        if log is None:
            log = self._logs[name] = PartitionLog(name, self.files, self._writer.wake)
        return log

    def partitions(self) -> list[tuple[bytes, int]]:
        """Return the topic id and number of every partition that has a log here."""
        found = [name.removeprefix(f"{DIRECTORY}/").rpartition("-") for name in self._logs]
        return [(bytes.fromhex(topic), int(number)) for topic, _, number in found]

    async def remove(self, topic: bytes, number: int) -> None:
        """Delete a partition's log, which must not be used afterwards."""
        await self.remove_all([(topic, number)])

    async def remove_all(self, partitions: Sequence[tuple[bytes, int]]) -> None:
        """Delete the logs of several partitions, given as (topic id, number).

        This needs fewer syncs than deleting them one by one.
        """
        found = [self._logs.pop(f"{DIRECTORY}/{topic.hex()}-{number}", None) for topic, number in partitions]
        logs = [log for log in found if log is not None]
        async with self._writer.claim(logs):
            await self._segments.remove_all(logs)
        self._writer.release(dict.fromkeys(logs))
        for log in logs:
            self._unsaved.pop(log, None)

    def _has(self, log: PartitionLog) -> bool:
        """Return whether this partition log still exists on this broker.

        Background tasks check this, because a partition may be deleted while they wait.
        """
        return self._logs.get(log.name) is log

    def _on_written(self, logs: Sequence[PartitionLog]) -> None:
        for log in logs:
            if log.segments:  # a removed log has none
                self._unsaved[log] = None
        self.on_written()

    async def close(self) -> None:
        """Flush the appended batches, and write a checkpoint that marks a clean shutdown.

        Batches appended later are never flushed.
        """
        self._is_closing = True
        for log in self._logs.values():
            log.request_write()
        await self._writer.close()
        await self.write_checkpoint(is_clean=True)

    # --- retention and compaction -----------------------------------------------------------------------------------------------

    def delete_before(self, log: PartitionLog, offset: int) -> None:
        """Advance a log's start offset to at least `offset`."""
        log.delete_before(offset)
        self._unsaved[log] = None

    def hold_while(self, is_held: Callable[[], bool]) -> None:
        """Suspend retention, compaction and the deletion of segments whenever `is_held()` is true, as a running backup needs."""
        self._segments.is_held = is_held

    @property
    def is_held(self) -> bool:
        """Whether a running backup forbids removing records from the disk."""
        return self._segments.is_held()

    async def _apply_retention(self) -> None:
        self.expire_producers(self._env.clock.wall_ms())
        await self.delete_expired(self._env.clock.wall_ms())

    def expire_producers(self, now_ms: int) -> None:
        """Forget the idle producers of all partitions. The next checkpoint saves that, so that a restart does not undo it."""
        for log in self._logs.values():
            if log.producers.expire_if_due(now_ms, log.start):
                self._unsaved[log] = None

    async def _compact_due(self) -> None:
        await self.compact(self._env.clock.wall_ms())

    @property
    def is_full(self) -> bool:
        """Whether the disk accepts no records, because it is full or hangs."""
        return self._writer.is_full

    def tick(self) -> None:
        """Check for a hung disk. Call this every PARTITION_REVIEW_MS."""
        self._writer.tick()

    async def _check_free_space(self) -> None:
        """Stop or resume writes depending on the free disk space.

        Hysteresis keeps replicas from leaving and joining ISRs all the time.
        """
        disk = self._env.disk
        ladder = DiskLadder.of(await disk.volume_bytes())
        self._writer.is_low = await disk.free_bytes() < ladder.reserve + (ladder.margin if self._writer.is_low else 0)

    async def _repeat(self, every_ms: int, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        while True:
            await asyncio.sleep(seconds_until_tick(self._env.clock, every_ms))
            if self._is_closing:
                return
            try:
                await work()
            except OutOfSpaceError as error:
                logger.warning("partition maintenance is postponed: %s", error)

    async def delete_expired(self, now_ms: int) -> None:
        """Apply retention, and delete the segments that are below their log's start offset."""
        obsolete = list[PartitionLog]()
        for log in list(self._logs.values()):
            if self._has(log) and not self.is_held:
                self._expire(log, now_ms)
                if count_obsolete(log):
                    obsolete.append(log)
            await asyncio.sleep(0)
        await self._delete_segments(obsolete)  # first, because a roll needs space
        rolled = [log for log in obsolete if count_obsolete(log)]
        await self._writer.roll(rolled)
        await self._delete_segments(rolled)

    def _expire(self, log: PartitionLog, now_ms: int) -> None:
        """Advance the log start offset past the segments that have exceeded retention.ms or retention.bytes."""
        for segment in log.segments:
            if segment.time_ms < 0 and (segment.size or log.unfiled):
                segment.record_write(now_ms)  # its write time was lost in a crash, or an older release did not record it
                self._unsaved[log] = None
        start = start_after_retention(log, now_ms)
        if start > log.start:
            self.delete_before(log, start)

    async def _delete_segments(self, logs: Sequence[PartitionLog]) -> None:
        """Delete the closed segments that end at or before the log start offset."""
        gone: dict[PartitionLog, list[Segment]] = {}
        for log in logs:
            async with self._writer.claim([log]):
                count = min(count_obsolete(log), len(log.segments) - 1)
                if count > 0 and not self.is_held:
                    gone[log] = log.segments[:count]
                    log.segments = log.segments[count:]
                    log.evict_before(log.segments[0].base)
                    self._unsaved[log] = None
        await self._segments.remove_oldest(gone)

    async def compact(self, now_ms: int) -> None:
        """Compact the partitions of compacted topics whose dirty ratio, compaction lag or expired tombstones call for it."""
        await self._writer.roll([log for log in self._logs.values() if is_roll_due(log, now_ms)])
        for log in list(self._logs.values()):
            async with self.compacting:
                await self._compact(log, now_ms)

    async def _compact(self, log: PartitionLog, now_ms: int) -> None:
        segments = compactable(log, now_ms) if self._has(log) and not self._is_closing else ()
        if not segments or self.is_held:
            return
        try:
            await self.COMPACTION(self.files, self._segments, self._writer, log, now_ms).run(segments)
        except OutOfSpaceError as error:  # a smaller partition may still fit, and free some space
            logger.warning("cannot compact partition %s; the next check tries again: %s", log.name, error)
        if self._has(log):
            self._unsaved[log] = None

    # --- erasure ----------------------------------------------------------------------------------------------------------------

    async def roll(self, log: PartitionLog) -> None:
        """Close a log's active segment, unless it is empty, the log is being truncated, or the disk is full."""
        await self._writer.roll([log])

    async def remove_key(self, log: PartitionLog, segments: Sequence[Segment], key: bytes, end: int) -> None:
        """Rewrite closed segments without a key's values before the offset `end`. The caller must hold `compacting`.

        Raises like `KeyRemoval.run`.
        """
        try:
            await KeyRemoval(self.files, self._segments, self._writer, log, key, end).run(segments)
        finally:
            if self._has(log):
                self._unsaved[log] = None

    async def wipe_journal(self) -> bool:
        """Leave no batch in the shared journal's files. Returns False if the disk is full, or the store is closing."""
        return await self._writer.wipe_journal()

    # --- checkpoints ------------------------------------------------------------------------------------------------------------

    async def _checkpoint_if_changed(self) -> None:
        if self._unsaved:
            await self.write_checkpoint()

    async def write_checkpoint(self, *, is_clean: bool = False) -> None:
        """Save the indexes and the checkpoint, so that recovery reads only what is written after this."""
        async with self._saving:
            self._unsaved = {log: None for log in self._unsaved if self._has(log)}
            for log in list(self._unsaved):
                if not log.producers.can_undo_to(log.filed):  # a checkpoint needs the producer state at the segments' end
                    await self._writer.file_journaled(log)
                for segment in list(log.segments):
                    await self._save_index(log, segment)
                await self._spill_aborted(log)
                saved = checkpoint_of(log)
                if saved is not None and self._has(log):
                    self._checkpoint.put(log.name, saved)
                    self._unsaved.pop(log, None)
            self._checkpoint.journal = self._journal.count
            await self._checkpoint.write(is_clean=is_clean and not self._unsaved)

    async def _spill_aborted(self, log: PartitionLog) -> None:
        if self._has(log):
            await spill(self._env.disk, log)
            if not self._has(log):  # it was removed meanwhile
                await self._segments.remove([log.name + ABORTED])

    async def _save_index(self, log: PartitionLog, segment: Segment) -> None:
        """Write a segment's index file if the index has grown. An index with one entry needs no file."""
        if segment.index is None or len(segment.index.offsets) <= max(segment.saved, 1):
            return
        saved = len(segment.index.offsets)
        encoded = segment.index.encoded()
        path = segment.name.path(log.name, INDEX)
        try:
            cached = await self.files.acquire(path)
        except FileNotFoundError:
            cached = await self.files.acquire(path, create=True)
        try:
            await cached.file.write(0, [encoded])
        finally:
            self.files.release(cached)
        segment.saved = saved
        if segment not in log.segments:  # it was deleted meanwhile
            await self._segments.remove([path])
