"""The preview of a Parquet file: its columns and first rows. It needs pyarrow, which the plain install lacks."""

from __future__ import annotations

import os
from itertools import islice
from typing import IO, Any, Final

from loggos.base.errors import InputError
from loggos.ui.failures import NotServedError
from loggos.ui.files.preview_content import COLUMNS_MAX, ROWS_MAX, Preview, clipped
from loggos.ui.formatting import counted, size

FOOTER_BYTES_MAX: Final = 8 << 20  # the footer is parsed as a whole
GROUP_BYTES_MAX: Final = 256 << 20  # of the first row group when decoded: twice the usual size. Only its first pages are read
_VALUE_BYTES: Final = 8  # a decoded value takes about this much, however well it was encoded
_BUFFER_BYTES: Final = 256 << 10  # without a buffer, pyarrow reads whole column chunks


def preview_parquet(file: IO[bytes]) -> Preview:
    """Return the first rows of a file. Raises NotServedError without pyarrow, and InputError if the file is malformed."""
    try:
        import pyarrow as pa
        import pyarrow.parquet as pq
    except ImportError:
        raise NotServedError("the console needs pyarrow for Parquet files: run `pip install 'loggos[sql]'`") from None
    try:
        file.seek(-8, os.SEEK_END)
        if int.from_bytes(file.read(4), "little") > FOOTER_BYTES_MAX:
            raise InputError(f"this Parquet file's footer is missing or exceeds {size(FOOTER_BYTES_MAX)}: try `loggos sql`")
        return _first_rows(pq.ParquetFile(file, buffer_size=_BUFFER_BYTES, pre_buffer=False))
    except (pa.ArrowException, ValueError, OverflowError) as error:
        raise InputError(f"this Parquet file cannot be read ({clipped(str(error))}): the tab Hex shows its bytes") from None


def _first_rows(parquet: Any) -> Preview:
    metadata = parquet.metadata
    schema = parquet.schema_arrow
    fields = list(islice(schema, COLUMNS_MAX))
    columns = [(clipped(each.name), clipped(str(each.type))) for each in fields]
    notes = ["Parquet", f"{counted(metadata.num_rows, 'row')} in {counted(metadata.num_row_groups, 'row group')}"]
    if len(schema) > COLUMNS_MAX:
        notes.append(f"the first {COLUMNS_MAX} of {len(schema):,} columns")
    if not metadata.num_row_groups:
        return Preview(notes, columns=columns)
    chunks = map(metadata.row_group(0).column, range(metadata.num_columns))
    if sum(max(each.total_uncompressed_size, each.num_values * _VALUE_BYTES) for each in chunks) > GROUP_BYTES_MAX:
        return Preview([*notes, f"the first row group exceeds {size(GROUP_BYTES_MAX)}: query it with SQL"], columns=columns)
    # One row at a time, so that large values are clipped before the next ones are decoded.
    batches = parquet.iter_batches(1, [0], [each.name for each in fields], use_threads=False)
    rows = [[_cell(column[0]) for column in batch.columns] for batch in islice(batches, ROWS_MAX)]
    if len(rows) < metadata.num_rows:
        notes.append(f"the first {counted(len(rows), 'row')}")
    return Preview(notes, columns=columns, rows=rows)


def _cell(value: Any) -> str:
    if not value.is_valid:
        return "NULL"
    try:
        return clipped(str(value.as_py()))
    except (ValueError, OverflowError):  # Python's times have neither nanoseconds nor years after 9999
        return clipped(str(value.cast("string")))
