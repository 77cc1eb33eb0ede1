"""Finds the WAL that a recovery can replay without a gap. Files are given by their keys below a generation's folder."""

from __future__ import annotations

import gzip
import re
import zlib
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final

SEGMENT_BYTES: Final = 16 << 20
_SEGMENT_HEADER_BYTES: Final = 40
_SEGMENTS_PER_LOG: Final = 256
_KEY: Final = re.compile(r"wals/(?:[0-9A-F]{16}/([0-9A-F]{24})|([0-9A-F]{8}\.history))\.gz")
_WAL_FILE: Final = re.compile(r"/([0-9A-F]{24}|[0-9A-F]{8}\.history)\.gz$")
_FORK: Final = re.compile(rb"(?m)^(\d+)\t([0-9A-F]+)/([0-9A-F]+)")  # in a history: an ancestor, and the LSN at which it ends

Read = Callable[[str], bytes]


def key_of(name: str) -> str:
    """Return the key of the segment or history that PostgreSQL calls `name`."""
    return f"wals/{name[:16]}/{name}.gz" if name.isalnum() else f"wals/{name}.gz"


def segments_in(keys: Collection[str]) -> list[str]:
    """Return the names of the segments among `keys`, in order."""
    return sorted(found[1] for key in keys if (found := _KEY.fullmatch(key)) and found[1])


def wal_keys(keys: Collection[str]) -> dict[str, str]:
    """Return the keys of the segments and histories among `keys`, which may have any prefix, by PostgreSQL's names."""
    return {found[1]: key for key in keys if (found := _WAL_FILE.search(key))}


def position(segment: str) -> int:
    """Return the number of a segment, whatever its timeline."""
    return int(segment[8:16], 16) * _SEGMENTS_PER_LOG + int(segment[16:], 16)


def reaches(keys: Collection[str], lsn: int) -> bool:
    """Return whether the newest segment among a generation's objects has the last record before `lsn`, or is a later one.

    A clean shutdown archives everything but its own checkpoint, which is the first record of the next segment.
    """
    newest = max(filter(str.isalnum, wal_keys(keys)), default="")
    return bool(newest) and lsn <= (position(newest) + 1) * SEGMENT_BYTES + _SEGMENT_HEADER_BYTES


def covers(segment: str, lsn: int) -> bool:
    """Return whether the WAL up to `segment` has every commit of a primary whose position is `lsn`. 0 means unknown."""
    return bool(segment) and 0 < lsn <= (position(segment) + 1) * SEGMENT_BYTES


def _forks(history: bytes) -> dict[int, int]:
    """Return the position at which each ancestor in a compressed history ends, or nothing if that is damaged."""
    with suppress(EOFError, gzip.BadGzipFile, zlib.error):
        found = _FORK.findall(gzip.decompress(history))
        return {int(parent): int(log, 16) * _SEGMENTS_PER_LOG + int(at, 16) // SEGMENT_BYTES for parent, log, at in found}
    return {}


def replay_path(keys: Collection[str], first: str, read: Read) -> list[str]:
    """Return the segments from `first` to the first gap, each after the histories that lead to its timeline.

    The segment of a fork belongs to the later timeline. If a fork has left `first` behind, the result begins at that fork.
    """
    timeline = target = int(first[:8], 16)
    newest = int(max([first, *segments_in(keys)])[:8], 16)
    ends: dict[int, int] = {}
    for later in range(timeline + 1, newest + 1):
        # After a crash, Patroni clears the queue of files to archive. PostgreSQL queues the segments again, but no history.
        if (key := key_of(f"{later:08X}.history")) not in keys:
            break
        if timeline in (forks := _forks(read(key))):
            ends = forks
            target = later
    path: list[str] = []
    at = min(position(first), ends.get(timeline, position(first)))
    while True:
        owner = min((each for each, end in ends.items() if at < end and each >= timeline), default=target)
        segment = f"{owner:08X}{at // _SEGMENTS_PER_LOG:08X}{at % _SEGMENTS_PER_LOG:08X}"
        if key_of(segment) not in keys:
            return path
        path += [*(f"{each + 1:08X}.history" for each in range(timeline, owner)), segment]
        timeline = owner
        at += 1
