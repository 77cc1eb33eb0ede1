"""Recovers a partition's log from its files at startup.

- The checkpoint (checkpoint.py) is trusted. Everything after it is read in file order, and each batch is verified.
- An incomplete batch in the last segment is a torn write. It and what follows were never acknowledged, and their place in the
  file is never reused. Anywhere else it is damage, and this node must not serve the partition.
- A segment ends where the next one begins. Any further bytes in its file were truncated.
"""

from __future__ import annotations

from collections.abc import Sequence

from loggos.base.errors import DamageError
from loggos.base.interfaces import Buffer, File
from loggos.base.limits import STREAMS_READ_BYTES
from loggos.streams.log.batch_header import BatchHeader, CorruptRecordsError, batches, check_crc
from loggos.streams.log.checkpoint import PartitionCheckpoint
from loggos.streams.log.file_cache import FileCache
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.segment import Segment, SegmentName, SegmentSummary
from loggos.streams.log.shared_journal import JournalEntry

_ENDLESS = 1 << 63


def checkpoint_of(log: PartitionLog) -> PartitionCheckpoint | None:
    """Return a summary of a partition's log to save on disk, so that a restart need not read its segments.

    Returns None if no consistent summary exists: a truncation has not reached the disk, or the producer state must first be
    rebuilt from the log.
    """
    producers = None if log.has_pending_truncation else log.producers.packed(log.filed)
    if producers is None:
        return None
    segments = tuple([segment.summary() for segment in log.segments])
    written = tuple([(segment.name, segment.written) for segment in log.segments if segment.written is not None])
    spilled = log.producers.aborted_index.spilled
    epochs = tuple(log.epochs)
    in_file = spilled if spilled.size else None
    return PartitionCheckpoint(log.start, log.filed, epochs, segments, producers, log.compacted, written, in_file, log.sparse_end)


def restore(log: PartitionLog, saved: PartitionCheckpoint) -> None:
    """Restore a log to the state in its checkpoint."""
    log.start = saved.start
    log.end = saved.until
    log.compacted = saved.compacted
    log.sparse_end = saved.sparse_end
    log.epochs = [epoch for epoch in saved.epochs if epoch.start < log.end]
    log.segments = [Segment.from_summary(log.name, summary) for summary in saved.segments]
    written = dict(saved.written)
    for segment in log.segments:
        segment.written = written.get(segment.name)
    log.producers.unpack(saved.producers, log.end)
    log.flushed = log.submitted = log.filed = log.end


async def recover(log: PartitionLog, files: FileCache, names: Sequence[SegmentName], saved: PartitionCheckpoint | None) -> None:
    """Recover a partition's log from the segments in `names`, reading only what its checkpoint `saved` does not cover.

    Raises DamageError if batches are missing or damaged.
    """
    known: dict[SegmentName, SegmentSummary] = {}
    if saved is not None and saved.segments:
        restore(log, saved)
        known = {summary.name: summary for summary in saved.segments}
    if names[0].base > log.end:  # batches were deleted that the checkpoint does not cover, so its producer state is stale
        log.producers.reset()
    log.end = max(log.end, names[0].base)
    written = {segment.name: segment.written for segment in log.segments}
    log.segments = []
    last_known = max(known, default=None)
    for position, name in enumerate(names):
        segment = Segment.from_summary(log.name, known[name]) if name in known else Segment(log.name, name)
        segment.written = written.get(name)
        log.segments.append(segment)
        until = names[position + 1].base if position + 1 < len(names) else _ENDLESS
        if name not in known or name == last_known:
            await log.reader.index(segment)
            async with files.use(segment.path) as file:
                is_whole = await _SegmentScan(log, segment, until).run(file)
            if name in known and segment.size > known[name].size:
                segment.written = None  # it grew after the checkpoint, at an unknown time
            if until == _ENDLESS:
                log.truncate_to = None if is_whole else log.end
            elif log.end < until and (segment.size or position):
                log.flushed = log.submitted = log.filed = log.end
                raise DamageError(file.path, segment.size, "batches are missing or damaged")
            elif log.end < until:  # the log was reset, and restarts at the next segment
                log.end = until
    log.segments = [segment for segment in log.segments if segment.size or segment is log.segments[-1]]
    start = saved.start if saved is not None else 0
    log.start = min(max(start, log.segments[0].base), log.end)
    log.flushed = log.submitted = log.filed = log.end


def replay(log: PartitionLog, entry: JournalEntry) -> None:
    """Append the batches of a write-ahead journal entry to the log, unless they were truncated or are already in the segment.

    Raises DamageError if they would leave a gap.
    """
    if not log.segments or log.segments[-1].name.version != entry.version:
        return
    if entry.follows > log.end:
        reason = f"the log ends at offset {log.end}, but the journal continues from {entry.follows}"
        raise DamageError(log.segments[-1].path, log.segments[-1].size, reason)
    for chunk in entry.chunks:
        for at, batch in batches(chunk):
            if batch.base >= log.end:
                log.replayed(batch, memoryview(chunk)[at : at + batch.size])
                log.segments[-1].written = None  # the checkpoint may be older than this batch


class _SegmentScan:
    """A reader that recovers one segment file at startup: it verifies the batches that the saved checkpoint does not cover.

    It adds those before the offset `until` to the partition's log.
    """

    def __init__(self, log: PartitionLog, segment: Segment, until: int) -> None:
        self._log = log
        self._segment = segment
        self._until = until
        self._end = log.end if segment.size else segment.base

    async def run(self, file: File) -> bool:
        """During recovery at startup, read a segment `file` and add its valid record batches to the partition's log.

        Return False if a torn, corrupt or logically truncated batch is found before the end of the file.
        """
        segment = self._segment
        size = await file.size()
        wanted = STREAMS_READ_BYTES
        while segment.size < size:
            before = segment.size
            is_over = self._take_whole(await file.read(before, wanted))
            if is_over or (segment.size == before and wanted >= size - before):
                return False
            if segment.size == before:
                wanted = min(4 * wanted, size - before)
        return True

    def _take_whole(self, data: Buffer) -> bool:
        """During recovery, add the complete record batches in `data`, a part of a segment file, to the partition's log.

        Return True on reaching a batch whose offsets are outside the segment's range, which ends the segment.
        """
        try:
            for at, batch in batches(data):
                check_crc(data, at, batch)
                if batch.base < self._end or batch.end > self._until:
                    return True
                self._take(batch, data, at)
        except CorruptRecordsError:
            pass
        return False

    def _take(self, batch: BatchHeader, data: Buffer, at: int) -> None:
        self._end = batch.end
        self._segment.added(batch.base, batch.size, batch.last_ms)
        if batch.base >= self._log.end:
            self._log.track_batch(batch, data, at)
            self._log.end = batch.end
