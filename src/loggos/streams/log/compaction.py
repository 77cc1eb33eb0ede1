"""Log compaction: rewrites closed segments so that only the latest record of each key remains.

- Only records below the high watermark and the last stable offset are compacted. Aborted records are removed.
- Records keep their offsets, and a segment keeps its offset range: its last batch stays, if necessary without records. So does
  each producer's latest batch, against which the next sequence number is checked. So does the first batch of each leader epoch,
  from which a replica that copies the log or reads it after a crash learns where a former leader must truncate.
- A tombstone (a record without a value) deletes its key. It is removed delete.retention.ms after it was first compacted, which
  gives a consumer that starts at the beginning that long to see it. It is removed only by a pass that has removed all older
  records of its key, and only while every replica is in the ISR: a replica that missed the tombstone would keep the value, and
  might lead later.
- A commit marker is removed after the same delay, if nothing is left of its transaction and a later marker of its producer
  follows. A replica that was offline thus still receives a marker for the transaction that it has open. Abort markers stay,
  because consumers need them to stop skipping that producer's records.
- Adjacent segments that fit into one are merged. The result is named with the base offset of the first and the version number of
  the last, so that one rename replaces all of them (segment.py).
- Compaction runs in the background, and yields to other tasks after every few records.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator, Sequence
from hashlib import blake2b
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import OutOfSpaceError
from loggos.base.interfaces import Buffer
from loggos.base.limits import COMPACTED_RECORDS, STREAMS_BATCH_BYTES_MAX, STREAMS_READ_BYTES
from loggos.protocols.kafka.topic_config import COMPACT, DELETE
from loggos.streams.log.batch_header import BatchHeader, CorruptRecordsError, batches, header
from loggos.streams.log.file_cache import FileCache
from loggos.streams.log.markers import marker_of
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.record_codec import BatchRecord, records_of, with_records
from loggos.streams.log.segment import CompactionPass, Segment, SegmentName
from loggos.streams.log.segment_manager import SegmentManager
from loggos.streams.log.writer import PartitionWriter
from loggos.streams.topics.settings import TopicSettings

logger = logging.getLogger(__name__)

COMPACTIONS_REMEMBERED: Final = 16  # per delete.retention.ms, so a tombstone stays at most 1/16 longer
COMPACTED_KEYS_MAX: Final = 500_000  # keys per compaction pass (60 MB); a partition with more takes several passes
TEMP_SUFFIX: Final = ".new"  # a file has this suffix until it is complete
_KEY_BYTES: Final = 16  # longer keys are replaced by a digest of this size


def compactable(log: PartitionLog, now_ms: int) -> list[Segment]:
    """Return the closed segments of `log` to compact, or an empty list if it needs no compaction.

    It needs compaction if min.cleanable.dirty.ratio is reached, max.compaction.lag.ms has passed, or tombstones have expired.
    Segments beyond the last stable offset, or younger than min.compaction.lag.ms, are left out.
    """
    if COMPACT not in log.settings.cleanup_policy or log.has_pending_truncation:
        return []
    if not log.producers.is_complete:  # an open transaction may be unknown, and its records would replace committed ones
        return []
    stable_end = log.producers.stable_end(log.high_watermark())
    settled_ms = now_ms - log.settings.min_compaction_lag_ms
    found = list[Segment]()
    for segment, following in zip(log.segments, log.segments[1:], strict=False):
        is_recent = settled_ms < now_ms and segment.time_ms > settled_ms  # without a lag, future timestamps delay nothing
        if following.base > stable_end or is_recent:
            break
        found.append(segment)
    if found and found[-1].name == log.uncompactable:
        return []
    dirty = [segment for segment in found if not _is_clean(log, segment)]
    size = sum([segment.size for segment in dirty])
    all_size = sum([segment.size for segment in found])
    is_late = any(_is_late(log, segment, segment.first_ms, now_ms) for segment in dirty)
    if dirty and (is_late or size >= log.settings.min_cleanable_dirty_ratio * all_size):
        return found
    return found if found and _are_tombstones_due(log, log.segments[len(found)].base, now_ms) else []


def is_roll_due(log: PartitionLog, now_ms: int) -> bool:
    """Return whether the active segment must be rolled, so that its records are compacted within max.compaction.lag.ms.

    An idle partition has no append that would roll it.
    """
    if COMPACT not in log.settings.cleanup_policy or not log.segments:
        return False
    return _is_late(log, log.segments[-1], log.segments[-1].first_ms, now_ms)


def _is_late(log: PartitionLog, segment: Segment, first_ms: int, now_ms: int) -> bool:
    if first_ms < 0 and segment.written is not None:
        first_ms = segment.written.first_ms
    return 0 <= first_ms < now_ms - log.settings.max_compaction_lag_ms


def _are_tombstones_due(log: PartitionLog, end: int, now_ms: int) -> bool:
    """Return whether a partition should be compacted up to the offset `end` just to remove tombstones.

    That is so if all tombstones that earlier passes kept are older than delete.retention.ms, and some are before `end`.
    """
    purgeable_end = _purgeable_end(log, now_ms)
    return bool(log.compacted) and purgeable_end == log.compacted[-1].end and _purged_end(log) < min(purgeable_end, end)


def _purged_end(log: PartitionLog) -> int:
    """Return the offset before which compaction has already removed all tombstones."""
    return log.compacted[0].end if log.compacted and not log.compacted[0].at_ms else 0


def _purgeable_end(log: PartitionLog, now_ms: int) -> int:
    """Return the offset before which tombstones may be removed, because they were first compacted delete.retention.ms ago."""
    old_ms = now_ms - log.settings.delete_retention_ms if log.is_fully_replicated else 0
    return max([each.end for each in log.compacted if each.at_ms <= old_ms], default=_purged_end(log))


def _is_clean(log: PartitionLog, segment: Segment) -> bool:
    """Return whether the segment has been compacted before."""
    return bool(log.compacted) and segment.base < log.compacted[-1].end


def record_compaction(log: PartitionLog, end: int, purged_end: int, now_ms: int) -> None:
    """Record that the log was compacted up to offset `end` at `now_ms`, and has no tombstone left before offset `purged_end`.

    This history decides when tombstones expire. Times are rounded up, so that it needs few entries.
    """
    retention_ms = log.settings.delete_retention_ms
    purged_end = max(purged_end, _purged_end(log))
    passes = [each for each in log.compacted if each.end > purged_end]
    expired = [each for each in passes if each.at_ms <= now_ms - retention_ms]
    passes = passes[max(len(expired) - 1, 0) :]
    if end > (passes[-1].end if passes else purged_end):
        step_ms = max(retention_ms // COMPACTIONS_REMEMBERED, 1)
        at_ms = max(now_ms + -now_ms % step_ms, 1)  # rounded up to a step; 0 is reserved for purged tombstones
        passes = [*[each for each in passes if each.at_ms < at_ms], CompactionPass(at_ms, end)]
    log.compacted = (CompactionPass(0, purged_end), *passes) if purged_end else tuple(passes)


def _group_segments(segments: Sequence[Segment], settings: TopicSettings) -> Iterator[list[Segment]]:
    """Yield groups of adjacent segments, each of which compaction merges into one segment.

    With time-based retention a group's time span is limited, because merging would otherwise postpone the deletion of old records
    for ever.
    """
    expires = DELETE in settings.cleanup_policy and settings.retention_ms >= 0
    span_ms = min(settings.segment_ms, settings.retention_ms)
    run = list[Segment]()
    size = 0
    for segment in segments:
        if run and (size + segment.size > settings.segment_bytes or (expires and _span_ms(run[0], segment) > span_ms)):
            yield run
            run = []
            size = 0
        run.append(segment)
        size += segment.size
    yield run


def _span_ms(first: Segment, last: Segment) -> int:
    return last.time_ms - (first.first_ms if first.first_ms >= 0 else first.time_ms)


class Compaction:
    """A job that compacts one partition's log once, rewriting its closed segments to keep only the latest record of each key."""

    def __init__(
        self, files: FileCache, segments: SegmentManager, writer: PartitionWriter, log: PartitionLog, now_ms: int
    ) -> None:
        self._files = files
        self._segments = segments
        self._writer = writer
        self._log = log
        self._now_ms = now_ms
        self._ends = {segment: following.base for segment, following in pairwise(log.segments)}
        self._epoch_starts = {epoch.start for epoch in log.epochs[1:]}
        self._newest: dict[bytes, int] = {}  # key → offset
        self._markers: dict[int, int] = {}  # producer → offset of its last marker
        self._open_producers: dict[int, None] = {}  # producers with a retained batch that no marker has followed yet
        self._purgeable_end = _purgeable_end(log, now_ms)
        self._purged_end = _purged_end(log)
        self._truncations = log.truncations
        self._kept_purgeable = False  # a tombstone or commit marker was kept that a later pass may remove
        self._is_changed = False  # the segment that is being written differs from its sources
        self._seen = 0

    async def run(self, segments: Sequence[Segment]) -> None:
        """Compact these segments. Compaction stops if the partition is truncated or removed meanwhile."""
        try:
            segments = await self._build_offset_map(segments)
            for run in _group_segments(segments, self._log.settings):
                await self._replace(run)
        except CorruptRecordsError as error:
            logger.warning("cannot compact partition %s: %s", self._log.name, error)
            self._log.uncompactable = segments[-1].name
        except FileNotFoundError:
            logger.info("partition %s was truncated, expired, reconfigured or removed while it was compacted", self._log.name)
        else:
            self._finish(self._ends[segments[-1]])

    def _finish(self, end: int) -> None:
        if self._log.truncations == self._truncations:  # otherwise these offsets may hold other records by now
            record_compaction(self._log, end, min(self._purgeable_end, end) if self._kept_purgeable else end, self._now_ms)
            self._log.producers.forget_aborted(end)

    async def _build_offset_map(self, segments: Sequence[Segment]) -> Sequence[Segment]:
        """Build log compaction's map from each record key to its latest offset, reading `segments` in order.

        This stops when the map is full, and returns the segments that were read.
        """
        for position, segment in enumerate(segments):
            if len(self._newest) >= COMPACTED_KEYS_MAX:
                return segments[:position]
            await self._index_keys(segment)
        return segments

    async def _batches(self, segment: Segment) -> AsyncIterator[tuple[Buffer, int, BatchHeader]]:
        """Yield each batch of a segment as a tuple: a buffer that contains it, its position in that buffer, and its header."""
        offset = segment.base
        until = self._ends[segment]
        while True:
            found = await self._log.reader.read(segment, offset, STREAMS_READ_BYTES, until)
            if not found.chunks:
                return
            for at, batch in batches(found.chunks[0]):
                yield found.chunks[0], at, batch
            offset = found.end

    async def _records(self, data: Buffer, at: int, batch: BatchHeader) -> AsyncIterator[BatchRecord]:
        """Yield the records of a batch, letting other tasks run in between."""
        for record in records_of(data, batch, self._log.settings.max_decompressed_message_bytes, at):
            self._seen += 1
            if self._seen % COMPACTED_RECORDS == 0:
                await asyncio.sleep(0)
            yield record

    def _is_aborted(self, batch: BatchHeader) -> bool:
        aborted = self._log.producers.aborted_between(batch.base, batch.end) if batch.is_transactional else ()
        return any(each.producer == batch.producer for each in aborted)

    async def _index_keys(self, segment: Segment) -> None:
        is_dirty = not _is_clean(self._log, segment)
        async for data, at, batch in self._batches(segment):
            if batch.is_control:
                self._markers[batch.producer] = batch.base
            elif (is_dirty or self._purged_end < batch.end <= self._purgeable_end) and not self._is_aborted(batch):
                async for record in self._records(data, at, batch):
                    if record.key is not None and (is_dirty or record.is_tombstone):
                        self._newest[_map_key(record.key)] = batch.base + record.offset

    async def _replace(self, run: Sequence[Segment]) -> None:
        """Replace the adjacent segments in `run` with one compacted segment.

        Raises FileNotFoundError if the log has changed meanwhile.
        """
        log = self._log
        last = run[-1]
        compacted = Segment(log.name, SegmentName(run[0].base, last.name.version, last.name.round + 1))
        compacted.written = max([each.written for each in run if each.written is not None], default=None)
        written = compacted.path + TEMP_SUFFIX
        self._is_changed = len(run) > 1
        try:
            await self._write(run, compacted, written)
            async with self._writer.claim([log]):
                ends = {segment: following.base for segment, following in pairwise(log.segments)}
                is_wanted = COMPACT in log.settings.cleanup_policy and not log.has_pending_truncation
                if not is_wanted or self._segments.is_held() or any(ends.get(segment) != self._ends[segment] for segment in run):
                    raise FileNotFoundError(last.path)
                if self._is_changed:  # sizes do not show it: fewer records may compress to more bytes
                    log.evict_before(self._ends[last])  # first, or the cache would serve records that the files have lost
                    await self._segments.replace(log, run, compacted, written)
                    return
        except (CorruptRecordsError, OutOfSpaceError, FileNotFoundError):
            await self._segments.remove([written])
            raise
        await self._segments.remove([written])

    async def _write(self, run: Sequence[Segment], compacted: Segment, written: str) -> None:
        pieces = list[Buffer]()
        size = 0
        async with self._files.use(written, create=True) as file:
            for segment in run:
                async for data, at, batch in self._batches(segment):
                    is_boundary = batch.end >= self._ends[run[-1]] or batch.base in self._epoch_starts
                    piece = await self._filter_batch(data, at, batch, is_boundary=is_boundary)
                    self._is_changed = self._is_changed or not piece
                    if piece:
                        pieces.append(bytes(piece))  # a view would keep the whole read buffer alive
                        compacted.added(batch.base, len(piece), header(piece).last_ms)
                    if compacted.size - size >= STREAMS_READ_BYTES:
                        await file.write(size, pieces)
                        pieces = []
                        size = compacted.size
            await file.write(size, pieces)
            await file.sync()
        self._files.forget(written)

    async def _filter_batch(self, data: Buffer, at: int, batch: BatchHeader, *, is_boundary: bool) -> Buffer:
        """Return the batch without the records that compaction removes, or empty bytes if the whole batch is dropped.

        `is_boundary` means that the batch ends a segment or starts a leader epoch, so it is kept even without records.
        """
        is_old = batch.end <= self._purgeable_end
        whole = memoryview(data)[at : at + batch.size]
        if batch.is_control:
            marker = marker_of(data, at)
            is_needed = is_boundary or batch.producer in self._open_producers or self._markers[batch.producer] == batch.base
            self._open_producers.pop(batch.producer, None)
            is_commit = marker is not None and marker.is_commit
            self._kept_purgeable = self._kept_purgeable or (is_commit and not is_old)
            return b"" if is_old and is_commit and not is_needed else whole
        kept = []
        if not self._is_aborted(batch):
            async for record in self._records(data, at, batch):
                is_newest = record.key is not None and self._newest.get(_map_key(record.key), -1) <= batch.base + record.offset
                if is_newest and not (is_old and record.is_tombstone):
                    kept.append(record)
                    self._kept_purgeable = self._kept_purgeable or record.is_tombstone
        known = self._log.producers.known.get(batch.producer)
        is_producers_latest = known is not None and known.recent_batches and known.recent_batches[-1].base == batch.base
        if not (kept or is_boundary or is_producers_latest):
            return b""
        if batch.is_transactional:
            self._open_producers[batch.producer] = None
        if len(kept) == batch.records:
            return whole
        self._is_changed = True
        return rewritten_batch(batch, kept)


def rewritten_batch(batch: BatchHeader, kept: Sequence[BatchRecord]) -> bytes:
    """Encode a batch with only the records in `kept`, and their max timestamp.

    Raises CorruptRecordsError if it becomes too large.
    """
    if kept and not batch.has_log_time:
        batch = replace(batch, last_ms=batch.first_ms + max([record.time for record in kept]))
    piece = with_records(batch, kept)
    if len(piece) > STREAMS_BATCH_BYTES_MAX:
        raise CorruptRecordsError(
            f"the batch at offset {batch.base} would grow to {len(piece)} bytes when it is compressed again"
        )
    return piece


def _map_key(key: bytes) -> bytes:
    return key if len(key) <= _KEY_BYTES else blake2b(key, digest_size=_KEY_BYTES).digest()
