"""The position of a record in a topic or a file, as messages show it."""

from __future__ import annotations

from typing import Final, NamedTuple

FILE_PARTITION: Final = 1 << 32  # beyond those of topics; it stands for a single file, and the next ones for several


class Position(NamedTuple):
    """Where a record is."""

    partition: int
    offset: int

    def __str__(self) -> str:
        if (file := self.partition - FILE_PARTITION) >= 0:
            of_file = f" of file {file}" if file > 0 else ""
            return f"record {self.offset + 1}{of_file}"
        return f"partition {self.partition}, offset {self.offset}"
