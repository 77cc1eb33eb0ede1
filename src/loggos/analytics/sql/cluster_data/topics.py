"""`topics.NAME` and `latest.NAME`: a topic's records, up to the offsets that it had at the start of the statement."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import closing, suppress
from functools import partial
from typing import Final

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from loggos.analytics.decoding.columns import parse_columns
from loggos.analytics.decoding.conversion import sparse_array
from loggos.analytics.decoding.formats import RecordDecoder, RegistrySettings, merge_hints
from loggos.analytics.decoding.positions import Position
from loggos.analytics.decoding.shapes import Shape, shape_of
from loggos.analytics.decoding.types import ITEM
from loggos.analytics.decoding.values import Records
from loggos.analytics.sql.cluster_data.split_keys import SplitKeys
from loggos.analytics.sql.language.digits import may_be_rounded
from loggos.analytics.sql.language.statements import ONLY_DESCRIBES, ROUNDS_NUMBERS, VALUE_AS_JSON, TableName, quote_text
from loggos.analytics.sql.records.origins import (
    DOCUMENT,
    OFFSET,
    PARTITION,
    STEP_BYTES,
    STEP_RECORDS,
    UNREADABLE,
    WARN,
    Context,
    Origin,
    unused_name,
)
from loggos.analytics.sql.records.scans import Batches
from loggos.analytics.sql.records.spool import Spool
from loggos.client.streams.arrow_batches import SCHEMA, SCHEMA_WITH_HEADERS, BatchReader, OffsetsMissing

_COLUMNS: Final = {field.name: field.type for field in SCHEMA} | {"key": pa.string(), "value": pa.string()}
# `*` has these only if the statement names them.
_COLUMNS_ON_REQUEST: Final = {"raw_key": pa.binary(), "raw_value": pa.binary(), "headers": SCHEMA_WITH_HEADERS[-1].type}
_LATEST_BATCH_ROWS: Final = 2_048  # as in DuckDB; a record can have a megabyte
_FORMER_RECORDS: Final = 1_000  # of each partition, at its start and before the rows
_HIDDEN_FIELD_RECORDS: Final = 8  # of each batch, in which to look for a field that a column hides

# Within a partition the offset decides, as in compaction. A key is in several partitions after partitions were added.
_LATEST: Final = """(
    SELECT unnest(newest) FROM (
        SELECT arg_max(newest, (coalesce(newest.time, '-infinity'), newest.partition)) AS newest FROM (
            SELECT key, arg_max(record, "offset") AS newest FROM {source} AS record
            WHERE key IS NOT NULL GROUP BY partition, key
        ) GROUP BY key
    )
)"""


class TopicOrigin(Origin):
    """The records of a topic. Every read has its own consumer. Raises UnknownTopic."""

    def __init__(self, context: Context, table: TableName, registry: RegistrySettings | None) -> None:
        super().__init__(context, table)
        sources = context.sources
        self._since_ms = context.since_ms if table.schema == "topics" else None  # `latest` must see all records.
        self._new_reader = partial(BatchReader, sources.direct_brokers(), sources.kafka_settings, cancelled=context.cancelled)
        with self._new_reader() as reader:
            self._ranges = reader.ranges(table.name, self._since_ms)
        schema = sources.schema(table.name)
        self._decoder = RecordDecoder(table.name, schema, registry)
        self._has_headers = "headers" in context.words or self._decoder.needs_headers
        self._has_unreadable_keys = False
        self._has_wrapped_tombstones = table.schema == "latest" and schema.value.format == "connect"
        self.plain = _COLUMNS | {name: kind for name, kind in _COLUMNS_ON_REQUEST.items() if name in context.words}
        self.reserved = (*_COLUMNS, *_COLUMNS_ON_REQUEST)
        for column in parse_columns(schema.columns) if schema.columns else ():
            self.declared[unused_name(column.name, [*self.reserved, *self.declared])] = column
        self.originals = ("value", "raw_value")
        self.order = [*self.plain, *self.declared]
        self.emptied = set(self.declared)
        self.has_other_fields = self.has_record_times = True
        self.has_older_keys = False  # in `latest`, which `since` has left out
        self._latest = self._find_latest() if table.schema == "latest" else None
        self.needs_spool = self._latest is None

    def read(self, columns: Collection[str]) -> Batches:
        """Yield the records. Keys and values are decoded only if they are wanted."""
        unused = self._unused(columns)
        with closing(self._fetch(unused) if self._latest is None else (batch for batch in self._latest)) as batches:
            for batch in batches:
                yield self._decode(batch, columns)
                unused |= self._unused(columns)

    def _unused(self, columns: Collection[str]) -> set[str]:
        needs = {"time": "time" in columns or self._since_ms is not None, "key": "key" in columns or "raw_key" in columns}
        return {name for name, is_needed in needs.items() if not is_needed}

    def remedy(self, path: tuple[str, ...]) -> str:
        """Return how to get at a misfit, or at an unreadable record."""
        if not path:
            return "look at raw_value"
        keys = path[: path.index(ITEM)] if ITEM in path else path
        pointer = "".join("/" + key.replace("~", "~0").replace("/", "~1") for key in keys)  # RFC 6901
        return f"read it as text with value->>{quote_text(pointer[1:] if pointer[1:].isidentifier() else pointer)}"

    def expression(self, name: str) -> str:
        """Return the SQL for a plain column. As JSON, a malformed `value` is a string, on which no JSON function fails."""
        if name != "value" or VALUE_AS_JSON not in self.context.words:
            return super().expression(name)
        quoted = f"some values in {self.table} are not JSON, so value has their text in quotes, and no fields"
        document = f"coalesce(TRY_CAST(value AS JSON), if({WARN}({quote_text(quoted)}, value), to_json(value), NULL))"
        if ROUNDS_NUMBERS not in self.context.words:
            return document
        rounded = f"{self.table} has numbers that -> and JSON functions round: columns and ->> keep all digits"
        return f"if(if({may_be_rounded('value')}, {WARN}({quote_text(rounded)}, value), true), {document}, NULL)"

    def former_shape(self) -> Shape:
        """Return the shape of some older records, so that a query does not lose a column just because a period was quiet."""
        shape = Shape()
        if self._since_ms is None and self._latest is None:
            return shape
        ends = {one.partition: one.start if self._latest is None else one.end for one in self._ranges}
        with self._new_reader() as reader, suppress(OffsetsMissing):
            older = [one._replace(end=ends.get(one.partition, 0)) for one in reader.ranges(self.table.name)]
            newest = [one._replace(start=max(one.start, one.end - _FORMER_RECORDS)) for one in older]
            oldest = [one._replace(end=min(one.start + _FORMER_RECORDS, one.end - _FORMER_RECORDS)) for one in older]
            for ranges in (newest, oldest):
                for batch in _first_step(reader.read(self.table.name, ranges, headers=self._has_headers)):
                    values = self._decoder.values(batch["value"], batch["headers"] if self._has_headers else None)
                    merge_hints(self.former_hints, values.hints)
                    shape = shape.merge(shape_of(Records(values.json, batch["partition"], batch["offset"])))
        return shape

    def _fetch(self, unused: Collection[str] = ()) -> Batches:
        with self._new_reader() as reader:
            for batch in reader.read(self.table.name, self._ranges, headers=self._has_headers, unused=unused):
                if self._since_ms is not None:  # Producers set the times, so an older record can follow the first recent one.
                    batch = _since(batch, self._since_ms)
                if batch.num_rows:
                    yield batch

    def _find_latest(self) -> Spool:
        """Return each key's newest record. No value is decoded before this, so superseded records do not count."""
        context = self.context
        spool = context.resources.enter_context(closing(Spool(str(self.table))))
        fetch: Callable[[], Batches] = self._fetch
        if ONLY_DESCRIBES in context.words and sum(one.end - one.start for one in self._ranges) > STEP_RECORDS:
            context.warn(f"the columns of {self.table} are those of its oldest records: a query may find more, or wider types")
            fetch = partial(_first_step, self._fetch())
        schema = SCHEMA_WITH_HEADERS if self._has_headers else SCHEMA
        split_keys = SplitKeys(self._decoder)
        context.database.register("loggos_records", context.scans.table(schema, fetch))
        try:
            with context.database.sql(_LATEST.format(source="loggos_records")).to_arrow_reader(_LATEST_BATCH_ROWS) as reader:
                for batch in reader:
                    records = batch.cast(schema)
                    split_keys.add(records)
                    rows = records.filter(records["value"].is_valid())
                    if context.since_ms is not None:
                        recent = _since(rows, context.since_ms)
                        self.has_older_keys |= len(recent) < len(rows)
                        rows = recent
                    if len(rows):
                        spool.append(rows)
        except OSError as error:  # Arrow reports a failed query as if a file had failed.
            raise duckdb.Error(str(error)) from None
        context.database.unregister("loggos_records")
        if warning := split_keys.warning():
            context.warn(f"in {self.table}, {warning}")
        return spool

    def _decode(self, batch: pa.RecordBatch, columns: Collection[str]) -> pa.RecordBatch:
        arrays = dict(zip(batch.schema.names, batch.columns, strict=True))
        arrays |= {"raw_key": batch["key"], "raw_value": batch["value"], PARTITION: batch["partition"], OFFSET: batch["offset"]}
        if "key" in columns:
            keys = self._decoder.keys(batch["key"], arrays.get("headers"))
            arrays["key"] = keys.text
            if keys.errors and not self._has_unreadable_keys:
                self._has_unreadable_keys = True
                row = min(keys.errors)
                position = Position(batch["partition"][row].as_py(), batch["offset"][row].as_py())
                self.context.warn(f"some keys in {self.table} are not decoded, such as that at {position}: {keys.errors[row]}")
        errors: dict[int, str] = {}
        if "value" in columns or DOCUMENT in columns or self._has_wrapped_tombstones:
            arrays["value"], arrays[DOCUMENT], hints, errors = self._decoder.values(batch["value"], arrays.get("headers"))
            merge_hints(self.hints, hints)
        arrays[UNREADABLE] = sparse_array(errors, len(batch))
        self._warn_of_hidden_fields(arrays.get(DOCUMENT, batch["value"]))
        decoded = pa.record_batch({name: arrays[name] for name in (PARTITION, OFFSET, UNREADABLE, *columns)})
        return decoded.filter(arrays["value"].is_valid()) if self._has_wrapped_tombstones else decoded

    def _warn_of_hidden_fields(self, documents: pa.Array) -> None:
        words = self.context.words
        names = {name for name in self.reserved if name in words and f"value_{name}" not in words}
        for name in sorted(names - {"value"} if VALUE_AS_JSON in words else names):
            candidates = documents.filter(pc.match_substring(documents, f'"{name}"', ignore_case=True))
            if len(candidates) and name in map(str.lower, Records(candidates[:_HIDDEN_FIELD_RECORDS]).keys):
                self.context.warn(f"{name} in {self.table} is the record's {name}: the JSON field of that name is value_{name}")


def _since(batch: pa.RecordBatch, since_ms: int) -> pa.RecordBatch:
    return batch.filter(pc.greater_equal(batch["time"].cast(pa.int64()), since_ms * 1000))


def _first_step(batches: Batches) -> Batches:
    records = size = 0
    with closing(batches):
        for batch in batches:
            yield batch
            records += len(batch)
            size += batch.nbytes
            if records >= STEP_RECORDS or size >= STEP_BYTES:
                return
