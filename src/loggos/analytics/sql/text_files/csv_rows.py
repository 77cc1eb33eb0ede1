"""Reads the cells of CSV files as Arrow batches of text."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pyarrow as pa
from pyarrow import csv

from loggos.analytics.sql.file_access.column_names import FILE
from loggos.analytics.sql.records.scans import Batches
from loggos.analytics.sql.text_files.chunks import search
from loggos.analytics.sql.text_files.csv_files import CsvFiles, LayoutReader
from loggos.base.errors import InputError
from loggos.base.tabular.delimited import SAMPLE_ROWS, CsvReader, Dialect, Row
from loggos.client.errors import SqlError


class _TableReader(LayoutReader):
    """A reader whose blocks each hold one Arrow table. Arrow's faster parser gets the lines on which both agree."""

    def _parse(
        self, reader: CsvReader, group: list[str], following: Iterator[str], header_line: int, *, is_last: bool
    ) -> list[Any]:
        text = "".join(group)
        is_usual = self._names and not self._extra_rows.may_be_in(text.encode())
        table = self._parse_regular(text, reader.dialect) if is_usual else None
        if table is not None and not (is_last and self._may_end_with_extra_row(table)):
            reader.lines_read += len(group)
            return [table]
        return super()._parse(reader, group, following, header_line, is_last=is_last)

    def _block(self, records: list[Any]) -> pa.Table:
        return pa.Table.from_pylist(records, pa.schema([(name, pa.string()) for name in self._names]))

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


def schema_of(files: CsvFiles) -> pa.Schema:
    """Return the schema of `batches_of`."""
    return pa.schema([(name, pa.string()) for name in files.names])


def batches_of(files: CsvFiles, rows_min: int | None = None) -> Batches:
    """Read the files from their start, to their end or for at least `rows_min` rows. Raises SqlError if one is malformed."""
    schema = schema_of(files)
    rows = 0
    try:
        for path in files.paths:
            for table in _tables(files, path):
                columns = dict(zip(map(str.lower, table.column_names), table.columns, strict=True))
                columns[FILE] = pa.repeat(path, len(table))
                absent = pa.nulls(len(table), pa.string())
                arrays = [columns.get(name.lower(), absent) for name in files.names]
                yield from pa.table(arrays, schema=schema).to_batches()
                rows += len(table)
                if rows_min is not None and rows >= rows_min:
                    return
    except InputError as error:
        raise SqlError(str(error)) from None


def _tables(files: CsvFiles, path: str) -> Iterator[pa.Table]:
    reader: Any = files.reader(_TableReader, path)
    for (cells,) in reader.blocks():
        if cells.num_columns:
            table = cells.rename_columns(reader.columns)
            for each in files.folder_columns(table.column_names):
                table = table.append_column(each.name, pa.repeat(pa.scalar(each.text_in(path), pa.string()), len(table)))
            yield table
