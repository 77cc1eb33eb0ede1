"""Decides which segments have expired: whole ones, the oldest first, and never above the high watermark. There is no I/O.

The active segment includes the batches that are so far only in the write-ahead journal that all partitions share.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from loggos.protocols.kafka.topic_config import DELETE
from loggos.streams.log.partition_log import PartitionLog


class _RetainedSegment(NamedTuple):
    """A segment's end offset, size in bytes, and the timestamp from which retention counts its age (-1 if unknown)."""

    end: int
    size: int
    time_ms: int


def start_after_retention(log: PartitionLog, now_ms: int) -> int:
    """Return the log start offset once the expired segments are deleted."""
    settings = log.settings
    start = log.start
    size = log.size
    if DELETE not in settings.cleanup_policy:
        return start
    oldest_ms = now_ms - settings.retention_ms if settings.retention_ms >= 0 else 0
    size_max = settings.retention_bytes if settings.retention_bytes >= 0 else size
    high_watermark = log.high_watermark()
    for segment in _retained_segments(log):
        is_expired = 0 <= segment.time_ms < oldest_ms or size - segment.size >= size_max
        is_deleted = segment.end <= start
        if segment.end > high_watermark or not segment.size or not (is_expired or is_deleted):
            break
        start = max(start, segment.end)
        size -= segment.size
    return start


def count_obsolete(log: PartitionLog) -> int:
    """Return how many segments hold only records before the log start offset."""
    count = 0
    for segment in _retained_segments(log):
        if segment.end > log.start or not segment.size:
            break
        count += 1
    return count


def _retained_segments(log: PartitionLog) -> Iterator[_RetainedSegment]:
    """Yield the end offset, size and timestamp of each segment, oldest first.

    Yields nothing while a truncation has not reached the disk, because the segments do not match the log then.
    """
    segments = log.segments
    if not segments or log.has_pending_truncation:
        return
    for position in range(1, len(segments)):
        closed = segments[position - 1]
        yield _RetainedSegment(segments[position].base, closed.size, closed.time_ms)
    active = segments[-1]
    newest_ms = max([active.newest_ms, *[batch.newest_ms for batch in log.pending]])
    yield _RetainedSegment(log.submitted, active.size + log.unfiled, newest_ms if newest_ms >= 0 else active.time_ms)
