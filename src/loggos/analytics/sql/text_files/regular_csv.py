"""Proves that a CSV file is regular, so that DuckDB's much faster reader returns the rows and values that ours would.

One regular expression matches whole chunks of rows. It has the narrowest spelling of each column so far, and only a block that
does not match is split into cells, to widen them. Each spelling is one to which cell_types.py gives the same type.
"""

from __future__ import annotations

import codecs
import io
import re
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

from loggos.analytics.sql.text_files.chunks import (
    DATE,
    TIMESTAMP,
    TIMESTAMPTZ,
    Irregular,
    search,
    search_each,
    unusual,
    whole_lines,
)
from loggos.analytics.sql.text_files.csv_files import BLOCK_BYTES, HEAD_LINES, Layout, has_word
from loggos.analytics.sql.text_files.lookalikes import LOOKALIKE, NO_LOOKALIKE_START, NO_VALUE
from loggos.base.errors import InputError
from loggos.base.tabular.delimited import SAMPLE_ROWS, CsvReader, Dialect, Row
from loggos.base.tabular.extra_rows import ExtraRows
from loggos.base.tabular.row_dicts import CsvOptions

# DuckDB's alias of VARCHAR. It marks a text column that may also hold numbers or dates, which cell_types.py must then check.
MAYBE_IN_DOUBT: Final = "TEXT"
_TAIL_BYTES: Final = 16 << 10  # at the end of a file, which are parsed to judge its last rows
_TAIL_LINES: Final = 2 * SAMPLE_ROWS  # if those have more bytes: the last rows, and as many to compare them with
_TAIL_CHUNKS: Final = 3  # The last two may be short.
_DIGITS: Final = "|".join(rf"\d{{{more}}}(?:\.\d{{1,{16 - more}}})?" for more in range(15))  # at most 17 with the first
_MONTH: Final = "(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]*"
_CHARACTER: Final = "<character>"  # in a pattern, any that a cell may have
_NO_DIGIT: Final = "<no digit>"  # any of those but a digit, or the first byte of a wide one


class _Spelling(NamedTuple):
    """A column has the `type` if its filled cells all match `pattern`, but do not all match `unclear`."""

    type: str
    pattern: str
    unclear: str = ""


_EMPTY: Final = _Spelling("VARCHAR", "")
_INTEGER: Final = _Spelling("BIGINT", r"0|-?[1-9]\d{0,14}")
_DOUBLE: Final = _Spelling(
    "DOUBLE",
    rf"-?(?:0(?:\.0{{0,5}}\d{{1,17}})?|[1-9](?:{_DIGITS}|(?:\.\d+)?e[-+]?\d\d?))",
    r"[^.]*|-?[1-9]\d{0,2}\.\d{3}",
)
_SHORT_DOUBLE: Final = _DOUBLE._replace(pattern=r"-?(?:0|[1-9]\d{0,8})(?:\.\d{1,8})?")  # far smaller as an automaton
_OTHER: Final = _Spelling("", f"{_CHARACTER}*")
_WORDS: Final = _Spelling(
    MAYBE_IN_DOUBT,
    f"{_CHARACTER}*[A-Za-z]{_CHARACTER}*",
    f"(?i:true|false|yes|no|nan|inf|infinity|utc|[ap]m|{_MONTH}|[eftz]|[^a-z])*",
)
# None is or resembles a value: it has no digit and cannot be NaN or Infinity, or it is a code such as c17 or user_17.
_PLAIN_WORDS: Final = _WORDS._replace(
    type="VARCHAR",
    pattern=f"(?i:{_NO_DIGIT}*[b-eghj-mo-su-xz]|[afty]){_NO_DIGIT}*|(?i:[in][a-z]?)"
    f"|(?:[A-Za-z]|(?:{NO_LOOKALIKE_START})[a-z]*)[-_0-9]{_CHARACTER}*",
)
_WIDER: Final = {
    _PLAIN_WORDS: [_WORDS],
    _INTEGER: [_DOUBLE],
    _SHORT_DOUBLE: [_DOUBLE],
    _EMPTY: [
        _INTEGER,
        _SHORT_DOUBLE,
        _DOUBLE,
        _Spelling("DATE", DATE),
        _Spelling("TIMESTAMP", TIMESTAMP),
        _Spelling("TIMESTAMPTZ", TIMESTAMPTZ),
        _Spelling("BOOLEAN", "true|false|True|False|TRUE|FALSE"),
        _PLAIN_WORDS,
        _WORDS,
    ],
}


def regular_types(pieces: Iterator[bytes], layout: Layout, unused: Collection[str], options: CsvOptions) -> list[str] | None:
    """Return each column's type, with "" if it is `unused` or needs a closer look, or None if the file is not regular."""
    if not layout.is_plain:
        return None
    try:
        head = next(pieces, b"").removeprefix(codecs.BOM_UTF8)
        first, _, rest = head.partition(b"\n")
        rows = _Rows(layout, unused, options, first)
        if not rows.is_regular(first + b"\n"):
            return None
        rows.add(whole_lines(chain([rest if layout.has_header else head], pieces), rows.line_end))
    except Irregular, UnicodeDecodeError:
        return None
    except InputError:  # The reader of jobs reports it, with the right line.
        return None
    return [spelling.type for spelling in rows.spellings]


def _blocks(chunk: bytes) -> Iterator[bytes]:
    """Yield a chunk in smaller parts of whole lines, of which only those with an unusual line are parsed."""
    start = 0
    while start < len(chunk):
        end = chunk.find(b"\n", start + BLOCK_BYTES) + 1 or len(chunk)
        yield chunk[start:end]
        start = end


class _Rows:
    """The spellings of one file's columns, as far as it has been read. `first` is its first line, without the line feed."""

    def __init__(self, layout: Layout, unused: Collection[str], options: CsvOptions, first: bytes) -> None:
        self.spellings = [_OTHER if name in unused else _EMPTY for name in layout.names]
        self.line_end = b"\r\n" if first.endswith(b"\r") else b"\n"
        self._layout = layout
        self._empty_row = re.escape(layout.delimiter * (len(layout.names) - 1)) + r"\r?\n"
        self._extra_rows = ExtraRows("", options.totals, options.extra_headers, lambda _: None, has_word)
        self._extra_rows.set_columns(len(layout.names), layout.delimiter)
        if layout.has_header:
            self._extra_rows.set_header(self._parsed(first + b"\n")[0].cells, first.decode())

    def is_regular(self, lines: bytes) -> bool:
        """Return whether each line is blank or one correctly quoted row of the header's width."""
        return self._matches(lines, [_OTHER] * len(self.spellings))

    def add(self, chunks: Iterator[bytes]) -> None:
        """Widen the spellings for the rows below the header. Raises Irregular, or InputError for an extra row."""
        for chunk in unusual(self._with_end_checked(chunks), self._is_usual):
            for block in _blocks(chunk):
                if self._extra_rows.may_be_in(block, [self._empty_row]):
                    self._check_rows(block)
                if not self._matches(block, self.spellings):
                    self._widen(block)

    def _is_usual(self, chunk: bytes) -> bool:
        return not self._extra_rows.may_be_in(chunk, [self._empty_row]) and self._matches(chunk, self.spellings)

    def _check_rows(self, block: bytes) -> None:
        if has_word(b"\n" + block, {"\n": self._empty_row}):  # DuckDB would keep an empty row.
            raise Irregular
        self._extra_rows.data_rows(self._parsed(block), block, is_first=False, is_last=False)

    def _with_end_checked(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the chunks, and check the last rows. The reader of jobs has checked the first ones when it read the header."""
        last: deque[bytes] = deque(maxlen=_TAIL_CHUNKS)
        size = 0
        for chunk in chunks:
            last.append(chunk)
            size += len(chunk)
            yield chunk
        tail = b"".join(last)
        if len(tail) == size <= BLOCK_BYTES and tail.count(b"\n") < HEAD_LINES:  # These were all among the first rows.
            return
        lines = max(tail.count(b"\n", -_TAIL_BYTES), _TAIL_LINES)
        tail = b"\n".join(tail.rsplit(b"\n", lines + 1)[-lines - 1 :])
        self._extra_rows.data_rows(self._parsed(tail), tail, is_first=False, is_last=True)

    def _parsed(self, lines: bytes) -> list[Row]:
        reader = CsvReader(Dialect(self._layout.delimiter, self._layout.is_quoted, cell_chars_max=len(lines)), "")
        return reader.rows(io.StringIO(lines.decode(), newline="").readlines())

    def _widen(self, block: bytes) -> None:
        if not self.is_regular(block):
            raise Irregular
        columns = zip(*(row.cells for row in self._parsed(block) if row.cells), strict=True)
        self.spellings = list(map(_widened, self.spellings, columns, strict=True))

    def _matches(self, lines: bytes, spellings: list[_Spelling]) -> bool:
        mark = rf"\x{ord(self._layout.delimiter):02x}"
        has_quotes = self._layout.is_quoted and b'"' in lines
        cells = []
        for spelling in spellings:
            bare = _expanded(spelling.pattern, rf'[^"\r\n\x00{mark}%s]')
            quoted = _expanded(spelling.pattern, r'(?:[^"\r\n\x00%s]|"")')
            cells.append(f'(?:{bare}|"(?:{quoted}|)"|)' if has_quotes else f"(?:{bare}|)")
        return search(lines, f"^(?:(?:{mark.join(cells)})?{self.line_end.decode()})*$")


def _expanded(pattern: str, character: str) -> str:
    """Return a spelling's pattern for bytes. `character` matches one of a cell, and has %s for further bytes to exclude."""
    return pattern.replace(_CHARACTER, character % "").replace(_NO_DIGIT, character % r"0-9\xef")


def _widened(spelling: _Spelling, column: Sequence[str]) -> _Spelling:
    if spelling is _OTHER:
        return spelling
    cells = list(map(str.encode, set(column)))

    def all_match(pattern: str) -> bool:
        return all(search_each(cells, f"^(?:{_expanded(pattern, r'[^\n%s]')}|)$"))

    if all_match(spelling.pattern):
        return spelling
    wider = next((each for each in _WIDER.get(spelling, ()) if all_match(each.pattern) and not all_match(each.unclear)), _OTHER)
    if wider is _WORDS:  # Cells such as "5 kg" have letters too.
        lookalikes = sum(search_each(cells, f"^ *(?:{LOOKALIKE}|{NO_VALUE}) *$", is_unicode=True))
        if 3 * lookalikes >= len(cells):
            return _OTHER
    return wider
