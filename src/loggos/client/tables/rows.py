"""Converts records to rows. Every record becomes exactly one row, whatever its bytes are (rule S7).

msgspec parses and validates each value by itself, so a malformed record cannot affect its neighbours.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import ROUND_HALF_UP, Context, Decimal, InvalidOperation
from functools import partial
from operator import attrgetter
from typing import Annotated, Any, Final

import msgspec
import pyarrow as pa
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.schema import Schema

from loggos.client.tables.columns import INFERRED_COLUMNS_MAX, Column, columns_of, infer_columns, name_problem, with_columns
from loggos.client.tables.pointers import TableError

_ERROR_CHARACTERS_MAX: Final = 300  # a message may quote a field's name, which can be as long as the record
_MISFITS: Final = (msgspec.MsgspecError, ValueError, TypeError, ArithmeticError, RecursionError)
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_ANNOTATIONS: Final[dict[str, Any]] = {
    "boolean": bool | None,
    "int": Annotated[int, msgspec.Meta(ge=-(2**31), le=2**31 - 1)] | None,
    "bigint": Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)] | None,
    "double": float | None,
    "decimal": Decimal | None,
    "text": str | None,
    "date": date | None,
    "timestamp": datetime | int | None,
    "json": msgspec.Raw,
}


class RowBuilder:
    """Builds the rows of one commit, which is made at `copied_ms`.

    With `infers`, a field that has no column gets one, and `schema` grows. Otherwise such fields are ignored.
    """

    def __init__(self, schema: Schema, last_column_id: int, copied_ms: int, *, infers: bool) -> None:
        self.errors = 0
        self._last_column_id = last_column_id
        self._copied = pa.scalar(copied_ms * 1000, pa.timestamp("us", "UTC"))
        self._infers = infers
        self._null_fields: set[str] = set()  # They have only been null, so their type is still unknown.
        self._use(schema)

    def build(self, records: pa.RecordBatch) -> pa.RecordBatch:
        """Return a row for each record of a batch from `BatchReader`."""
        values = records["value"].to_numpy(zero_copy_only=False).tolist()
        if self._infers and not self._columns:
            self._add_columns(values)
        structs, errors = self._decode(values)
        if self._infers and errors and self._add_columns(values[index] for index in errors):
            structs, errors = self._decode(values)
        arrays = self._value_arrays(structs, errors)
        self.errors += len(errors)
        arrays |= {f"_{name}": records[name] for name in ("offset", "time", "key")}
        arrays["_topic_partition"] = records["partition"]
        arrays["_tombstone"] = records["value"].is_null()
        arrays["_error"] = _sparse_array(errors, len(values), pa.large_string())
        arrays["_raw"] = _sparse_array({index: values[index] for index in errors}, len(values), pa.large_binary())
        arrays["_copied"] = pa.repeat(self._copied, len(values))
        return pa.RecordBatch.from_arrays([arrays[name] for name in self._arrow.names], schema=self._arrow)

    def _use(self, schema: Schema) -> None:
        self.schema = schema
        self._arrow = schema_to_pyarrow(schema)
        self._columns = columns_of(schema)
        annotations = {column.name: _annotation(column) for column in self._columns}
        annotations |= dict.fromkeys(self._null_fields - annotations.keys())
        fields = [
            (f"f{number}", annotation, msgspec.field(default=None, name=name))
            for number, (name, annotation) in enumerate(annotations.items())
        ]
        struct = msgspec.defstruct("Value", fields, forbid_unknown_fields=self._infers, gc=False)
        self._decoder = msgspec.json.Decoder(struct)
        self._empty = struct()

    def _decode(self, values: Sequence[bytes | None]) -> tuple[list[Any], dict[int, str]]:
        structs, errors = _map_all(self._decoder.decode, values, self._empty)
        return structs, {index: error for index, error in errors.items() if values[index] is not None}

    def _add_columns(self, values: Iterable[bytes | None]) -> bool:
        """Add columns for the unknown fields of these values, and return whether any field was new."""
        null_fields = len(self._null_fields)
        added = infer_columns(self._objects(values), self._columns)
        if not added and len(self._null_fields) == null_fields:
            return False
        self._use(with_columns(self.schema, added, self._last_column_id))
        return True

    def _objects(self, values: Iterable[bytes | None]) -> Iterator[dict[str, Any]]:
        """Yield the values that are JSON objects, and note their null fields."""
        for value in filter(None, values):
            try:
                fields = msgspec.json.decode(value, type=dict)
            except _MISFITS:
                continue  # It becomes an error row.
            for name in [name for name in fields if fields[name] is None and name not in self._null_fields]:
                if len(self._null_fields) < INFERRED_COLUMNS_MAX and not name_problem(name, ()):
                    self._null_fields.add(name)
            yield fields

    def _value_arrays(self, structs: Sequence[Any], errors: dict[int, str]) -> dict[str, pa.Array]:
        """Return the array of each column. A row with a cell that cannot be converted is emptied, and added to `errors`."""
        columns = {}
        failed: dict[int, str] = {}
        for number, column in enumerate(self._columns):
            cells = list(map(attrgetter(f"f{number}"), structs))
            if convert := _converter(column, self._arrow.field(column.name).type):
                cells, failures = _map_all(convert, cells, None)
                failed |= {index: f"{reason} - at `$.{column.name}`" for index, reason in failures.items()}
            columns[column.name] = cells
        for cells in columns.values():
            for index in failed:
                cells[index] = None
        errors |= failed
        return {name: pa.array(cells, self._arrow.field(name).type) for name, cells in columns.items()}


def _map_all(function: Callable[[Any], Any], items: Sequence[Any], fallback: Any) -> tuple[list[Any], dict[int, str]]:
    """Apply a function to all items. Return the results, with `fallback` where it failed, and the errors by index."""
    results: list[Any] = []
    errors = {}
    remaining = map(function, items)
    while len(results) < len(items):
        try:
            results.extend(remaining)  # This loop runs in C. After an error, the results so far stay and `map` continues.
        except _MISFITS as error:
            errors[len(results)] = str(error)[:_ERROR_CHARACTERS_MAX]
            results.append(fallback)
    return results, errors


def _sparse_array(cells: dict[int, Any], length: int, kind: pa.DataType) -> pa.Array:
    return pa.array(list(map(cells.get, range(length))), kind) if cells else pa.nulls(length, kind)


def _annotation(column: Column) -> Any:
    try:
        return _ANNOTATIONS[column.type.partition("(")[0]]
    except KeyError:
        raise TableError(f"a sink cannot fill the column {column.name} of type {column.type}: drop that column") from None


def _converter(column: Column, kind: pa.DataType) -> Callable[[Any], Any] | None:
    """Return the function that makes a decoded value fit its column, or None if msgspec's validation is enough."""
    if pa.types.is_decimal(kind):
        return partial(_rounded, Context(kind.precision, ROUND_HALF_UP), Decimal(1).scaleb(-kind.scale))
    if column.type == "timestamp":
        return _in_utc
    return _json_text if column.type == "json" else None


def _rounded(context: Context, step: Decimal, value: Decimal | None) -> Decimal | None:
    if value is None:
        return None
    if value.is_finite():
        with suppress(InvalidOperation):
            return context.quantize(value, step)
    raise ValueError(f"Expected a number of at most {context.prec} digits")


def _in_utc(value: datetime | int | None) -> datetime | None:
    if isinstance(value, int):
        return _EPOCH + timedelta(milliseconds=value)
    return value.astimezone(UTC) if value and value.tzinfo else value  # Arrow takes a time without a zone for UTC.


def _json_text(value: msgspec.Raw | None) -> str | None:
    text = "null" if value is None else str(value, "utf-8")
    return None if text == "null" else text
