"""Numbers for files, folders, leaves, blocks and leases: rising, and none given twice."""

from __future__ import annotations

from typing import Final

from loggos.base.table import Record, Table

ROOT: Final = 16_385  # as in HDFS, where tools know it


class LastId(Record, frozen=True):
    last: int


class IdAllocator:
    def __init__(self) -> None:
        self.table: Table[int, LastId] = Table(LastId, lambda given: 0)

    @property
    def last(self) -> int:
        given = self.table.get(0)
        return ROOT if given is None else given.last

    def next(self) -> int:
        number = self.last + 1
        self.table.put(LastId(number))
        return number
