"""Segments: the files of a partition, and their sparse indexes by offset and timestamp. This module does no I/O.

    PARTITION.BASE.VERSION.ROUND.log      record batches; BASE is the first offset that the file may hold
    PARTITION.BASE.VERSION.ROUND.index    crc u32 of what follows: offsets, positions and times, i64 each, little-endian

- A file only grows, and its name is never reused. Whatever is known about its beginning therefore stays true.
- A segment has a higher VERSION than all earlier segments of its partition. It supersedes every older segment with the same or a
  higher BASE, so creating one file truncates a log atomically.
- ROUND counts how often the segment was compacted. The highest one is valid.
"""

from __future__ import annotations

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final, NamedTuple

from crc32c import crc32c

from loggos.base.interfaces import Buffer
from loggos.base.limits import STREAMS_INDEX_BYTES

LOG, INDEX = ".log", ".index"
_CRC_BYTES: Final = 4


class SegmentName(NamedTuple):
    """The parts of a segment's file name.

    `base` is its first offset. `version` grows with every segment that is created, and `round` with every compaction of this one.
    """

    base: int
    version: int
    round: int = 0

    def path(self, partition: str, kind: str = LOG) -> str:
        """Return the path of the segment's log file or index file."""
        return f"{partition}.{self.base:020d}.{self.version}.{self.round}{kind}"


def parse_file_name(file: str) -> tuple[str, SegmentName, str] | None:
    """Return the partition, segment name and suffix of a file, or None if it is not a segment file."""
    parts = file.split(".")
    if len(parts) != 5 or not all(map(str.isdecimal, parts[1:4])) or "." + parts[4] not in (LOG, INDEX):
        return None
    return parts[0], SegmentName(*map(int, parts[1:4])), "." + parts[4]


def live_segments(names: Iterable[SegmentName]) -> list[SegmentName]:
    """Return the segment files that no later truncation or compaction has replaced, ordered by offset."""
    found: list[SegmentName] = []
    for name in sorted(names, key=lambda name: (name.version, name.round), reverse=True):
        if not found or name.base < found[-1].base:
            found.append(name)
    return found[::-1]


class SegmentIndex:
    """A segment's sparse index by offset and time, with entries at least STREAMS_INDEX_BYTES apart.

    An entry has a batch's base offset, its position in the file, and the largest timestamp before that batch.
    """

    __slots__ = ("offsets", "positions", "times")

    def __init__(self) -> None:
        self.offsets = array("q")
        self.positions = array("q")
        self.times = array("q")

    def add(self, offset: int, position: int, newest_ms: int) -> None:
        """Append an entry: a batch's base offset, its position in the file, and the largest timestamp before that batch."""
        self.offsets.append(offset)
        self.positions.append(position)
        self.times.append(newest_ms)

    def position(self, offset: int) -> int:
        """Return the file position of the last indexed batch that starts at or before this offset."""
        slot = bisect_right(self.offsets, offset) - 1
        return self.positions[slot] if slot >= 0 else 0

    def end_bound(self, limit: int) -> int:
        """Return a file position up to `limit`, after which no batch ends up to `limit`, except for the segment's last one.

        A batch that ended there would be followed by an index entry.
        """
        slot = bisect_right(self.positions, limit) - 1
        return min(limit, self.positions[slot] + STREAMS_INDEX_BYTES) if slot >= 0 else limit

    def position_of_time(self, time_ms: int) -> int:
        """Return the file position from which to scan for the first timestamp at or after `time_ms`."""
        slot = bisect_left(self.times, time_ms) - 1
        return self.positions[slot] if slot >= 0 else 0

    def truncate(self, size: int) -> None:
        """Drop the index entries at or after the file position `size`."""
        slot = bisect_left(self.positions, size)
        del self.offsets[slot:], self.positions[slot:], self.times[slot:]

    def encoded(self) -> bytes:
        """Return the contents of the index file."""
        columns = [array("q", column) for column in (self.offsets, self.positions, self.times)]
        if sys.byteorder == "big":
            for column in columns:
                column.byteswap()
        body = b"".join([column.tobytes() for column in columns])
        return crc32c(body).to_bytes(_CRC_BYTES, "little") + body


def decode_index(data: Buffer) -> SegmentIndex | None:
    """Decode an index file. Return None if it is incomplete or damaged."""
    body = memoryview(data)[_CRC_BYTES:]
    index = SegmentIndex()
    if len(data) < _CRC_BYTES or len(body) % 24 or int.from_bytes(data[:_CRC_BYTES], "little") != crc32c(body):
        return None
    size = len(body) // 3
    for number, column in enumerate((index.offsets, index.positions, index.times)):
        column.frombytes(body[number * size : (number + 1) * size])
        if sys.byteorder == "big":
            column.byteswap()
    return index


class SegmentSummary(NamedTuple):
    """What the recovery checkpoint stores about a segment.

    `first_ms` is the max timestamp of its first batch, and `newest_ms` is the largest of all; both are -1 if there is none.
    `entries` is the length of its index.
    """

    name: SegmentName
    size: int
    first_ms: int
    newest_ms: int
    entries: int


class CompactionPass(NamedTuple):
    """A record that a partition was compacted up to the offset `end` at the time `at_ms`.

    The tombstones in that range may be removed delete.retention.ms after `at_ms`, which is set to 0 once they have been.
    """

    at_ms: int
    end: int


class WriteTimes(NamedTuple):
    """The times at which this broker first and last wrote a batch without a timestamp to a segment.

    Retention uses them to tell the age of a segment whose records have no timestamps.
    """

    first_ms: int
    last_ms: int


class Segment:
    """The in-memory state of a segment.

    `size` is the number of valid bytes, all of which are on disk. `index` is None until segment_reader.py loads it, and until
    then `entries` is the number of index entries. `saved` is the number of entries in the index file. `first_ms` is the max
    timestamp of its first batch, even if that is so far only in the write-ahead journal.
    """

    __slots__ = ("entries", "first_ms", "index", "name", "newest_ms", "path", "saved", "size", "written")

    def __init__(self, partition: str, name: SegmentName) -> None:
        self.name = name
        self.path = name.path(partition)
        self.size = 0
        self.entries = 0
        self.saved = 0
        self.first_ms = self.newest_ms = -1
        self.index: SegmentIndex | None = SegmentIndex()
        self.written: WriteTimes | None = None

    @classmethod
    def from_summary(cls, partition: str, summary: SegmentSummary) -> Segment:
        """Create a segment from what the recovery checkpoint stores about it, without loading its index."""
        segment = cls(partition, summary.name)
        segment.size, segment.first_ms, segment.newest_ms, segment.entries = summary[1:]
        segment.saved = segment.entries
        segment.index = None
        return segment

    @property
    def base(self) -> int:
        """The first offset that the segment may hold."""
        return self.name.base

    @property
    def time_ms(self) -> int:
        """The time from which retention counts the segment's age, or -1 if that is unknown.

        It is the newest record timestamp or, if no record has one, the time of the last write. Apache Kafka uses the file's
        modification time for the latter (LogSegment.largestTimestamp).
        """
        return self.written.last_ms if self.newest_ms < 0 and self.written is not None else self.newest_ms

    def span_ms(self, newest_ms: int) -> int:
        """Return the time that the segment would span with a batch of this max timestamp, or else by its write times."""
        if self.first_ms >= 0 and newest_ms >= 0:
            return newest_ms - self.first_ms
        return 0 if self.written is None else self.written.last_ms - self.written.first_ms

    def record_write(self, now_ms: int) -> None:
        """Record that a batch without a timestamp was written at `now_ms`, so that retention can still tell the segment's age."""
        self.written = WriteTimes(now_ms if self.written is None else self.written.first_ms, now_ms)

    def summary(self) -> SegmentSummary:
        """Return what the recovery checkpoint stores about this segment."""
        entries = self.entries if self.index is None else len(self.index.offsets)
        return SegmentSummary(self.name, self.size, self.first_ms if self.size else -1, self.newest_ms, entries)

    def added(self, offset: int, size: int, newest_ms: int) -> None:
        """Update the segment's size, timestamps and index for an appended batch with this base offset, size and max timestamp."""
        assert self.index is not None
        positions = self.index.positions
        if not positions or self.size - positions[-1] >= STREAMS_INDEX_BYTES:
            self.index.add(offset, self.size, self.newest_ms)
        if newest_ms > self.newest_ms:
            self.newest_ms = newest_ms
        if self.first_ms < 0:
            self.first_ms = newest_ms
        self.size += size
