"""The aborted transactions of one partition, indexed so that a fetch pays only for those that overlap it. There is no I/O.

A transaction's span is the distance from its first offset to its abort marker. Transactions are grouped by span, in powers of
two. One that overlaps a range of offsets has its marker in that range, or at most its group's longest span after it, which two
binary searches find. So one long transaction does not make every fetch walk past the short ones that it covers.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter
from typing import Final, NamedTuple

_LAST: Final = attrgetter("last")


class Aborted(NamedTuple):
    """An aborted transaction: the producer's records from offset `first` to its marker at offset `last`."""

    producer: int
    first: int
    last: int


class Spilled(NamedTuple):
    """Describes the valid part of the file in which a partition keeps its older aborted transactions (aborted_file.py).

    That part has `size` entries with the checksum `crc`, and covers the transactions whose abort marker is before the offset
    `end`. Those with a marker before the offset `start` are obsolete.
    """

    size: int = 0
    crc: int = 0
    start: int = 0
    end: int = 0


class AbortedIndex:
    """An in-memory index of one partition's aborted transactions, by which a fetch finds those that overlap its offsets.

    `entries` are in the order of their abort markers, and change only through the methods. `spilled` describes the older ones,
    which are also saved in a file (aborted_file.py).
    """

    __slots__ = ("_by_span", "entries", "spilled")

    def __init__(self, entries: Iterable[Aborted] = ()) -> None:
        self.entries: list[Aborted] = []
        self.spilled = Spilled()
        self._by_span: dict[int, list[Aborted]] = {}
        for entry in entries:
            self.add(entry)

    def add(self, entry: Aborted) -> None:
        """Add an aborted transaction. Its abort marker must come after those of all others."""
        self.entries.append(entry)
        self._by_span.setdefault((entry.last - entry.first).bit_length(), []).append(entry)

    def overlapping(self, start: int, end: int) -> list[Aborted]:
        """Return the aborted transactions that overlap the offsets [start, end), in the order of their abort markers."""
        found = list[Aborted]()
        for bits, group in self._by_span.items():
            low = bisect_left(group, start, key=_LAST)
            high = bisect_left(group, end + (1 << bits), low, key=_LAST)
            found += [entry for entry in group[low:high] if entry.first < end]
        found.sort(key=_LAST)
        return found

    def count_before(self, offset: int) -> int:
        """Return the number of aborted transactions whose abort marker is before this offset."""
        return bisect_left(self.entries, offset, key=_LAST)

    def unspilled(self, offset: int, count_max: int | None = None) -> list[Aborted]:
        """Return up to `count_max` aborted transactions that end before `offset` and are not saved in the `.aborted` file."""
        first = self.count_before(self.spilled.end)
        last = self.count_before(offset)
        return self.entries[first : last if count_max is None else min(last, first + count_max)]

    def drop_before(self, offset: int) -> None:
        """Forget the aborted transactions whose abort marker is before this offset."""
        if self.spilled.size and offset > self.spilled.start:
            self.spilled = self.spilled._replace(start=min(offset, self.spilled.end))
        for group in (self.entries, *self._by_span.values()):
            del group[: bisect_left(group, offset, key=_LAST)]

    def drop_from(self, offset: int) -> None:
        """Forget the aborted transactions whose abort marker is at or after this offset, because the log was truncated there."""
        if offset < self.spilled.end:
            self.spilled = Spilled()
        for group in (self.entries, *self._by_span.values()):
            del group[bisect_left(group, offset, key=_LAST) :]
