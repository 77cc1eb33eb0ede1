"""Records which cluster has taken each backup in a store, and decides which backups are *displaced*.

A restored cluster continues in its original's store. protocols/succession.py ranks such clusters by their `Line`. The empty file
lines/NAME.LINE says that the backup NAME is of that line, and a backup without such a file is of an original. If no backup has
that name, the file only says that a cluster of that line ran at the time in NAME.

A backup is displaced if a higher line has run since the two parted, or if it was taken after another cluster's take-over. It can
still be restored by name, but is never the newest backup, and does not count toward the number that a prune keeps.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from loggos.protocols.succession import Line

FOLDER: Final = "lines"
NAME: Final = re.compile(r"\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{8}")  # of a backup
_FILE: Final = re.compile(rf"({NAME.pattern})\.(\d+(?:-\d+)*)")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)


class Entry(NamedTuple):
    """A backup, or another sign of life, of a cluster with this line."""

    name: str
    line: Line

    @property
    def path(self) -> str:
        """The path of its file in the store."""
        times_ms = (self.line.taken_over_ms, *self.line.restores_ms)
        return f"{FOLDER}/{self.name}.{'-'.join(map(str, times_ms))}"


def time_ms(name: str) -> int:
    """Return the Unix time in a backup's name, or 0 if that is no valid time."""
    try:
        return (datetime.strptime(name.partition("-")[0], "%Y%m%dT%H%M%S.%f%z") - _EPOCH) // _MILLISECOND
    except ValueError:
        return 0


def name_at(wall_ms: int) -> str:
    """Return a name that sorts before those of all backups from this time on."""
    return f"{_EPOCH + wall_ms * _MILLISECOND:%Y%m%dT%H%M%S}.{wall_ms % 1000:03d}Z-00000000"


def parse_entries(files: Iterable[str]) -> list[Entry]:
    """Return the entries for which these files in FOLDER stand."""
    entries = []
    for file in files:
        if match := _FILE.fullmatch(file):
            taken_over_ms, *restores_ms = map(int, match[2].split("-"))
            entries.append(Entry(match[1], Line(taken_over_ms, tuple(restores_ms))))
    return entries


class Lines:
    """The lines in a store with the backups `stored`, and with the files for the entries `recorded`."""

    def __init__(self, stored: Iterable[str], recorded: Iterable[Entry]) -> None:
        self.stored = sorted(stored)
        self.recorded = list(recorded)
        known = {entry.name for entry in self.recorded}
        self.entries = [*self.recorded, *(Entry(name, Line()) for name in self.stored if name not in known)]
        self.entries.sort(key=lambda entry: entry.name)
        newest = {entry.line: entry for entry in self.entries}
        self._last_ms: dict[Line, int] = {}  # when each line last ran, unless a higher one has displaced it
        for line in sorted(newest, key=lambda each: each.rank):
            if not self._has_outlived(line):
                self._last_ms[line] = time_ms(newest[line].name)

    def _has_outlived(self, line: Line) -> bool:
        """Return whether a higher line with the same take-over has run since this one parted from it."""
        higher = [each for each in self._last_ms if each.taken_over_ms == line.taken_over_ms and each.rank < line.rank]
        return any(self._last_ms[each] >= line.parted_ms(each) for each in higher)

    @property
    def taken_over_ms(self) -> int:
        """The time of the latest take-over, or 0."""
        return max((line.taken_over_ms for line in self._last_ms), default=0)

    def is_displaced(self, entry: Entry) -> bool:
        """Return whether a backup or sign of life, which need not be in the store yet, must give way to another line."""
        later_ms = [line.taken_over_ms for line in self._last_ms if line.taken_over_ms > entry.line.taken_over_ms]
        return self._has_outlived(entry.line) or any(time_ms(entry.name) >= each for each in later_ms)

    def displaced(self) -> set[str]:
        """Return the names of the displaced backups."""
        return {entry.name for entry in self.entries if self.is_displaced(entry)}.intersection(self.stored)

    def current(self) -> Line:
        """Return the line that has the store at present."""
        return next((entry.line for entry in reversed(self.entries) if not self.is_displaced(entry)), Line())

    def sign_of_life(self, line: Line, now_ms: int) -> Entry:
        """Return an entry for a line that runs at present. It is later than everything in the store, whatever the clocks say."""
        times_ms = [now_ms, line.taken_over_ms, *line.restores_ms]
        for entry in self.entries:
            times_ms += [time_ms(entry.name) + 1, entry.line.taken_over_ms, *entry.line.restores_ms]
        return Entry(name_at(max(times_ms)), line)

    def adding(self, entry: Entry) -> Lines:
        """Return the lines as they are with one more entry."""
        return Lines(self.stored, [*self.recorded, entry])

    def outdated(self) -> list[Entry]:
        """Return the recorded entries without a backup that decide nothing: each line that is not displaced needs its newest."""
        newest = {entry.line: entry for entry in self.entries}
        needed = {entry for entry in newest.values() if not self._has_outlived(entry.line)}
        return [entry for entry in self.recorded if entry.name not in self.stored and entry not in needed]
