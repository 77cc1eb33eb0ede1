"""The aborted transactions of one partition, indexed so that a fetch pays only for those that overlap it. Pure.

Transactions are grouped by the bit length of their span. Within a group, one that overlaps a range of offsets ends less than the
group's longest span after that range, which two binary searches find. So one long transaction does not make every fetch walk
past the short ones that it covers.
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
    """The beginning of a partition's file of aborted transactions (aborted_file.py). It has `size` entries with the checksum
    `crc`, among them every transaction whose marker is before `end`. Those with a marker before `start` are obsolete."""

    size: int = 0
    crc: int = 0
    start: int = 0
    end: int = 0


class AbortedIndex:
    """The aborted transactions of one partition.

    `entries` are in the order of their markers, and change only through the methods. `spilled` describes those that are in the
    file.
    """

    __slots__ = ("_by_span", "entries", "spilled")

    def __init__(self, entries: Iterable[Aborted] = ()) -> None:
        self.entries: list[Aborted] = []
        self.spilled = Spilled()
        self._by_span: dict[int, list[Aborted]] = {}
        for entry in entries:
            self.add(entry)

    def add(self, entry: Aborted) -> None:
        """Add a transaction whose marker follows all others."""
        self.entries.append(entry)
        self._by_span.setdefault((entry.last - entry.first).bit_length(), []).append(entry)

    def overlapping(self, start: int, end: int) -> list[Aborted]:
        """Return the transactions that begin before `end` and end at or after `start`, in the order of their markers."""
        found = list[Aborted]()
        for bits, group in self._by_span.items():
            low = bisect_left(group, start, key=_LAST)
            high = bisect_left(group, end + (1 << bits), low, key=_LAST)
            found += [entry for entry in group[low:high] if entry.first < end]
        found.sort(key=_LAST)
        return found

    def count_before(self, offset: int) -> int:
        """Return the number of transactions whose marker is before this offset."""
        return bisect_left(self.entries, offset, key=_LAST)

    def unspilled(self, offset: int, count_max: int | None = None) -> list[Aborted]:
        """Return the oldest transactions that are not in the file, and whose marker is before this offset."""
        first = self.count_before(self.spilled.end)
        last = self.count_before(offset)
        return self.entries[first : last if count_max is None else min(last, first + count_max)]

    def drop_before(self, offset: int) -> None:
        """Forget the transactions whose marker is before this offset."""
        if self.spilled.size and offset > self.spilled.start:
            self.spilled = self.spilled._replace(start=min(offset, self.spilled.end))
        for group in (self.entries, *self._by_span.values()):
            del group[: bisect_left(group, offset, key=_LAST)]

    def drop_from(self, offset: int) -> None:
        """Forget the transactions whose marker is at or after this offset."""
        if offset < self.spilled.end:
            self.spilled = Spilled()
        for group in (self.entries, *self._by_span.values()):
            del group[bisect_left(group, offset, key=_LAST) :]
