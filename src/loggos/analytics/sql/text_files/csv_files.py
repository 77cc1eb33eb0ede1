"""Reads the headers and layouts of CSV files, with the reader of jobs, so that both see the same rows.

Nothing here imports Arrow; a query over regular files starts sooner without it. csv_rows.py reads the cells.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from typing import IO, Any, Final, NamedTuple

from loggos.analytics.sql.file_access.column_names import FILE, check_spellings
from loggos.analytics.sql.file_access.partitions import Partition
from loggos.analytics.sql.text_files.chunks import search
from loggos.base.errors import InputError
from loggos.base.tabular.delimited import SAMPLE_ROWS, CsvReader, Dialect, Row, delimiter_of, header_index
from loggos.base.tabular.encoding import decode
from loggos.base.tabular.extra_rows import ExtraRows
from loggos.base.tabular.headers import PartLayout, begins_with_data, detected_layouts
from loggos.base.tabular.row_dicts import SKIP_MAX, BadRecord, CsvOptions, RecordReader, line_groups
from loggos.base.tabular.streams import decompressed, split_lines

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


class LayoutReader(RecordReader):
    """A RecordReader that notes a file's layout, and raises InputError for a malformed row. Each block holds one `_block`."""

    _search = staticmethod(has_word)
    _option = staticmethod(_sql_option)
    spelled: Sequence[str] = ()  # the header's names, before they are made distinct
    layout = Layout((), "", is_quoted=True, has_header=True, is_plain=False)

    @property
    def columns(self) -> list[str]:
        """The names of the columns in SQL, once a block has been read."""
        digits = len(str(len(self._names) - 1))
        given = [name.strip() if self.layout.has_header else "" for name in self._names]
        return _distinct([name or f"column{index:0{digits}}" for index, name in enumerate(given)])

    def _create_reader(self, group: list[str]) -> tuple[CsvReader, int]:
        reader, header_line = super()._create_reader(group)
        dialect = reader.dialect
        is_plain = header_line <= 1 and any(map(str.strip, group[:1])) and not dialect.padded and dialect.delimiter in ",;|\t"
        self.layout = Layout((), dialect.delimiter, bool(dialect.quoted), self._options.header is not False, is_plain)
        return reader, header_line

    def _parse(
        self, reader: CsvReader, group: list[str], following: Iterator[str], header_line: int, *, is_last: bool
    ) -> list[Any]:
        records = super()._parse(reader, group, following, header_line, is_last=is_last)
        for record in records:
            if isinstance(record, BadRecord):
                advice = "correct it, or pass read_csv one of comment='#', quote=, escape=, null_padding=true and totals='skip'"
                raise InputError(f"{self._source}: {record.why}: {advice}")
        return [self._block(records)]

    def _block(self, records: list[Any]) -> Any:
        return records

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


class CsvFiles:
    """CSV files whose columns are joined by name. `names` has all of them, and then FILE.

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
        self.paths = paths
        self._read = read
        self._options = options
        self._warn = warn
        self.partitions = partitions
        self._parts = dict(recorded)
        if options.header is None:
            self._parts |= detected_layouts([path for path in paths if path not in recorded], self._lines, _sql_option)
        for path in paths:
            self._read_layout(path)
        headers = {path: layout.names for path, layout in self.layouts.items()}
        check_spellings(self._spelled)
        names: dict[str, str] = {}
        for name in chain.from_iterable(headers.values()):
            names.setdefault(name.lower(), name)
        for path, columns in headers.items():
            if missing := sorted(names.keys() - set(map(str.lower, columns))):
                warn(f"the files differ in their columns, which are matched by name: {names[missing[0]]} is NULL for {path}")
                break
        self.names = [*(names.values() or ["column0"]), FILE]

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

    def reader[Reader: LayoutReader](self, kind: type[Reader], path: str) -> Reader:
        """Return a reader at the start of a file."""
        return kind(self._lines(path), path, self.options_for(path), _LINE_CHARS_MAX, self._warn)

    def folder_columns(self, own: Sequence[str]) -> list[Partition]:
        """Return the partitions that a file with these columns lacks."""
        return [each for each in self.partitions if each.name.lower() not in map(str.lower, own)]

    def _lines(self, path: str) -> Iterator[str]:
        return split_lines(self._read(path), path, _LINE_CHARS_MAX)

    def _read_layout(self, path: str) -> None:
        reader = self.reader(LayoutReader, path)
        if not any(reader.columns for _ in reader.blocks(HEAD_LINES)):
            return
        options = self.options_for(path)
        folders = [each.name for each in self.folder_columns(reader.columns)]
        is_plain = reader.layout.is_plain and not folders and "skip" not in (options.totals, options.extra_headers)
        self.layouts[path] = reader.layout._replace(names=(*reader.columns, *folders), is_plain=is_plain)
        self._spelled[path] = reader.spelled
