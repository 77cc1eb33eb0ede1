"""Reads what the footers of Parquet files say about their columns, and DuckDB's types leave out."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from loggos.analytics.sql.listing import for_duckdb, from_duckdb

_ARROW_SCHEMAS: Final = "SELECT value, list(file_name) FROM parquet_kv_metadata(?) WHERE key = 'ARROW:schema' GROUP BY value"
_DURATION: Final = re.compile(r"duration\[\w+\]")


def dotted_names(elements: Sequence[tuple[str, int | None]]) -> list[str]:
    """Return the full name of each column and member. `elements` are a schema's names and numbers of children, depth first."""
    remaining = iter(elements)

    def below(prefix: str, count: int | None) -> Iterator[str]:
        for _ in range(count or 0):
            name, children = next(remaining)
            yield prefix + name
            yield from below(f"{prefix}{name}.", children)

    _, columns = next(remaining)
    return list(below("", columns))


def duration_units(database: Any, paths: Sequence[str]) -> dict[str, dict[str, str]]:
    """Return the Arrow types of the durations in each file, by column.

    Parquet has no durations. pandas, Polars and pyarrow store them as integers, whose unit is only in the file's Arrow schema.
    """
    units: dict[str, dict[str, str]] = {}
    for encoded, files in database.execute(_ARROW_SCHEMAS, [list(map(for_duckdb, paths))]).fetchall():
        units.update(dict.fromkeys(map(from_duckdb, files), units_in(encoded)))
    return units


def units_in(arrow_schema: bytes) -> dict[str, str]:
    """Return the Arrow types of the durations, by column, given the value of a footer's key "ARROW:schema"."""
    try:
        schema = pa.ipc.read_schema(pa.py_buffer(base64.b64decode(arrow_schema)))
    except (ValueError, OSError, pa.ArrowException):  # Without a valid Arrow schema, the integers have no unit.
        return {}
    units = {field.name: ", ".join(_DURATION.findall(str(field.type))) for field in schema}
    return {name: unit for name, unit in units.items() if unit}
