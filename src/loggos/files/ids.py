"""Allocates the ids of inodes, pages of directory entries, blocks and leases from one counter. Ids are never reused."""

from __future__ import annotations

from typing import Final

from loggos.base.table import Record, Table

ROOT: Final = 16_385  # HDFS's inode id of the root directory, which some tools rely on
UPLOADS: Final = ROOT - 1  # the root of a second tree, which no path reaches and which holds the parts of multipart uploads


class LastId(Record, frozen=True):
    """The replicated record of the last id that was allocated to an inode, block or lease."""

    last: int


class IdAllocator:
    """The counter from which inodes, blocks and leases get their ids. It is part of the replicated state."""

    def __init__(self) -> None:
        self.table: Table[int, LastId] = Table(LastId, lambda given: 0)

    @property
    def last(self) -> int:
        """The highest id allocated so far."""
        given = self.table.get(0)
        return ROOT if given is None else given.last

    def next(self) -> int:
        """Allocate and return the next id."""
        number = self.last + 1
        self.table.put(LastId(number))
        return number
