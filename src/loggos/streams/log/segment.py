"""One file of a partition: batches one after another, and where to begin to look for an offset or for a time.

    PARTITION.BASE.VERSION.ROUND.log      BASE: the first offset that it may hold
    PARTITION.BASE.VERSION.ROUND.index    crc u32 of what follows: offsets, positions and times, i64 each, little-endian

Rules:
- A file only grows, and its name is never used again. So what is known of its beginning stays true.
- Each segment of a partition has a higher VERSION than all that were made before. One that begins where an older one does, or in
  front of it, makes that void: so a log is cut by making a file.
- ROUND: how often it was compacted. The last one counts.

Pure.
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
    """Of a segment."""

    base: int
    version: int
    round: int = 0

    def path(self, partition: str, kind: str = LOG) -> str:
        return f"{partition}.{self.base:020d}.{self.version}.{self.round}{kind}"


def parse_file_name(file: str) -> tuple[str, SegmentName, str] | None:
    """Partition, name and kind of a file; None: it is none of ours."""
    parts = file.split(".")
    if len(parts) != 5 or not all(map(str.isdecimal, parts[1:4])) or "." + parts[4] not in (LOG, INDEX):
        return None
    return parts[0], SegmentName(*map(int, parts[1:4])), "." + parts[4]


def live_segments(names: Iterable[SegmentName]) -> list[SegmentName]:
    """Those that are not void, in the order of their offsets."""
    found: list[SegmentName] = []
    for name in sorted(names, key=lambda name: (name.version, name.round), reverse=True):
        if not found or name.base < found[-1].base:
            found.append(name)
    return found[::-1]


class SegmentIndex:
    """Some of a segment's batches, STREAMS_INDEX_BYTES apart or more: base offset, position, and the newest time of a record in
    front of it."""

    __slots__ = ("offsets", "positions", "times")

    def __init__(self) -> None:
        self.offsets, self.positions, self.times = array("q"), array("q"), array("q")

    def add(self, offset: int, position: int, newest_ms: int) -> None:
        self.offsets.append(offset)
        self.positions.append(position)
        self.times.append(newest_ms)

    def position(self, offset: int) -> int:
        """Of a batch that is not behind the one with this offset, and near it."""
        slot = bisect_right(self.offsets, offset) - 1
        return self.positions[slot] if slot >= 0 else 0

    def position_of_time(self, time_ms: int) -> int:
        """Of a batch that has nothing as new as this in front of it."""
        slot = bisect_left(self.times, time_ms) - 1
        return self.positions[slot] if slot >= 0 else 0

    def truncate(self, size: int) -> None:
        """Nothing behind this position."""
        slot = bisect_left(self.positions, size)
        del self.offsets[slot:], self.positions[slot:], self.times[slot:]

    def encoded(self) -> bytes:
        columns = [array("q", column) for column in (self.offsets, self.positions, self.times)]
        if sys.byteorder == "big":
            for column in columns:
                column.byteswap()
        body = b"".join([column.tobytes() for column in columns])
        return crc32c(body).to_bytes(_CRC_BYTES, "little") + body


def decode_index(data: Buffer) -> SegmentIndex | None:
    """None: it is not whole."""
    body, index = memoryview(data)[_CRC_BYTES:], SegmentIndex()
    if len(data) < _CRC_BYTES or len(body) % 24 or int.from_bytes(data[:_CRC_BYTES], "little") != crc32c(body):
        return None
    size = len(body) // 3
    for number, column in enumerate((index.offsets, index.positions, index.times)):
        column.frombytes(body[number * size : (number + 1) * size])
        if sys.byteorder == "big":
            column.byteswap()
    return index


class SegmentSummary(NamedTuple):
    """What is remembered of a segment without looking into it. `first_ms`: the time of its first batch; `newest_ms`: the newest
    of all. -1: it has none. `entries`: of its index."""

    name: SegmentName
    size: int
    first_ms: int
    newest_ms: int
    entries: int


class CompactionPass(NamedTuple):
    """By this time, all of a partition before `end` had been compacted. `at_ms` 0: its tombstones are removed too."""

    at_ms: int
    end: int


class WriteTimes(NamedTuple):
    """When this broker first and last wrote a batch without a timestamp to a segment."""

    first_ms: int
    last_ms: int


class Segment:
    """`size`: so many bytes of the file count, and are on the disk. `index`: None: it was not needed yet (segment_reader.py has it);
    then it has so many `entries`. `saved`: how many of them its file has."""

    __slots__ = ("entries", "first_ms", "index", "name", "newest_ms", "saved", "size", "written")

    def __init__(self, name: SegmentName) -> None:
        self.name, self.size, self.entries, self.saved = name, 0, 0, 0
        self.first_ms = self.newest_ms = -1
        self.index: SegmentIndex | None = SegmentIndex()
        self.written: WriteTimes | None = None

    @classmethod
    def from_summary(cls, summary: SegmentSummary) -> Segment:
        segment = cls(summary.name)
        segment.size, segment.first_ms, segment.newest_ms, segment.entries = summary[1:]
        segment.saved = segment.entries
        segment.index = None
        return segment

    @property
    def base(self) -> int:
        return self.name.base

    @property
    def time_ms(self) -> int:
        """The time from which its age counts: its newest timestamp or, if no record has one, its last write; -1 if unknown.
        Apache Kafka uses the file's modification time for the latter (LogSegment.largestTimestamp)."""
        return self.written.last_ms if self.newest_ms < 0 and self.written is not None else self.newest_ms

    def record_write(self, now_ms: int) -> None:
        """Record that a batch without a timestamp is written at this time."""
        self.written = WriteTimes(now_ms if self.written is None else self.written.first_ms, now_ms)

    def summary(self) -> SegmentSummary:
        entries = self.entries if self.index is None else len(self.index.offsets)
        return SegmentSummary(self.name, self.size, self.first_ms, self.newest_ms, entries)

    def added(self, offset: int, size: int, newest_ms: int) -> None:
        """A batch that begins with this offset is at the end."""
        assert self.index is not None
        positions = self.index.positions
        if not positions or self.size - positions[-1] >= STREAMS_INDEX_BYTES:
            self.index.add(offset, self.size, self.newest_ms)
        if newest_ms > self.newest_ms:
            self.newest_ms = newest_ms
        if self.first_ms < 0:
            self.first_ms = newest_ms
        self.size += size
