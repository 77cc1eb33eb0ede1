"""Reads the rows of a CSV or TSV file as dicts from column name to text, which are the input records of MapReduce jobs.

With a named delimiter nothing is guessed: the first row is the header and every other row is a record. Otherwise the file is
read as spreadsheets save it: titles above the header and empty rows are left out, and the caller is notified of both.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from loggos.base.errors import InputError
from loggos.lib.tabular import delimited
from loggos.lib.tabular.delimited import CsvReader, Dialect, Row

GROUP_CHARS: Final = 512 << 10  # of text that is parsed at once; as dicts it takes 10 to 30 times as much memory
GROUP_LINES: Final = 8_192


@dataclass(frozen=True)
class BadRecord:
    """A placeholder for an input record that cannot be parsed, with its raw content and the reason."""

    raw: object
    why: str


class CsvOptions(NamedTuple):
    """Options for reading CSV.

    An empty `delimiter` is detected. If `quoted` is false, quotation marks are ordinary characters.
    """

    delimiter: str = ""
    quoted: bool = True
    header: bool = True


CsvRecord = dict[str, str] | BadRecord


def _read_line_group(lines: Iterator[str]) -> list[str]:
    group: list[str] = []
    size = 0
    for line in lines:
        group.append(line)
        size += len(line)
        if size >= GROUP_CHARS or len(group) == GROUP_LINES:
            break
    return group


class RecordReader:
    """Reads the lines of one CSV or TSV file into dicts from column name to text.

    `lines` must keep their line ends. `warn` is called with a message for skipped rows and for uncertain guesses about the
    format.
    """

    def __init__(
        self, lines: Iterator[str], source: str, options: CsvOptions, cell_chars_max: int, warn: Callable[[str], None]
    ) -> None:
        self._lines = lines
        self._source = source
        self._options = options
        self._cell_chars_max = cell_chars_max
        self._warn = warn
        self._is_exact = bool(options.delimiter)
        self._names: list[str] = []
        self._blank_names: list[str] = []  # of unnamed columns that are empty in the sample
        self._empty_rows = 0

    def blocks(self) -> Iterator[list[CsvRecord]]:
        """Yield the CSV file's rows in batches, each row as a dict from column name to text.

        A row that does not fit the header becomes a `BadRecord`. Raises InputError if the header or the quoting is invalid.
        """
        group = _read_line_group(self._lines)
        reader, header_line = self._create_reader(group)
        while group:
            if records := self._parse(reader, group, header_line):
                yield records
            group = _read_line_group(self._lines)
        if self._empty_rows:
            advice = f"{_format_option(reader.dialect.delimiter)} keeps them"
            self._warn(f"{self._source}: {self._empty_rows:,} row(s) with only empty cells were left out; {advice}")

    def _parse(self, reader: CsvReader, group: list[str], header_line: int) -> list[CsvRecord]:
        """Return the records that begin in a batch of lines."""
        first_line = reader.lines_read + 1
        rows = reader.rows(group, self._lines)
        if first_line == 1:
            rows = self._take_header([row for row in rows if row.cells and row.line >= header_line], group)
        return self._records(rows, group, first_line)

    def _create_reader(self, group: list[str]) -> tuple[CsvReader, int]:
        """Detect the CSV dialect from the file's first lines (`group`), and return a reader for it and the header's line number.

        The caller skips the rows above that line, which are titles. The number is 0 if there is nothing to skip.
        """
        options = self._options
        if self._is_exact:
            return CsvReader(
                Dialect(options.delimiter, options.quoted, strict=True, cell_chars_max=self._cell_chars_max), self._source
            ), 0
        delimiter = delimited.declared_delimiter(group[0]) if group else ""
        if delimiter:
            group[0] = "\n"
        elif delimited.is_column_of_decimal_commas(group):
            advice = f"if the first line is a title above two columns, remove it; {_format_option(';')} avoids this warning"
            self._warn(f"{self._source} is read as one column of numbers with a decimal comma: {advice}")
            return CsvReader(Dialect(";", strict=True, cell_chars_max=self._cell_chars_max), self._source), 0
        delimiter = delimiter or delimited.delimiter_of(group, cell_chars_max=self._cell_chars_max)
        dialect = delimited.dialect_of(delimiter)._replace(cell_chars_max=self._cell_chars_max)
        sample = delimited.sample_rows(group, dialect)
        index = delimited.header_index(sample) if options.header else 0
        header_line = 0
        if index < len(sample):
            header_line = sample[index].line
            later_names = sample[index].cells[1:]
            # "name, size" announces a blank after each delimiter. A quoted name that begins with a blank does not.
            is_padded = any(later_names) and all(name.startswith(" ") for name in later_names if name)
            dialect = dialect._replace(padded=options.header and is_padded and f"{delimiter} " in group[header_line - 1])
            if index:
                title = delimiter.join(sample[0].cells)[:80]
                what = f"{index} row(s) above the header were left out as a title, beginning with {title!r}"
                self._warn(f"{self._source}: {what}; if that is the header, name the delimiter, as in {_format_option(',')}")
            elif not later_names:
                mark = delimited.delimiter_below_title(group)
                if mark:
                    option = _format_option(delimiter)
                    advice = f"if the first line is a title, put an empty line after it; {option} avoids this warning"
                    self._warn(f"{self._source} is read as one column, although its values contain {mark!r}: {advice}")
        return CsvReader(dialect._replace(strict=True), self._source), header_line

    def _take_header(self, rows: list[Row], group: Sequence[str]) -> list[Row]:
        """Store the column names from the first of a CSV file's `rows`, and return the remaining rows, which hold the data.

        If the file has no header, the columns are named "column 1" and so on, and all rows are returned.
        """
        if not rows:
            return rows
        if not self._options.header:
            self._names = [f"column {number}" for number, _ in enumerate(rows[0].cells, 1)]
            return rows
        header = rows[0]
        body = rows[1 : delimited.SAMPLE_ROWS]
        self._names = header.cells
        if not self._is_exact:
            is_quoted = header.line > len(group) or group[header.line - 1].rstrip("\r\n").endswith('"')
            names = header.cells if is_quoted else [name.strip().lstrip("\ufeff") for name in header.cells]
            self._names = self._name_unnamed_columns(names, body)
            is_like_next_row = not body or _numeric_flags(names) == _numeric_flags(body[0].cells)
            if any(map(delimited.is_number_or_date, names)) and is_like_next_row:
                advice = "if the file has no header, use --format 'csv?header=no'"
                self._warn(f"{self._source}: the header {names[:5]} looks like a row of data; {advice}")
        elif not self._options.quoted:
            doubt = _describe_tsv_anomaly(header.cells)
            if doubt:
                self._warn(f"{self._source} is read as plain TSV, but its header {doubt}; --format csv detects the layout")
        if repeated := [name for name, count in Counter(self._names).items() if count > 1]:
            advice = "give them different names, or use --format 'csv?header=no'"
            raise InputError(f"{self._source} has several columns called {repeated[0]!r}: {advice}")
        return rows[1:]

    def _name_unnamed_columns(self, names: list[str], body: Sequence[Row]) -> list[str]:
        """Return the header's `names` with each empty one replaced by "column N", and unused trailing columns dropped.

        An empty first name is kept, because that is how pandas writes its index column.
        """
        filled = Counter(position for row in body for position, cell in enumerate(row.cells) if cell)
        names = list(names)
        # A delimiter at the end of every line is no column, and a stray value there is a row that has slipped.
        while len(names) > 1 and not names[-1] and 2 * filled[len(names) - 1] <= len(body):
            names.pop()
        unnamed = [position for position, name in enumerate(names) if position and not name]
        if unnamed and body and all(body[0].cells[: len(names)]) and delimited.is_header_of(body[0].cells, body[1:]):
            raise InputError(f"{self._source} has a column without a name in {names[:9]}: give it one row of header")
        for position in unnamed:
            names[position] = f"column {position + 1}"
            if not filled[position]:
                self._blank_names.append(names[position])
        return names

    def _records(self, rows: Sequence[Row], group: Sequence[str], first_line: int) -> list[CsvRecord]:
        names = self._names
        width = len(names)
        records: list[CsvRecord] = []
        for line, cells in rows:
            if len(cells) == width and any(cells):
                record = dict(zip(names, cells, strict=False))
            elif self._is_left_out(cells, group[min(line - first_line, len(group) - 1)]):
                continue
            elif len(cells) >= width and not any(cells[width:]):
                record = dict(zip(names, cells, strict=False))
            elif not cells and width == 1:
                record = {names[0]: ""}
            else:
                why = f"line {line} has {len(cells)} fields, and the header {names[:5]} has {width}"
                records.append(BadRecord(cells, why))
                continue
            for name in self._blank_names:
                if not record[name]:
                    del record[name]
            records.append(record)
        return records

    def _is_left_out(self, cells: list[str], text: str) -> bool:
        """Return whether a CSV row is blank and is to be skipped. `text` is its raw line.

        In an unquoted file with a single column, a blank line is kept, because it is the only way to write an empty cell.
        """
        if not cells:
            return self._options.quoted or len(self._names) > 1
        if len(cells) == 1 and len(self._names) > 1:
            return not cells[0].strip()
        is_empty_row = not self._is_exact and not any(cells) and '"' not in text
        self._empty_rows += is_empty_row
        return is_empty_row


def _format_option(delimiter: str) -> str:
    return f"--format 'csv?delimiter={delimiter}'".replace("\t", "tab")


def _describe_tsv_anomaly(names: Sequence[str]) -> str:
    """Return a phrase for a warning if a header's cells suggest that its file is not plain TSV, and otherwise "".

    The signs are a delimiter other than a tab, a title in place of column names, or names in quotation marks.
    """
    if len(names) == 1 and any(mark in names[0] for mark in delimited.DELIMITERS):
        return f"{names[0][:80]!r} contains no tab"
    if len(names) > 1 and not any(names[1:]):
        return f"{names[0][:80]!r} looks like a title"
    if all(len(name) > 1 and name[0] == name[-1] == '"' for name in names):
        return "is in quotation marks, which are kept"
    return ""


def _numeric_flags(cells: Sequence[str]) -> list[bool]:
    return [delimited.is_number_or_date(cell.strip()) for cell in cells]
