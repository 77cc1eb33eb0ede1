"""CSV as spreadsheets save it, as dicts of text: any usual separator, Excel's `sep=` line, titles above the header, empty
rows."""

from __future__ import annotations

import csv
import io
import threading
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, islice
from typing import Final

from loggos.base.errors import InputError
from loggos.jobs.limits import BLOCK_ROWS, RECORD_BYTES_MAX

_SEPARATORS: Final = "\t;,|"  # of two that fit alike, the first: a comma may be a decimal one
_LOOKED_AT: Final = 100  # lines
_LIMIT: Final = threading.Lock()


@dataclass(frozen=True)
class Bad:
    """In the place of a record that cannot be read."""

    raw: object
    why: str


def _lines(blocks: Iterator[bytes], path: str) -> Iterator[str]:
    try:
        for block in blocks:
            yield from io.StringIO(block.decode(), newline="")
    except UnicodeDecodeError:
        raise InputError(f"{path} is not UTF-8: name its encoding, as with --encoding cp1252") from None


def _fit(lines: list[str], separator: str) -> tuple[int, int]:
    """How many rows have its most common width, unless that is one; and that width."""
    widths = Counter([len(row) for row in csv.reader(lines, delimiter=separator, skipinitialspace=True) if "".join(row).strip()])
    count, width = max([(count, width) for width, count in widths.items()], default=(0, 1))
    return count if width > 1 else 0, width


def _header(rows: Iterator[list[str]], width: int, path: str) -> list[str]:
    """A title fills only the first cell, or begins with # and is narrower than the table."""
    for row in rows:
        is_title = width > 1 and not any(row[1:]) and not (width == len(row) == 2 and not row[0])
        if not is_title and not (row[0].startswith("#") and len(row) != width):
            names = [name.strip().lstrip("\ufeff") for name in row]
            while not names[-1]:
                names.pop()
            if "" in names[1:]:  # the first may be an index
                raise InputError(f"{path} has a column without a name in {names[:9]}: give it one row of header, with all names")
            if twice := [name for name, count in Counter(names).items() if count > 1]:
                raise InputError(f"{path} has several columns called {twice[0]!r}: begin it with a header of different names")
            return names
    return []


def of(blocks: Iterator[bytes], path: str) -> Iterator[list[dict[str, str] | Bad]]:
    """The limit on a field is the whole process's, so it is ours only while a block is read, and for one thread at a time."""
    parsed = _parsed(blocks, path)
    while True:
        with _LIMIT:
            before = csv.field_size_limit(RECORD_BYTES_MAX)
            try:
                block = next(parsed, None)
            finally:
                csv.field_size_limit(before)
        if block is None:
            return
        yield block


def _parsed(blocks: Iterator[bytes], path: str) -> Iterator[list[dict[str, str] | Bad]]:
    lines = _lines(blocks, path)
    head = list(islice(lines, _LOOKED_AT))
    told = head.pop(0).lstrip('"')[4] if head and head[0].lstrip('"').lower().startswith("sep=") else ""
    separator = told or max(_SEPARATORS, key=lambda each: _fit(head, each))
    reader = csv.reader(chain(head, lines), delimiter=separator, skipinitialspace=True, strict=True)
    filled = (row for row in reader if "".join(row).strip())
    try:
        names = _header(filled, _fit(head, separator)[1], path)
        while block := list(islice(filled, BLOCK_ROWS)):
            yield [
                dict(zip(names, row, strict=False))
                if len(row) >= len(names) and not any(row[len(names) :])
                else Bad(row, f"it has {len(row)} fields, and the header {names[:5]} has {len(names)}")
                for row in block
            ]
    except csv.Error as error:
        raise InputError(f'{path}:{reader.line_num}: {error}: a quoted field ends with ", and has "" for one inside') from None
