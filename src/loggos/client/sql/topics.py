"""`topics.NAME` and `latest.NAME`: views on a topic's records, up to the offsets that it had at the start of the statement.

DuckDB pulls batches as it needs them, so a LIMIT ends the read. It may scan a topic several times in one statement, and from any
of its threads. Every scan has its own consumer, and all read the same offsets.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Generator, Iterator
from contextlib import closing
from functools import partial
from typing import Any, Final

import pyarrow as pa

from loggos.client.sql.json_columns import JsonColumns, as_json, objects_among, parse_values
from loggos.client.sql.sources import Sources
from loggos.client.sql.statements import TableName, quote_name
from loggos.client.streams.arrow_batches import SCHEMA, SCHEMA_WITH_HEADERS, BatchReader, OffsetRange

SAMPLE_RECORDS: Final = 1_000  # from each end of a topic, so that both old and recently added fields become columns
SAMPLE_BYTES_MAX: Final = 4 << 20  # likewise; decoded, they take about ten times as much
_SAMPLING: Final = {"queued.min.messages": SAMPLE_RECORDS, "max.partition.fetch.bytes": 256 << 10}  # prefetch little
_COLUMNS: Final = ("partition", "offset", "time", "key", "value")
_COLUMNS_ON_REQUEST: Final = ("raw_key", "raw_value", "headers")  # `*` has them only if the statement names them

# Within a partition the offset decides, as in compaction. A key is in several partitions after partitions were added.
_LATEST: Final = """(
    SELECT unnest(newest) FROM (
        SELECT arg_max(newest, (coalesce(newest.time, '-infinity'), newest.partition)) AS newest FROM (
            SELECT raw_key, arg_max(record, "offset") AS newest FROM {source} AS record
            WHERE raw_key IS NOT NULL GROUP BY partition, raw_key
        ) GROUP BY raw_key
    ) WHERE newest.value IS NOT NULL
)"""


class TopicSource:
    """The records of a topic for one statement, which DuckDB scans through Arrow's PyCapsule interface.

    `words` are those of the statement. `failure` is the exception that ended a scan, of which DuckDB keeps only the text.
    """

    def __init__(
        self, sources: Sources, table: TableName, words: Collection[str], since_ms: int | None, cancelled: threading.Event
    ) -> None:
        self.failure: BaseException | None = None
        self._table = table
        self._words = words
        self._since_ms = since_ms if table.schema == "topics" else None  # An old record can be its key's latest.
        self._scans: list[tuple[threading.Lock, Generator[pa.RecordBatch, None, None]]] = []
        self._settings = sources.kafka_settings
        self._new_reader = partial(BatchReader, sources.brokers(), cancelled=cancelled)
        self._schema = _with_text(pa.RecordBatch.from_pylist([], SCHEMA_WITH_HEADERS if "headers" in words else SCHEMA)).schema
        with self._new_reader({**self._settings, **_SAMPLING}) as reader:
            whole = reader.ranges(table.name)
            self._ranges = whole if self._since_ms is None else reader.ranges(table.name, self._since_ms)
            values = _sample(reader, table.name, self._ranges)
            decoded = parse_values(values)
            self._is_mostly_text = len(decoded) < len(values) / 2
            self._sample = objects_among(decoded)
            if self._ranges != whole:  # A query must not lose a column just because a period was quiet.
                self._sample += _other_fields(objects_among(parse_values(_sample(reader, table.name, whole))), self._sample)

    def __arrow_c_schema__(self) -> object:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return pa.RecordBatchReader.from_batches(self._schema, self._scan()).__arrow_c_stream__(requested_schema)

    def view(self, source: str, warn: Callable[[str], None]) -> str:
        """Return the query that defines the table, given the name under which this object is registered."""
        fields = JsonColumns(str(self._table), self._sample, (*_COLUMNS, *_COLUMNS_ON_REQUEST), self._words)
        for warning in fields.warnings():
            warn(warning)
        columns = {name: quote_name(name) for name in _COLUMNS}
        if (self._sample and not self._is_mostly_text) or "->" in self._words:
            columns["value"] = as_json("value")
            if self._is_mostly_text:
                warn(f"value in {self._table} has its text in quotes, because the query uses -> or ->>: value->>'$' has none")
        columns |= {name: name for name in _COLUMNS_ON_REQUEST if name in self._words}
        columns |= fields.expressions
        records = _LATEST.format(source=source) if self._table.schema == "latest" else source
        if self._since_ms is not None:  # Producers set the times, so an older record can follow the first recent one.
            records += f" WHERE epoch_ms(time) >= {self._since_ms}"
        return fields.query(columns, records)

    def close(self) -> None:
        """Close the consumers of unfinished scans. Set `cancelled` first, or this waits for their next batches."""
        for lock, batches in self._scans:
            with lock:
                batches.close()

    def _scan(self) -> Iterator[pa.RecordBatch]:
        lock = threading.Lock()
        batches = self._read()
        self._scans.append((lock, batches))
        while True:
            try:
                with lock:
                    batch = next(batches, None)
            except BaseException as error:
                self.failure = self.failure or error
                raise
            if batch is None:
                return
            yield batch

    def _read(self) -> Generator[pa.RecordBatch, None, None]:
        with self._new_reader(self._settings) as reader:
            yield from map(_with_text, reader.read(self._table.name, self._ranges, headers="headers" in self._words))


def _with_text(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Return the batch with `key` and `value` as text, and their bytes as `raw_key` and `raw_value`."""
    columns = dict(zip(batch.schema.names, batch.columns, strict=True))
    for name in ("key", "value"):
        raw = columns[f"raw_{name}"] = columns[name]
        try:
            columns[name] = raw.cast(pa.string())
        except pa.ArrowInvalid:
            texts = [None if data is None else data.decode(errors="backslashreplace") for data in raw.to_pylist()]
            columns[name] = pa.array(texts, pa.string())
    return pa.record_batch(columns)


def _other_fields(objects: list[dict[str, Any]], recent: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return `objects` without the fields that the `recent` ones give a type. Nested objects stay, for their own fields."""
    typed = {key.lower() for each in recent for key, value in each.items() if not isinstance(value, dict | list | None)}
    return [{key: value for key, value in each.items() if key.lower() not in typed} for each in objects]


def _sample(reader: BatchReader, topic: str, ranges: list[OffsetRange]) -> list[bytes]:
    """Return the oldest and the newest values of each partition."""
    filled = [one for one in ranges if one.start < one.end]
    count = SAMPLE_RECORDS // max(len(filled), 1) + 1
    oldest = [one._replace(end=min(one.start + count, one.end)) for one in filled]
    newest = [one._replace(start=max(one.start + count, one.end - count)) for one in filled]
    values = _first_values(reader, topic, oldest) + _first_values(reader, topic, newest)
    return values or _first_values(reader, topic, filled)  # Both ends may be aborted records or tombstones.


def _first_values(reader: BatchReader, topic: str, ranges: list[OffsetRange]) -> list[bytes]:
    """Return values from `ranges`, up to the sample's limits. They are sorted, so that columns keep their order."""
    found: list[tuple[int, int, bytes]] = []
    size = 0
    with closing(reader.read(topic, ranges)) as batches:
        rows = (row for batch in batches for row in batch.select(["partition", "offset", "value"]).drop_null().to_pylist())
        for row in rows:
            found.append((row["partition"], row["offset"], row["value"]))
            size += len(row["value"])
            if size >= SAMPLE_BYTES_MAX or len(found) >= SAMPLE_RECORDS + len(ranges):
                break
    return [value for _, _, value in sorted(found)]
