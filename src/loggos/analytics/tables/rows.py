"""Converts records to rows with the shared decoder. Every record becomes exactly one row, whatever its bytes are (rule S7)."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from loggos.analytics.decoding.conversion import Converted, convert, sparse_array
from loggos.analytics.decoding.formats import Hints, RecordDecoder, RegistrySettings
from loggos.analytics.decoding.schema import Encoding, TopicSchema
from loggos.analytics.decoding.types import JSON, printable
from loggos.analytics.decoding.values import Records
from loggos.analytics.tables.columns import cast_cells
from loggos.analytics.tables.evolution import TableColumns
from loggos.analytics.tables.findings import Findings

KEY_ERROR: Final = "the key is unreadable: "  # comes last in `_error`
_ERROR_CHARACTERS_MAX: Final = 300  # a reason may quote a field's name, which can be as long as the record


class DecodedValues(NamedTuple):
    """The values of a batch. `unreadable` says by row why a value has no fields."""

    records: Records
    hints: Hints
    unreadable: dict[int, str]
    tombstones: pa.Array


class DecodedKeys(NamedTuple):
    """The keys of a batch as JSON, or None if they are plain bytes, and the errors by row."""

    json: pa.Array | None
    hints: Hints
    errors: dict[int, str]


class Decoder:
    """Decodes a topic's records for a table. The methods raise FormatError if the schema registry cannot be used."""

    def __init__(self, topic: str, schema: TopicSchema, registry: RegistrySettings | None = None, *, is_legacy: bool) -> None:
        # The earlier rows of a legacy table have the payloads of Kafka Connect unconverted, and the later ones must agree.
        self._formats = RecordDecoder(topic, schema, registry, envelopes=not is_legacy)
        self.schema = schema
        self.needs_headers = self._formats.needs_headers

    def values(self, data: pa.Array, partitions: pa.Array, offsets: pa.Array, headers: pa.Array | None = None) -> DecodedValues:
        """Decode and parse values."""
        decoded = self._formats.values(data.cast(pa.binary()), headers)
        records = Records(decoded.json, partitions, offsets)
        unreadable = records.unreadable | records.not_objects | decoded.errors
        return DecodedValues(records, decoded.hints, unreadable, decoded.text.is_null())

    def keys(self, data: pa.Array, headers: pa.Array | None = None) -> DecodedKeys:
        """Decode keys."""
        data = data.cast(pa.binary())
        decoded = self._formats.keys(data, headers)
        if self.schema.key == Encoding() and not decoded.hints and _is_same_text(data, decoded.text):
            return DecodedKeys(None, {}, decoded.errors)
        return DecodedKeys(convert(Records(decoded.json), JSON, ()).array, decoded.hints, decoded.errors)


def _is_same_text(data: pa.Array, texts: pa.Array) -> bool:
    if texts.cast(data.type).equals(data):
        return True
    return bool(texts.to_pylist() == [None if key is None else key.decode(errors="backslashreplace") for key in data.to_pylist()])


class Rows:
    """Collects the cells of a batch of rows, and what does not fit them."""

    def __init__(self, columns: TableColumns, findings: Findings, arrays: Mapping[str, pa.Array]) -> None:
        self.arrays = dict(arrays)
        self._columns = columns
        self._findings = findings
        self._length = len(arrays["_offset"])
        self._reasons: defaultdict[int, dict[str | None, str]] = defaultdict(dict)
        self._originals: defaultdict[int, dict[str, str]] = defaultdict(dict)
        self._key_errors: dict[int, str] = {}

    def fill(self, name: str, cells: pa.Array) -> None:
        """Set those cells of a column that are still null."""
        known = self.arrays.get(name)
        self.arrays[name] = cells if known is None else pc.coalesce(cast_cells(known, cells.type), cells)

    def add_cells(self, name: str, converted: Converted) -> None:
        """Fill a column, and keep its misfits."""
        self.fill(name, converted.array)
        for misfit in converted.misfits:
            self._reasons[misfit.row][name] = str(misfit)
            self._originals[misfit.row][name] = misfit.original

    def add_values(self, values: DecodedValues, data: pa.Array) -> None:
        """Fill all columns from the records' values, and keep the bytes of those that are unreadable."""
        for name, column in self._columns.by_name.items():
            self.add_cells(name, self._findings.convert(values.records, column))
        if self._columns.infers:
            self.add_fields_without_column(values.records)
        self.add_unreadable({row: f"the value is unreadable: {why}" for row, why in values.unreadable.items()}, data)

    def add_unreadable(self, reasons: Mapping[int, str], data: pa.Array) -> None:
        """Keep the bytes of some rows' values."""
        for row, reason in reasons.items():
            self._reasons[row][None] = reason
        self.arrays["_raw"] = sparse_array({row: data[row].as_py() for row in reasons}, self._length, pa.large_binary())

    def add_fields_without_column(self, records: Records, handled: Collection[str] = ()) -> None:
        """Keep as misfits the fields that no column takes, except the `handled` ones."""
        for row, key in self._columns.fields_without_column(records, handled):
            name = key
            while name in self._columns.by_name or (name != key and name in records.objects[row]):
                name = f"value_{name}"
            self._reasons[row][name] = f"{printable(key)} has no column: {self._columns.why_no_column(key)}"
            self._originals[row][name] = str(records.objects[row][key], "utf-8")
            self._findings.note_field_without_column(key, self._columns)

    def add_keys(self, keys: DecodedKeys) -> None:
        """Fill the column of the decoded keys."""
        if keys.json is not None and self._columns.layout.key_column:
            self.fill(self._columns.layout.key_column, keys.json)
        self._key_errors |= keys.errors

    def finish(self) -> pa.RecordBatch:
        """Return the rows."""
        errors = {row: "; ".join(reasons.values())[:_ERROR_CHARACTERS_MAX] for row, reasons in self._reasons.items()}
        for row, reason in self._key_errors.items():
            errors[row] = "; ".join(filter(None, (errors.get(row), KEY_ERROR + reason)))
        misfits = {row: _json_object(members) for row, members in self._originals.items()}
        arrays = self.arrays | {"_error": sparse_array(errors, self._length, pa.large_string())}
        arrays[self._columns.misfits_column] = sparse_array(misfits, self._length, pa.large_string())
        schema = self._columns.arrow_schema()
        return pa.RecordBatch.from_arrays([arrays.get(name, pa.nulls(self._length)) for name in schema.names], schema=schema)


def _json_object(members: Mapping[str, str]) -> str:
    pairs = (f"{json.dumps(key, ensure_ascii=not key.isprintable())}: {text}" for key, text in members.items())
    return "{" + ", ".join(pairs) + "}"


class RowBuilder:
    """Builds the rows of one commit, which is made at `copied_ms`, and lets `columns` grow to hold them."""

    def __init__(self, columns: TableColumns, decoder: Decoder, copied_ms: int) -> None:
        self.columns = columns
        self.decoder = decoder
        self.errors = 0
        self._findings = Findings(columns.layout)
        self._copied = pa.scalar(copied_ms * 1000, pa.timestamp("us", "UTC"))

    def build(self, batch: pa.RecordBatch) -> pa.RecordBatch | None:
        """Return a row for each record of a batch from `BatchReader`, or None if earlier rows must be rewritten first."""
        headers = batch["headers"] if "headers" in batch.schema.names else None
        values = self.decoder.values(batch["value"], batch["partition"], batch["offset"], headers)
        self.columns.observe(values.records, values.hints)
        if self.columns.has_outgrown_rows:
            return None
        keys = self.decoder.keys(batch["key"], headers)
        if keys.json is not None:
            self.columns.observe_keys(keys.hints)
        arrays = {f"_{name}": batch[name] for name in ("offset", "time", "key")}
        arrays["_topic_partition"] = batch["partition"]
        arrays["_tombstone"] = values.tombstones
        arrays["_copied"] = pa.repeat(self._copied, len(batch))
        rows = Rows(self.columns, self._findings, arrays)
        rows.add_values(values, batch["value"])
        rows.add_keys(keys)
        built = rows.finish()
        self.errors += len(built) - built["_error"].null_count
        return built
