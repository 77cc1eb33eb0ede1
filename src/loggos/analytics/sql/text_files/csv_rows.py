"""Reads CSV files as Arrow batches of text, with the reader of jobs, so that both see the same rows."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice, starmap
from typing import IO, Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
from pyarrow import csv

from loggos.analytics.sql.column_names import check_spellings
from loggos.analytics.sql.files import FILE
from loggos.analytics.sql.partitions import Partition
from loggos.analytics.sql.scans import Batches
from loggos.base.errors import InputError
from loggos.client.errors import SqlError
from loggos.lib.tabular import delimited
from loggos.lib.tabular.delimited import SAMPLE_ROWS, CsvReader, Dialect, Row
from loggos.lib.tabular.headers import begins_with_data, header_warning, part_layouts
from loggos.lib.tabular.row_dicts import BadRecord, CsvOptions, RecordReader
from loggos.lib.tabular.streams import decoded, decompressed, split_lines

BLOCK_BYTES: Final = 256 << 10
_LINE_CHARS_MAX: Final = 64 << 20  # as in a job
_ADVICE: Final = (  # the options of jobs, and their equivalents
    (r"--format 'csv\?header=no'", "read_csv(…, header=false)"),
    (r"--format 'csv\?header=yes'", "read_csv(…, header=true)"),
    (r"--format 'csv\?delimiter=tab'", r"read_csv(…, delim='\\t')"),
    (r"--format 'csv\?delimiter=(.)'", r"read_csv(…, delim='\1')"),
    (r"--encoding( cp1252)?", "read_csv(…, encoding='cp1252')"),
    (r"--format", "format"),
)


class Layout(NamedTuple):
    """How a file begins. It `is_plain` if it has a usual delimiter, no title, no padding and no partition columns."""

    names: tuple[str, ...]
    delimiter: str
    is_quoted: bool
    has_header: bool
    is_plain: bool


def for_sql(message: str) -> str:
    """Return a message of the shared reader with its advice in terms of SQL."""
    for pattern, replacement in _ADVICE:
        message = re.sub(pattern, replacement, message)
    return message


def read_text(file: IO[bytes], path: str, encoding: str = "") -> Iterator[str]:
    """Yield a text file's content in pieces, decompressed and without a byte order mark. Raises InputError."""
    with decompressed(file, path, BLOCK_BYTES) as (content, head):
        yield from decoded(chain([head], iter(partial(content.read, BLOCK_BYTES), b"")), path, encoding)


class _TableReader(RecordReader):
    """A RecordReader whose blocks each hold one Arrow table. Arrow's faster parser gets the lines on which both agree."""

    detects_header = False
    spelled: Sequence[str] = ()  # the header's names, before they are made distinct
    layout = Layout((), "", is_quoted=True, has_header=True, is_plain=False)

    def _create_reader(self, group: list[str]) -> tuple[CsvReader, int]:
        if not self._is_exact and delimited.is_column_of_decimal_commas(group) and group[0].startswith("#"):
            self._warn(f"{self._source}: {group[0].strip()[:80]!r} is left out as a comment: if it is the header, pass delim=';'")
            group[0] = "\n"
        row = _sparse_first_row(group) if self.detects_header and not self._is_exact else None
        if row:
            self._read_as_data(row)
        reader, header_line = super()._create_reader(group)
        dialect = reader.dialect
        is_plain = header_line <= 1 and any(map(str.strip, group[:1])) and not dialect.padded and dialect.delimiter in ",;|\t"
        self.layout = Layout((), dialect.delimiter, bool(dialect.quoted), self._options.header, is_plain)
        return reader, header_line

    def _take_header(self, rows: list[Row], group: Sequence[str]) -> list[Row]:
        if self.detects_header and self._options.header and rows and begins_with_data(rows[:SAMPLE_ROWS]):
            self._read_as_data(rows[0])
        return super()._take_header(rows, group)

    def _read_as_data(self, first: Row) -> None:
        advice = "pass header=true to read_csv if it is the header, or else header=false"
        self._warn(f"{self._source}: the first row {first.cells[:5]} is read as data: {advice}")
        self._options = self._options._replace(header=False)
        self.layout = self.layout._replace(has_header=False)

    def _parse(self, reader: CsvReader, group: list[str], header_line: int) -> list[Any]:
        table = self._parse_regular("".join(group), reader.dialect) if self._names else None
        if table is not None:
            reader.lines_read += len(group)
            return [table]
        records = super()._parse(reader, group, header_line)
        for record in records:
            if isinstance(record, BadRecord):
                advice = "correct it, or pass null_padding=true, comment='#' or ignore_errors=true to read_csv"
                raise InputError(f"{self._source}: {record.why}: {advice}")
        return [pa.Table.from_pylist(records, pa.schema([(name, pa.string()) for name in self._names]))]

    def _parse_regular(self, text: str, dialect: Dialect) -> pa.Table | None:
        """Parse lines that have correct quoting, the header's width and no empty row. Return None for any others."""
        if dialect.padded or not dialect.delimiter.isascii() or text.startswith("\ufeff"):
            return None
        mark = rf"\x{ord(dialect.delimiter):02x}"
        if pc.match_substring_regex(text, rf"(?:^|[\r\n]){mark}+(?:[\r\n]|$)").as_py():
            return None
        cells = rf'^(?:(?:"(?:[^"]|"")*"|[^"\r\n{mark}]*)[\r\n{mark}])*$'
        if '"' in text and not (dialect.quoted and pc.match_substring_regex(text, cells).as_py()):
            return None
        data = text.encode()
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


def _sparse_first_row(lines: Sequence[str]) -> Row | None:
    """Return the first row if it only looks like a title: it has the table's width, and data follows it directly."""
    rows = delimited.sample_rows(lines, delimited.dialect_of(delimited.delimiter_of(lines)))
    index = delimited.header_index(rows)
    if not 0 < index < len(rows) or rows[index].line != rows[0].line + index or delimited.declared_delimiter(lines[0]):
        return None
    is_even = all(len(row.cells) == len(rows[index].cells) for row in rows[:index])
    return rows[0] if is_even and begins_with_data(rows[index:]) else None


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

    `read` yields a file's UTF-8 blocks. The column FILE has each row's path. A `header` of None is detected.
    `partitions` are the columns that come from a folder's name, in a file that has no such column itself.
    """

    def __init__(
        self,
        paths: Sequence[str],
        read: Callable[[str], Iterator[str]],
        delimiter: str,
        header: bool | None,
        partitions: Sequence[Partition],
        warn: Callable[[str], None],
    ) -> None:
        self.layouts: dict[str, Layout] = {}  # by path, without empty files
        self._spelled: dict[str, Sequence[str]] = {}  # by path
        self._paths = paths
        self._read = read
        self._options = CsvOptions(delimiter, header=header is None or bool(header))
        self._detects_header = header is None
        self._warn = warn
        self.partitions = partitions
        self._parts = part_layouts(paths, self._lines) if header is None else {}
        if headerless := [path for path, part in self._parts.items() if not part.has_header]:
            warn(f"{headerless[0]} and the parts beside it are read without a header: pass header=false or true to read_csv")
        for warning in filter(None, starmap(header_warning, self._parts.items())):
            warn(for_sql(warning))
        headers = {path: table.column_names for path in paths for table in islice(self._tables(path), 1)}
        check_spellings(self._spelled)
        names: dict[str, str] = {}
        for name in chain.from_iterable(headers.values()):
            names.setdefault(name.lower(), name)
        for path, columns in headers.items():
            if missing := sorted(names.keys() - set(map(str.lower, columns))):
                warn(f"the files differ in their columns, which are matched by name: {names[missing[0]]} is NULL for {path}")
                break
        self.schema = pa.schema([(name, pa.string()) for name in [*(names.values() or ["column0"]), FILE]])

    def _lines(self, path: str) -> Iterator[str]:
        return split_lines(self._read(path), path, _LINE_CHARS_MAX)

    def _tables(self, path: str) -> Iterator[pa.Table]:
        options = self._options
        if part := self._parts.get(path):
            options = CsvOptions(options.delimiter or part.delimiter, header=part.has_header)
        reader: Any = _TableReader(
            self._lines(path), path, options, _LINE_CHARS_MAX, lambda message: self._warn(for_sql(message))
        )
        reader.detects_header = self._detects_header and part is None
        folders = {each.name: pa.scalar(each.text_in(path), pa.string()) for each in self.partitions}
        for (cells,) in reader.blocks():
            digits = len(str(cells.num_columns - 1))
            given = [name.strip() if reader.layout.has_header else "" for name in cells.column_names]
            table = cells.rename_columns(_distinct([name or f"column{index:0{digits}}" for index, name in enumerate(given)]))
            for name, value in folders.items():
                if name.lower() not in map(str.lower, table.column_names):
                    table = table.append_column(name, pa.repeat(value, len(table)))
            if cells.num_columns:
                is_plain = reader.layout.is_plain and table.num_columns == cells.num_columns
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
            raise SqlError(for_sql(str(error))) from None
