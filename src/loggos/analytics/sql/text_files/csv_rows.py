"""Reads CSV files as Arrow batches of text, with the reader of jobs, so that both see the same rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import IO, Any, Final, NamedTuple

import pyarrow as pa
from pyarrow import csv

from loggos.analytics.sql.file_access.column_names import FILE, check_spellings
from loggos.analytics.sql.file_access.partitions import Partition
from loggos.analytics.sql.records.scans import Batches
from loggos.analytics.sql.text_files.chunks import search
from loggos.base.errors import InputError
from loggos.base.tabular.delimited import SAMPLE_ROWS, CsvReader, Dialect, Row, delimiter_of, header_index
from loggos.base.tabular.encoding import decode
from loggos.base.tabular.extra_rows import ExtraRows
from loggos.base.tabular.headers import PartLayout, begins_with_data, detected_layouts
from loggos.base.tabular.row_dicts import GROUP_LINES, SKIP_MAX, BadRecord, CsvOptions, RecordReader, line_groups
from loggos.base.tabular.streams import decompressed, split_lines
from loggos.client.errors import SqlError

BLOCK_BYTES: Final = 256 << 10
_LINE_CHARS_MAX: Final = 64 << 20  # as in a job
HEAD_LINES: Final = SKIP_MAX + 2 * SAMPLE_ROWS  # that are parsed for a file's layout
_NAME_THE_ENCODING: Final = "save it as UTF-8, check its format, or name its encoding, as with read_csv(…, encoding='cp1252')"


class Layout(NamedTuple):
    """How a file begins. It `is_plain` if it has a usual delimiter, no padding, no partition columns and no row to skip."""

    names: tuple[str, ...]
    delimiter: str
    is_quoted: bool
    has_header: bool
    is_plain: bool


def _sql_option(name: str, value: str) -> str:
    """Return an option of the shared reader as `read_csv` takes it."""
    match name:
        case "header":
            argument = "header=true" if value == "yes" else "header=false"
        case "skip":
            argument = f"skip={value}"
        case "delimiter":
            argument = f"delim={value!r}"
        case _:
            argument = f"{name}='{value}'"
    return f"read_csv(…, {argument})"


def read_text(file: IO[bytes], path: str, encoding: str = "") -> Iterator[str]:
    """Yield a text file's content in pieces, decompressed and without a byte order mark. Raises InputError."""
    with decompressed(file, path, BLOCK_BYTES) as (content, head):
        yield from decode(chain([head], iter(partial(content.read, BLOCK_BYTES), b"")), path, encoding, _NAME_THE_ENCODING)


def has_word(text: bytes, stems: Mapping[str, str]) -> bool:
    """Do what the function of that name in extra_rows.py does, several times faster. RE2 is quick only with one stem at once."""
    patterns = (f"(?i){stem}{rest}" if stem.isalpha() else f"{stem}(?i:{rest})" for stem, rest in stems.items())
    return any(search(text, pattern) for pattern in patterns)


def detect_delimiter(texts: Iterator[str], path: str) -> str:
    """Return the delimiter of a file with these pieces of text."""
    return delimiter_of(list(islice(split_lines(texts, path, _LINE_CHARS_MAX), SAMPLE_ROWS)))


def check_rows(texts: Iterator[str], path: str, options: CsvOptions, comment: str) -> None:
    """Raise InputError if a file that DuckDB reads has a row that may not be data. `texts` are the file's pieces."""
    extra_rows = ExtraRows(path, options.totals, options.extra_headers, lambda _: None, has_word, _sql_option)
    lines = split_lines(texts, path, _LINE_CHARS_MAX)
    lines = chain(("\n" for _ in islice(lines, options.skip)), lines)  # This keeps the numbers of the lines.
    if comment:
        lines = ("\n" if line.startswith(comment) else line for line in lines)
    lines_read = 0
    for group, is_last in line_groups(lines):
        text = "".join(group).encode()
        if not lines_read or is_last or extra_rows.may_be_in(text):
            reader = CsvReader(Dialect(options.delimiter, cell_chars_max=2 * _LINE_CHARS_MAX), path)
            reader.lines_read = lines_read
            rows = [row for row in reader.rows(group) if any(row.cells)]
            if not lines_read and options.header is not False:
                table = rows[header_index(rows[:SAMPLE_ROWS]) :]
                if table and (options.header or not begins_with_data(table[:SAMPLE_ROWS])):
                    header, *rows = table
                    extra_rows.set_header(header.cells, group[header.line - 1])
                    text = "".join(group[header.line :]).encode()
            if not lines_read and rows:
                extra_rows.set_columns(max(len(row.cells) for row in rows[:SAMPLE_ROWS]), options.delimiter)
            extra_rows.data_rows(rows, text, is_first=not lines_read, is_last=is_last)
        lines_read += len(group)


class _TableReader(RecordReader):
    """A RecordReader whose blocks each hold one Arrow table. Arrow's faster parser gets the lines on which both agree."""

    _search = staticmethod(has_word)
    _option = staticmethod(_sql_option)
    spelled: Sequence[str] = ()  # the header's names, before they are made distinct
    keeps_rows = True  # Otherwise the rows are checked, but the tables are empty.
    layout = Layout((), "", is_quoted=True, has_header=True, is_plain=False)

    def _create_reader(self, group: list[str]) -> tuple[CsvReader, int]:
        reader, header_line = super()._create_reader(group)
        dialect = reader.dialect
        is_plain = header_line <= 1 and any(map(str.strip, group[:1])) and not dialect.padded and dialect.delimiter in ",;|\t"
        self.layout = Layout((), dialect.delimiter, bool(dialect.quoted), self._options.header is not False, is_plain)
        return reader, header_line

    def _parse(
        self, reader: CsvReader, group: list[str], following: Iterator[str], header_line: int, *, is_last: bool
    ) -> list[Any]:
        text = "".join(group)
        is_usual = self._names and not self._extra_rows.may_be_in(text.encode())
        table = self._parse_regular(text, reader.dialect) if is_usual else None
        if table is not None and not (is_last and self._may_end_with_extra_row(table)):
            reader.lines_read += len(group)
            return [table]
        records = super()._parse(reader, group, following, header_line, is_last=is_last)
        for record in records:
            if isinstance(record, BadRecord):
                advice = "correct it, or pass read_csv one of comment='#', quote=, escape=, null_padding=true and totals='skip'"
                raise InputError(f"{self._source}: {record.why}: {advice}")
        if not self.keeps_rows:  # Converting them would import pandas, if that is installed.
            return [pa.Table.from_arrays([pa.nulls(0, pa.string())] * len(self._names), self._names)]
        return [pa.Table.from_pylist(records, pa.schema([(name, pa.string()) for name in self._names]))]

    def _may_end_with_extra_row(self, table: pa.Table) -> bool:
        last = table.slice(max(len(table) - SAMPLE_ROWS, 0))
        rows = [Row(0, list(cells)) for cells in zip(*(column.to_pylist() for column in last.columns), strict=True)]
        try:
            self._extra_rows.data_rows(rows, b"", is_first=False, is_last=True)
        except InputError:
            return True
        return False

    def _parse_regular(self, text: str, dialect: Dialect) -> pa.Table | None:
        """Parse lines that have correct quoting, the header's width and no empty row. Return None for any others."""
        if dialect.padded or not dialect.delimiter.isascii() or text.startswith("\ufeff"):
            return None
        mark = rf"\x{ord(dialect.delimiter):02x}"
        data = text.encode()
        if search(data, rf"(?:^|[\r\n]){mark}+(?:[\r\n]|$)"):
            return None
        cells = rf'^(?:(?:"(?:[^"]|"")*"|[^"\r\n{mark}]*)[\r\n{mark}])*$'
        if '"' in text and not (dialect.quoted and search(data, cells)):
            return None
        with suppress(pa.ArrowInvalid):
            return csv.read_csv(
                pa.BufferReader(data),
                csv.ReadOptions(column_names=self._names, use_threads=False, block_size=len(data) + 1),
                csv.ParseOptions(delimiter=dialect.delimiter, newlines_in_values=True),
                csv.ConvertOptions(column_types=dict.fromkeys(self._names, pa.string())),
            )
        return None

    def _name_unnamed_columns(self, names: list[str], body: Sequence[Row]) -> list[str]:
        self.spelled = super()._name_unnamed_columns(names, body)
        return _distinct(self.spelled)


def _distinct(names: Sequence[str]) -> list[str]:
    """Return column names that differ in more than case, with a suffix as in DuckDB."""
    found: dict[str, str] = {}
    for name in names:
        candidates = chain([name], (f"{name}_{number}" for number in range(1, len(names) + 1)))
        free = next(each for each in candidates if each.lower() not in found)
        found[free.lower()] = free
    return list(found.values())


class CsvRows:
    """The cells of CSV files, joined by column name.

    `read` yields a file's UTF-8 blocks. The column FILE has each row's path. `recorded` has the layouts that jobs have
    stated for their parts. `partitions` are the columns that come from a folder's name, in a file that has no such column
    itself.
    """

    def __init__(
        self,
        paths: Sequence[str],
        read: Callable[[str], Iterator[str]],
        options: CsvOptions,
        recorded: Mapping[str, PartLayout],
        partitions: Sequence[Partition],
        warn: Callable[[str], None],
    ) -> None:
        self.layouts: dict[str, Layout] = {}  # by path, without empty files
        self._spelled: dict[str, Sequence[str]] = {}  # by path
        self._paths = paths
        self._read = read
        self._options = options
        self._warn = warn
        self.partitions = partitions
        self._parts = dict(recorded)
        if options.header is None:
            self._parts |= detected_layouts([path for path in paths if path not in recorded], self._lines, _sql_option)
        headers = {path: table.column_names for path in paths for table in islice(self._tables(path, only_header=True), 1)}
        check_spellings(self._spelled)
        names: dict[str, str] = {}
        for name in chain.from_iterable(headers.values()):
            names.setdefault(name.lower(), name)
        for path, columns in headers.items():
            if missing := sorted(names.keys() - set(map(str.lower, columns))):
                warn(f"the files differ in their columns, which are matched by name: {names[missing[0]]} is NULL for {path}")
                break
        self.schema = pa.schema([(name, pa.string()) for name in [*(names.values() or ["column0"]), FILE]])

    def options_for(self, path: str) -> CsvOptions:
        """Return the options with which a file is read."""
        return self._options.for_part(self._parts[path]) if path in self._parts else self._options

    def renamed(self, name: str) -> str:
        """Return a doubt if some file lacks a column, and has another that may be the same one. Otherwise return ""."""
        columns = {path: {each.lower(): each for each in layout.names} for path, layout in self.layouts.items()}
        having = [own for own in columns.values() if name.lower() in own]
        beside = {other for own in having for other in own}
        for path, own in columns.items():
            others = [other for lowered, other in own.items() if lowered not in beside]
            if others:
                advice = "give them one name, or pass union_by_name=true to read_csv if they are different columns"
                return f"{path} has no column {name}, but has {others[0]}, which the files with {name} lack: {advice}"
        return ""

    def _lines(self, path: str) -> Iterator[str]:
        return split_lines(self._read(path), path, _LINE_CHARS_MAX)

    def _tables(self, path: str, *, only_header: bool = False) -> Iterator[pa.Table]:
        options = self.options_for(path)
        reader: Any = _TableReader(self._lines(path), path, options, _LINE_CHARS_MAX, self._warn)
        reader.keeps_rows = not only_header
        folders = {each.name: pa.scalar(each.text_in(path), pa.string()) for each in self.partitions}
        for (cells,) in reader.blocks(HEAD_LINES if only_header else GROUP_LINES):
            digits = len(str(cells.num_columns - 1))
            given = [name.strip() if reader.layout.has_header else "" for name in cells.column_names]
            table = cells.rename_columns(_distinct([name or f"column{index:0{digits}}" for index, name in enumerate(given)]))
            for name, value in folders.items():
                if name.lower() not in map(str.lower, table.column_names):
                    table = table.append_column(name, pa.repeat(value, len(table)))
            if cells.num_columns:
                skips_rows = "skip" in (options.totals, options.extra_headers)
                is_plain = reader.layout.is_plain and table.num_columns == cells.num_columns and not skips_rows
                self.layouts[path] = reader.layout._replace(names=tuple(table.column_names), is_plain=is_plain)
                self._spelled[path] = reader.spelled
                yield table

    def batches(self, rows_min: int | None = None) -> Batches:
        """Read the files from their start, to their end or for at least `rows_min` rows. Raises SqlError if one is malformed."""
        rows = 0
        try:
            for path in self._paths:
                for table in self._tables(path):
                    columns = dict(zip(map(str.lower, table.column_names), table.columns, strict=True))
                    columns[FILE] = pa.repeat(path, len(table))
                    absent = pa.nulls(len(table), pa.string())
                    arrays = [columns.get(name.lower(), absent) for name in self.schema.names]
                    yield from pa.table(arrays, schema=self.schema).to_batches()
                    rows += len(table)
                    if rows_min is not None and rows >= rows_min:
                        return
        except InputError as error:
            raise SqlError(str(error)) from None
