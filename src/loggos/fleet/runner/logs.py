"""The output of tasks, in bounded space (F10).

A stream is a few segments named `stdout.OFFSET`, where OFFSET counts the bytes before the segment. Segments are never renamed, so
the runner reads them while a shim writes, and an offset stays valid across rotations. The empty file `stdout.dropped` records
that the disk has refused some output, and `stdout.flooded` that the shim has dropped some.

The index `stdout.OFFSET.times` has the marks (log_marks.py) that were made while that segment was written. Their offsets and
times never decrease: if the clock steps back, the writer begins another segment.
"""

from __future__ import annotations

import errno
import os
import struct
import time
from collections.abc import Container, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from loggos.fleet.runner.interface import LogChunk
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.log_marks import Mark, Marker
from loggos.fleet.runner.trees import remove_tree

STREAMS: Final[tuple[Literal["stdout"], Literal["stderr"]]] = ("stdout", "stderr")
SEGMENT_BYTES: Final = 2 << 20
SEGMENTS_MAX: Final = 4  # of one stream, so a task outside applications keeps at most 16 MiB
TOTAL_BYTES_MAX: Final = (
    512 << 20
)  # of all tasks outside applications; only the segments that are being written are kept beyond it
ENDED_TASKS_MAX: Final = 2_000  # whose output is kept; bounds the inodes of many short tasks
READ_BYTES_MAX: Final = 1 << 20  # in one answer
PIECE_BYTES: Final = 32 << 10  # that are marked at once, so the most by which an entry exceeds ENTRY_BYTES
STEP_US_MAX: Final = 100_000  # while the clock is less than this behind the last stamp, that stamp is repeated
INDEX: Final = ".times"
REFUSED: Final = ".dropped"
FLOODED: Final = ".flooded"
MARK: Final = struct.Struct("=qq")  # twice the offset, plus 1 if it begins a single entry; and the time


def segments(directory: Path, stream: str) -> list[int]:
    """Return the offsets of a stream's segments in ascending order."""
    try:
        names = [name.partition(".") for name in os.listdir(directory)]
    except OSError:
        return []
    return sorted(int(offset) for name, _, offset in names if name == stream and offset.isdecimal())


def remove_segment(directory: Path, stream: str, offset: int) -> None:
    """Remove a segment with its index, as far as the disk allows."""
    for suffix in (INDEX, ""):
        with suppress(OSError):  # a failing disk must not end the runner, and all tasks with it
            (directory / f"{stream}.{offset}{suffix}").unlink()


class LogWriter:
    """Appends to one stream of a task. Output that the disk does not accept is dropped, so that the task keeps running.

    It removes its own oldest segments, unless it `keeps_all`, which leaves that to the runner.
    """

    def __init__(self, directory: Path, stream: str, *, keeps_all: bool = False) -> None:
        self._directory = directory
        self._stream = stream
        self._keeps_all = keeps_all
        self._file: int | None = None
        self._index: int | None = None
        self._index_bytes = 0
        self._start = 0  # of the last segment
        self._end = 0
        self._marker = Marker()
        self._last_us = 0
        self.has_rotated = False  # for the caller to reset

    def write(self, data: bytes, now_us: int = 0) -> int:
        """Append what was captured at `now_us`, by default now. Return the number of lines that the disk has refused."""
        now_us = now_us or time.time_ns() // 1000
        if now_us < self._last_us - STEP_US_MAX:
            self.rotate()
            self.end_entry()
            self._last_us = 0
        self._last_us = max(now_us, self._last_us)
        before = self._end
        try:
            while (position := self._end - before) < len(data):
                stop = position + PIECE_BYTES
                if stop < len(data):
                    stop = data.rfind(b"\n", position, stop) + 1 or stop
                self._append(data[position:stop])
        except OSError:
            self.end_entry()
            self.note(REFUSED)
            return data.count(b"\n", self._end - before) or 1
        return 0

    def note(self, loss: str) -> None:
        """Record for the readers of raw output that some is missing. An empty file needs no block, so a full disk accepts it."""
        with suppress(OSError):
            (self._directory / f"{self._stream}{loss}").touch(0o600)

    def end_entry(self) -> None:
        """Let the next byte begin an entry."""
        self._marker = Marker()

    def rotate(self) -> None:
        """Begin another segment, unless the last one is empty. The runner never removes the last one."""
        if self._end > self._start:
            self._close()
            with suppress(OSError):
                self._open_segment()

    def _append(self, piece: bytes) -> None:
        """Write the marks before the bytes, so that a reader never finds bytes without their time."""
        if self._file is None:
            self._open_segment()
        marks = self._marker.mark(piece, self._end, self._last_us)
        index_bytes = self._index_bytes
        start = self._start
        is_marked = False
        try:
            self._write_marks(marks)
            is_marked = True
            while piece:
                file = self._open_segment() if self._file is None else self._file
                written = os.write(file, piece[: self._start + SEGMENT_BYTES - self._end])
                self._end += written
                piece = piece[written:]
                if self._end == self._start + SEGMENT_BYTES:
                    self._close()
        except OSError:
            valid_bytes = index_bytes + MARK.size * sum(mark.offset < self._end and is_marked for mark in marks)
            self._index_bytes = min(valid_bytes, self._index_bytes)
            with suppress(OSError):
                os.truncate(self._directory / f"{self._stream}.{start}{INDEX}", valid_bytes)
            raise

    def _write_marks(self, marks: list[Mark]) -> None:
        if not marks:
            return
        if self._index is None:
            path = self._directory / f"{self._stream}.{self._start}{INDEX}"
            self._index = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        packed = b"".join([MARK.pack(mark.offset << 1 | mark.is_one_entry, mark.time_us) for mark in marks])
        if os.pwrite(self._index, packed, self._index_bytes) < len(packed):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._index_bytes += len(packed)

    def _close(self) -> None:
        for descriptor in (self._file, self._index):
            if descriptor is not None:
                os.close(descriptor)
        self._file = self._index = None
        self._index_bytes = 0
        self.has_rotated = True

    def _open_segment(self) -> int:
        for offset in () if self._keeps_all else segments(self._directory, self._stream):
            if offset <= self._end - SEGMENTS_MAX * SEGMENT_BYTES:
                remove_segment(self._directory, self._stream, offset)
        self._file = os.open(self._directory / f"{self._stream}.{self._end}", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        self._start = self._end
        return self._file


def read_log(directory: Path, stream: str, offset: int, size_max: int) -> LogChunk:
    """Return a stream's bytes from `offset`, or from the oldest that are left. A negative offset counts from the end."""
    starts = segments(directory, stream)
    try:
        end = starts[-1] + (directory / f"{stream}.{starts[-1]}").stat().st_size
    except (IndexError, FileNotFoundError):
        return LogChunk(0, b"", 0, *_losses(directory, stream))
    offset = min(max(offset if offset >= 0 else end + offset, starts[0]), end)
    stop = offset + min(size_max, READ_BYTES_MAX)
    data = b""
    for start, following in zip(starts, [*starts[1:], end], strict=True):
        position = offset + len(data)
        if start <= position < min(following, stop):
            try:
                with (directory / f"{stream}.{start}").open("rb") as file:
                    data += os.pread(file.fileno(), min(following, stop) - position, position - start)
            except FileNotFoundError:  # rotated away since the listing
                if not data:
                    offset = following
    return LogChunk(offset, data, end, *_losses(directory, stream))


def _losses(directory: Path, stream: str) -> tuple[bool, bool]:
    """Return a chunk's `is_incomplete` and `was_flooded`."""
    was_flooded = os.path.exists(directory / f"{stream}{FLOODED}")
    return was_flooded or os.path.exists(directory / f"{stream}{REFUSED}") or not os.path.isdir(directory), was_flooded


def _size(directory: Path) -> int:
    total = 0
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            with suppress(FileNotFoundError):
                total += entry.stat().st_size
    return total


class LogBudget:
    """Keeps the output of the tasks outside applications within a total. That of ended tasks goes first, then older segments."""

    def __init__(self, layout: Layout, bytes_max: int = TOTAL_BYTES_MAX, others: Container[int] = ()) -> None:
        self._layout = layout
        self._bytes_max = bytes_max
        tasks = sorted(int(name) for name in os.listdir(layout.logs) if name.isdecimal() and int(name) not in others)
        self._ended = {task: _size(layout.output(task)) for task in tasks}  # sizes, oldest first

    def open(self, task: int) -> None:
        """Give a task an empty directory for its output."""
        self._remove(task)
        self._layout.output(task).mkdir(mode=0o700, exist_ok=True)

    def close(self, task: int) -> None:
        """Record that a task writes no more."""
        self._ended[task] = _size(self._layout.output(task))

    def trim(self, running: Iterable[int]) -> None:
        """Remove output until the total is within the budget."""
        directories = [self._layout.output(task) for task in running]
        excess = sum(self._ended.values()) + sum(map(_size, directories)) - self._bytes_max
        while self._ended and (excess > 0 or len(self._ended) > ENDED_TASKS_MAX):
            excess -= self._remove(next(iter(self._ended)))
        if excess <= 0:
            return
        full = [
            (newer, directory, stream, offset)
            for directory in directories
            for stream in STREAMS
            for newer, offset in enumerate(reversed(segments(directory, stream)[:-1]))
        ]
        for _, directory, stream, offset in sorted(full, reverse=True)[: -(-excess // SEGMENT_BYTES)]:
            remove_segment(directory, stream, offset)

    def _remove(self, task: int) -> int:
        remove_tree(self._layout.output(task))
        return self._ended.pop(task, 0)
