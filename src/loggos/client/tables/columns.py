"""The columns of a sink's table: their types, how they are declared or inferred, and how they are added (rule S7)."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pyiceberg import types
from pyiceberg.schema import Schema

from loggos.client.tables.pointers import TableError
from loggos.client.tables.summary import JSON_DOC, type_name

INFERRED_COLUMNS_MAX: Final = 200  # or records that use data as field names would add columns without end
_DECIMAL_DIGITS_MAX: Final = 38  # Iceberg's limit
_NAME: Final = re.compile(r'[^"\\]{1,128}')  # msgspec cannot match a name that JSON must escape
_DECLARATION: Final = re.compile(r'\s*(?:"([^"]+)"|([^\s,"]+))\s+(\w+(?:\s*\([^)]*\))?)\s*(?:,\s*|$)')
_DECIMAL: Final = re.compile(r"(?:decimal|numeric)\(([0-9]{1,2}),([0-9]{1,2})\)")
_TYPES: Final = {
    "boolean": types.BooleanType(),
    "int": types.IntegerType(),
    "bigint": types.LongType(),
    "double": types.DoubleType(),
    "text": types.StringType(),
    "date": types.DateType(),
    "timestamp": types.TimestamptzType(),
    "json": types.StringType(),
}
_ALIASES: Final = {
    "bool": "boolean",
    "integer": "int",
    "long": "bigint",
    "float": "double",
    "string": "text",
    "varchar": "text",
    "timestamptz": "timestamp",
}
_INFERRED: Final = {bool: "boolean", int: "bigint", float: "double", str: "text", list: "json", dict: "json"}
_HUGE_INTEGER: Final = f"decimal({_DECIMAL_DIGITS_MAX},0)"  # Half of all unsigned 64-bit hashes exceed a bigint.
# The specification's metadata columns. Spark refuses to read a table's own column with such a name.
_RESERVED: Final = frozenset({"_file", "_pos", "_deleted", "_spec_id", "_partition", "_row_id", "_last_updated_sequence_number"})
# Arrow's scanner adds these columns to every file, so pyiceberg cannot read a file that already has one.
_SCANNER_COLUMNS: Final = frozenset({"__filename", "__fragment_index", "__batch_index", "__last_in_fragment"})
PARTITION_FIELD: Final = "_copied_day"  # Iceberg's Java library rejects a partition field that has the name of another column.

RECORD_SCHEMA: Final = Schema(
    types.NestedField(1, "_topic_partition", types.IntegerType(), doc="The record's partition"),
    types.NestedField(2, "_offset", types.LongType(), doc="The record's offset"),
    types.NestedField(3, "_time", types.TimestamptzType(), doc="The record's timestamp"),
    types.NestedField(4, "_key", types.BinaryType(), doc="The record's key"),
    types.NestedField(5, "_tombstone", types.BooleanType(), doc="Whether the record is a tombstone"),
    types.NestedField(6, "_error", types.StringType(), doc="Why the record's value does not fit the columns"),
    types.NestedField(7, "_raw", types.BinaryType(), doc="The record's value, if it does not fit"),
    types.NestedField(8, "_copied", types.TimestamptzType(), doc="When the sink copied the record"),
)
RECORD_COLUMNS: Final = frozenset(RECORD_SCHEMA.column_names)


class Column(NamedTuple):
    """A column that is filled from the JSON field of the same name. `type` is a name such as "bigint" or "decimal(9,2)"."""

    name: str
    type: str


def parse_columns(text: str) -> list[Column]:
    """Parse a declaration such as "id bigint, price decimal(9,2)". Raises TableError."""
    columns: list[Column] = []
    while text or not columns:
        found = _DECLARATION.match(text)
        if found is None:
            raise TableError(f'cannot read the columns at {text!r}: write names and types, such as "id bigint, item text"')
        kind = "".join(found[3].lower().split())
        column = Column(found[1] or found[2], _ALIASES.get(kind, kind))
        _check_name(column.name, columns)
        columns.append(_column_of(_field(column, 0)))
        text = text[found.end() :]
    return columns


def columns_of(schema: Schema) -> list[Column]:
    """Return the columns of a table that are filled from JSON fields."""
    return [_column_of(field) for field in schema.fields if field.name not in RECORD_COLUMNS]


def with_columns(schema: Schema, wanted: Sequence[Column], last_column_id: int) -> Schema:
    """Return the schema with those of the `wanted` columns that it lacks. Raises TableError if one has another type."""
    existing = columns_of(schema)
    existing_types = {column.name: column.type for column in existing}
    added: list[Any] = []
    for column in wanted:
        if column.name not in existing_types:
            _check_name(column.name, existing)
            added.append(_field(column, max(last_column_id, schema.highest_field_id) + len(added) + 1))
        elif existing_types[column.name] != column.type:
            raise TableError(
                f"column {column.name} is {existing_types[column.name]}, and cannot become {column.type}: "
                "keep its type, or copy the topic into a new table with --table"
            )
    if not added:
        return schema
    return Schema(*sorted([*schema.fields, *added], key=lambda field: field.name in RECORD_COLUMNS))


def infer_columns(objects: Iterable[Mapping[str, Any]], existing: Sequence[Column]) -> list[Column]:
    """Return columns for the fields of JSON objects that have none. The most common type wins, so one bad record does not."""
    known = {column.name for column in existing}
    seen: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for fields in objects:
        for name, value in fields.items():
            if value is not None and name not in known:
                seen[name][_inferred_type(value)] += 1
    columns = list(existing)
    for name, counts in sorted(seen.items(), key=lambda item: -item[1].total()):
        if counts["double"]:
            counts["double"] += counts.pop("bigint", 0) + counts.pop(_HUGE_INTEGER, 0)
        elif counts[_HUGE_INTEGER]:
            counts[_HUGE_INTEGER] += counts.pop("bigint", 0)
        if len(columns) < INFERRED_COLUMNS_MAX and not name_problem(name, columns):
            columns.append(Column(name, counts.most_common(1)[0][0]))
    return columns[len(existing) :]


def _inferred_type(value: Any) -> str:
    is_huge = type(value) is int and not -(2**63) <= value < 2**63 and abs(value) < 10**_DECIMAL_DIGITS_MAX
    return _HUGE_INTEGER if is_huge else _INFERRED[type(value)]


def name_problem(name: str, existing: Sequence[Column]) -> str:
    """Return why a further column cannot have this name, or "" if it can."""
    if not _NAME.fullmatch(name) or not name.isprintable():
        return "a name has 1 to 128 printable characters, and no quote or backslash"
    if name.lower() in RECORD_COLUMNS:
        return "the sink fills a column of that name"
    if name.lower() in _RESERVED:
        return "Iceberg reserves that name for a metadata column"
    if name in _SCANNER_COLUMNS or name == PARTITION_FIELD:
        return "pyiceberg or Spark could not read a table with a column of that name"
    if any(name.lower() == column.name.lower() for column in existing):
        return "another column has that name, and SQL ignores case"
    return ""


def _check_name(name: str, existing: Sequence[Column]) -> None:
    if problem := name_problem(name, existing):
        raise TableError(f"cannot add the column {name!r}: {problem}")


def _column_of(field: Any) -> Column:
    return Column(field.name, type_name(str(field.field_type), field.doc))


def _field(column: Column, field_id: int) -> Any:
    if decimal := _DECIMAL.fullmatch(column.type):
        digits, scale = map(int, decimal.groups())
        if not max(scale, 1) <= digits <= _DECIMAL_DIGITS_MAX:
            raise TableError(f"{column.type} is not valid: give 1 to {_DECIMAL_DIGITS_MAX} digits, and at most as many decimals")
        return types.NestedField(field_id, column.name, types.DecimalType(digits, scale))
    if column.type not in _TYPES:
        raise TableError(f"column {column.name} has the unknown type {column.type}: use {', '.join(_TYPES)} or decimal(P,S)")
    return types.NestedField(field_id, column.name, _TYPES[column.type], doc=JSON_DOC if column.type == "json" else None)
