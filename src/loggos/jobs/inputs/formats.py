"""A job's input formats, which read part of a file or topic as parsed records, as chunks of bytes or as Arrow batches.

An unreadable record is returned as a `BadRecord`, which the job may skip.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from loggos.base.errors import InputError
from loggos.base.extras import missing_extra
from loggos.base.tabular.encoding import encoding_of
from loggos.base.tabular.extra_rows import CHOICES
from loggos.base.tabular.row_dicts import SKIP_MAX, BadRecord, CsvOptions, RecordReader
from loggos.base.tabular.streams import NAME_THE_ENCODING
from loggos.jobs import frames
from loggos.jobs.directories import resolve_url
from loggos.jobs.inputs import text, topics
from loggos.jobs.limits import BLOCK_BYTES, BLOCK_ROWS, RECORD_BYTES_MAX
from loggos.jobs.records import InputRange, JobError

INTERMEDIATE: Final = "passed"  # the format of the previous step's output
LINES: Final = ("text", "bytes", "jsonl")
_KNOWN: Final = re.compile(r"text|bytes|jsonl|parquet|records:[1-9][0-9]{0,6}")
_BATCH_BYTES: Final = 8 * BLOCK_BYTES  # of a Parquet batch with wide rows


def csv_options(format: str) -> CsvOptions | None:
    """Return the options of a format such as "tsv" or "csv?delimiter=;&header=no", or None if it is another format."""
    name, _, query = format.partition("?")
    if name not in ("csv", "tsv"):
        return None
    options = CsvOptions() if name == "csv" else CsvOptions("\t", quoted=False)
    for option in filter(None, query.split("&")):
        key, _, value = option.partition("=")
        if key == "delimiter" and (value == "tab" or (len(value) == 1 and value not in '"\r\n')):
            options = options._replace(delimiter="\t" if value == "tab" else value)
        elif key == "header" and value in ("yes", "no"):
            options = options._replace(header=value == "yes")
        elif key == "skip" and value.isdecimal() and int(value) <= SKIP_MAX:
            options = options._replace(skip=int(value))
        elif key == "totals" and value in CHOICES:
            options = options._replace(totals=value)
        elif key == "extra_headers" and value in CHOICES:
            options = options._replace(extra_headers=value)
        else:
            known = "delimiter=CHARACTER|tab, header=yes|no, skip=LINES, totals=skip|keep or extra_headers=skip|keep"
            raise JobError(f"the format {name} has no option {option!r}: give {known}, joined by &")
    return options


def csv_format(options: CsvOptions) -> str:
    """Return the format that `csv_options` turns into these options."""
    values = {
        "delimiter": options.delimiter,
        "header": {None: "", True: "yes", False: "no"}[options.header],
        "skip": options.skip,
        "totals": options.totals,
        "extra_headers": options.extra_headers,
    }
    query = "&".join(f"{key}={value}" for key, value in values.items() if value)
    return f"{'csv' if options.quoted else 'tsv'}?{query}"


def check(format: str, encoding: str) -> None:
    """Raise JobError if the format or the encoding is unknown."""
    if not _KNOWN.fullmatch(format) and csv_options(format) is None:
        raise JobError(f"there is no format {format!r}: give text, bytes, jsonl, csv, tsv, parquet or records:SIZE")
    try:
        encoding_of(b"", encoding)
    except InputError as error:
        raise JobError(str(error)) from None


def has_columns(format: str) -> bool:
    """Return whether a format's records have named columns, to which those of partition folders are added."""
    return format in ("parquet", "jsonl") or csv_options(format) is not None


def arrow() -> Any:
    """Import and return pyarrow. Raises JobError if it is not installed."""
    try:
        import pyarrow
    except ImportError:
        raise JobError(missing_extra("reading Parquet or batches", "jobs")) from None
    return pyarrow


def _not_utf8(line: bytes, error: UnicodeDecodeError) -> BadRecord:
    return BadRecord(line, f"it is not UTF-8 (it has the byte 0x{line[error.start]:02X}): {NAME_THE_ENCODING}")


def _text(line: bytes) -> str | BadRecord:
    try:
        return line.decode()
    except UnicodeDecodeError as error:
        return _not_utf8(line, error)


def _json(line: bytes) -> Any:
    try:
        return msgspec.json.decode(line)
    except (ValueError, msgspec.MsgspecError, RecursionError):
        try:
            return json.loads(line.decode())  # Unlike msgspec, this accepts NaN as Python writes it.
        except UnicodeDecodeError as error:
            return _not_utf8(line, error)
        except (ValueError, RecursionError) as error:
            return BadRecord(line, f"it is not JSON ({error}): each line must be a whole value")


_PARSERS: Final[dict[str, Callable[[bytes], Any]]] = {"text": _text, "jsonl": _json, "bytes": bytes}


class InputReader:
    """Reads parts of input files or topics in one format, like Hadoop's RecordReader.

    `warn` receives a message for each part of a file that is left out. `secret` verifies a previous step's pickled output.
    """

    def __init__(self, format: str, encoding: str, secret: bytes, warn: Callable[[str], None] = lambda _: None) -> None:
        self._csv = csv_options(format)
        self._warn = warn
        self._format, _, size = ("csv" if self._csv else format).partition(":")
        self._encoding = encoding
        self._secret = secret
        self.record_bytes = int(size or 0)
        self._last_valid_block: list[str] = []  # the last block that decoded without errors

    def has_bad_record(self, records: list[Any]) -> bool:
        """Return whether a list from `records` contains a BadRecord, the placeholder for a record that could not be parsed."""
        return records is not self._last_valid_block and BadRecord in map(type, records)

    def blocks(self, input_range: InputRange, *, is_text: bool = False) -> Iterator[bytes]:
        """Yield `input_range`, a part of a file or topic, in chunks of unparsed bytes that end at record boundaries.

        For a file, raises JobError unless its records are lines or have a fixed size. With `is_text`, even the format
        bytes rejects a file that begins like binary data or like UTF-16 without a byte-order mark.
        """
        if topics.is_topic(input_range.url):
            return (b"\n".join([*values, b""]) for values in topics.values(input_range))
        if self.record_bytes:
            return text.fixed_size_records(input_range, self.record_bytes)
        if self._format not in LINES:
            raise JobError("only lines and records of one size come as bytes: use map or map_batch for this step")
        return text.lines(input_range, self._encoding, is_text=is_text or self._format != "bytes")

    def records(self, input_range: InputRange) -> Iterator[list[Any]]:
        """Yield the parsed records of `input_range`, which is a part of a file or of a topic, in lists of bounded size."""
        if topics.is_topic(input_range.url):
            return (list(map(_PARSERS[self._format], values)) for values in topics.values(input_range))
        if self._format == INTERMEDIATE:
            found = frames.read_payloads(partial(_read, input_range), input_range.start, input_range.end, input_range.path)
            return (frames.loads(self._secret, payload) for payload in found)
        if self._format == "parquet":
            return (part.to_pylist() for batch in _parquet(input_range) for part in slices(batch))
        blocks: Iterator[list[Any]]
        if self._csv:
            blocks = self._csv_records(input_range, self._csv)
        else:
            blocks = map(self._split, self.blocks(input_range))
        return map(partial(self._with_partition, input_range), blocks) if input_range.partition else blocks

    def _csv_records(self, input_range: InputRange, options: CsvOptions) -> Iterator[list[Any]]:
        lines = text.exact_lines(input_range, self._encoding)
        options = csv_options(input_range.csv_format) or options
        return RecordReader(lines, input_range.path, options, RECORD_BYTES_MAX, self._warn).blocks()

    def _with_partition(self, input_range: InputRange, records: list[Any]) -> list[Any]:
        """Add the Hive partition columns to the CSV rows or JSON objects that lack them. In CSV they are text, like any cell."""
        for column in input_range.partition:
            value = column.value
            if self._csv:
                value = "" if value is None else str(value)
            for record in records:
                if isinstance(record, dict):
                    record.setdefault(column.name, value)
        return records

    def _split(self, block: bytes) -> list[Any]:
        if size := self.record_bytes:
            return [block[at : at + size] for at in range(0, len(block), size)]
        whole = _text(block) if self._format == "text" else None
        if isinstance(whole, str):
            self._last_valid_block = whole.split("\n")
            self._last_valid_block.pop()
            return self._last_valid_block
        lines = block.split(b"\n")[:-1]
        return list(map(_PARSERS[self._format], filter(bytes.strip, lines) if self._format == "jsonl" else lines))

    def batches(self, input_range: InputRange) -> Iterator[Any]:
        """Yield the input as Arrow record batches. Records that are not dicts form a single column called "record".

        A record that cannot be parsed is yielded on its own, as a BadRecord.
        """
        if self._format == "parquet":
            yield from _parquet(input_range)
            return
        pa = arrow()
        for records in self.records(input_range):
            if BadRecord in map(type, records):
                yield from [record for record in records if type(record) is BadRecord]
                records = [record for record in records if type(record) is not BadRecord]
            if records and isinstance(records[0], dict):
                yield pa.RecordBatch.from_struct_array(pa.array(records))
            elif records:
                yield pa.record_batch({"record": records})


def _read(input_range: InputRange, start: int, end: int) -> bytes:
    return bytes(resolve_url(input_range.url)[0].cat_file(input_range.path, start=start, end=end))


def slices(table: Any) -> Iterator[Any]:
    """Yield slices of an Arrow table or batch of up to about 1 MiB each, to be converted to Python objects one at a time."""
    step = max(1, min(BLOCK_ROWS, BLOCK_BYTES * len(table) // max(table.nbytes, 1)))
    return (table.slice(at, step) for at in range(0, len(table), step))


def _with_partition_columns(batch: Any, input_range: InputRange) -> Any:
    """Add the Hive partition columns of a Parquet file to one of its Arrow batches.

    A column that is stored in the file takes precedence over a partition directory of the same name.
    """
    pa = arrow()
    for column in input_range.partition:
        if column.name not in batch.schema.names:
            value = pa.scalar(column.value, pa.int64() if column.is_integer else pa.string())
            batch = batch.append_column(column.name, pa.repeat(value, len(batch)))
    return batch


def _parquet(input_range: InputRange) -> Iterator[Any]:
    """Yield the Arrow batches of the Parquet row groups that belong to a byte range of a file.

    Row groups are assigned to ranges as if they all had the same size, which gives each to exactly one range.
    """
    invalid = arrow().ArrowInvalid
    from pyarrow.parquet import ParquetFile

    with text.open_file(input_range) as file:
        try:
            table = ParquetFile(file, buffer_size=BLOCK_BYTES, pre_buffer=False)
        except invalid as error:
            raise InputError(f"{input_range.path} is not a Parquet file, or is truncated: {error}") from None
        count = table.num_row_groups
        if groups := [
            group for group in range(count) if input_range.start <= group * input_range.size // count < input_range.end
        ]:
            sizes = [table.metadata.row_group(group) for group in groups]
            row_bytes = max(size.total_byte_size // max(size.num_rows, 1) for size in sizes)
            rows = max(1, min(BLOCK_ROWS, _BATCH_BYTES // max(row_bytes, 1)))
            for batch in table.iter_batches(rows, groups, use_threads=False):
                yield _with_partition_columns(batch, input_range)
