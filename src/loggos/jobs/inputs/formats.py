"""A range as records, as blocks of bytes, or as Arrow batches. A record that cannot be read is a `Bad` one, and may be
skipped."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

import msgspec

from loggos.base.errors import InputError
from loggos.jobs import frames
from loggos.jobs.inputs import rows, text, topics
from loggos.jobs.inputs.rows import Bad
from loggos.jobs.limits import BLOCK_ROWS
from loggos.jobs.places import resolved
from loggos.jobs.records import JobError, Range

PASSED: Final = "passed"  # what the step before has given
LINES: Final = ("text", "bytes", "jsonl")
_KNOWN: Final = re.compile(r"text|bytes|jsonl|csv|parquet|records:[1-9][0-9]{0,6}")
_NO_UTF8: Final = "it is not UTF-8: name the file's encoding, as with --encoding cp1252"


def check(format: str, encoding: str) -> None:
    if not _KNOWN.fullmatch(format):
        raise JobError(f"there is no format {format!r}: give text, bytes, jsonl, csv, parquet or records:SIZE")
    try:
        codecs.lookup(encoding or "utf-8")
    except LookupError:
        raise JobError(f"there is no encoding {encoding!r}: give one that Python knows, such as cp1252") from None


def arrow() -> Any:
    try:
        import pyarrow
    except ImportError:
        raise JobError("Parquet and batches need pyarrow: pip install 'loggos[jobs]'") from None
    return pyarrow


def _text(line: bytes) -> str | Bad:
    try:
        return line.decode()
    except UnicodeDecodeError:
        return Bad(line, _NO_UTF8)


def _json(line: bytes) -> Any:
    try:
        return msgspec.json.decode(line)
    except (ValueError, msgspec.MsgspecError, RecursionError):
        try:
            return json.loads(line.decode())  # which takes NaN, as Python writes it
        except UnicodeDecodeError:
            return Bad(line, _NO_UTF8)
        except (ValueError, RecursionError) as error:
            return Bad(line, f"it is no JSON ({error}): each line must be a whole value")


_PARSERS: Final[dict[str, Callable[[bytes], Any]]] = {"text": _text, "jsonl": _json, "bytes": bytes}


class Reader:
    def __init__(self, format: str, encoding: str, secret: bytes) -> None:
        self._format, _, size = format.partition(":")
        self._encoding, self._secret, self.record_bytes = encoding, secret, int(size or 0)
        self._sound: list[str] = []  # the last block that was text as a whole

    def has_bad(self, records: list[Any]) -> bool:
        return records is not self._sound and Bad in map(type, records)

    def blocks(self, where: Range) -> Iterator[bytes]:
        if topics.is_topic(where.url):
            return (b"\n".join([*values, b""]) for values in topics.values(where))
        if self.record_bytes:
            return text.fixed(where, self.record_bytes)
        if self._format not in LINES:
            raise JobError("only lines and records of one size come as bytes: use map or map_batch for this step")
        return text.lines(where, self._encoding, is_text=self._format != "bytes")

    def records(self, where: Range) -> Iterator[list[Any]]:
        if topics.is_topic(where.url):
            return (list(map(_PARSERS[self._format], values)) for values in topics.values(where))
        if self._format == PASSED:
            found = frames.payloads(partial(_read, where), where.start, where.end, where.path)
            return (frames.unpickled(self._secret, payload) for payload in found)
        if self._format == "parquet":
            return (batch.to_pylist() for batch in _parquet(where))
        if self._format == "csv":
            return rows.of(text.lines(where, self._encoding), where.path)
        return map(self._split, self.blocks(where))

    def _split(self, block: bytes) -> list[Any]:
        if size := self.record_bytes:
            return [block[at : at + size] for at in range(0, len(block), size)]
        if self._format == "text" and isinstance(whole := _text(block), str):
            self._sound = whole.split("\n")
            self._sound.pop()
            return self._sound
        lines = block.split(b"\n")[:-1]
        return list(map(_PARSERS[self._format], filter(bytes.strip, lines) if self._format == "jsonl" else lines))

    def batches(self, where: Range) -> Iterator[Any]:
        """What is no table has the one column "record"."""
        if self._format == "parquet":
            yield from _parquet(where)
            return
        pa = arrow()
        for records in self.records(where):
            if Bad in map(type, records):
                yield from [record for record in records if type(record) is Bad]
                records = [record for record in records if type(record) is not Bad]
            if records and isinstance(records[0], dict):
                yield pa.RecordBatch.from_struct_array(pa.array(records))
            elif records:
                yield pa.record_batch({"record": records})


def _read(where: Range, start: int, end: int) -> bytes:
    return bytes(resolved(where.url)[0].cat_file(where.path, start=start, end=end))


def _parquet(where: Range) -> Iterator[Any]:
    """Row groups are dealt out to ranges as if all were of one size."""
    invalid = arrow().ArrowInvalid
    from pyarrow.parquet import ParquetFile

    with resolved(where.url)[0].open(where.path, "rb") as file:
        try:
            table = ParquetFile(file)
        except invalid as error:
            raise InputError(f"{where.path} is no Parquet file, or is cut off: {error}") from None
        count = table.num_row_groups
        if groups := [group for group in range(count) if where.start <= group * where.size // count < where.end]:
            yield from table.iter_batches(BLOCK_ROWS, groups, use_threads=False)
