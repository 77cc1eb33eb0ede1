"""Reads two facts from Parquet footers that DuckDB's column types leave out: exact names, and the units of durations.

An SQL query over several files needs both to decide whether the files' columns can be combined.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from loggos.analytics.sql.file_access.listing import for_duckdb, from_duckdb

# Returns each distinct Arrow schema that is embedded in the files, with the files that have it.
_ARROW_SCHEMAS: Final = "SELECT value, list(file_name) FROM parquet_kv_metadata(?) WHERE key = 'ARROW:schema' GROUP BY value"
_DURATION: Final = re.compile(r"duration\[\w+\]")  # matches an Arrow type such as duration[ms]


def dotted_names(elements: Sequence[tuple[str, int | None]]) -> list[str]:
    """Return the full name of each column and nested member, such as "address" and "address.city".

    `elements` is a Parquet schema as the footer has it: the name and the number of children of each node, depth first.
    """
    remaining = iter(elements)

    def below(prefix: str, count: int | None) -> Iterator[str]:
        for _ in range(count or 0):
            name, children = next(remaining)
            yield prefix + name
            yield from below(f"{prefix}{name}.", children)

    # The first element is the root, whose children are the columns.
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
    import pyarrow as pa  # Most queries on Parquet files do without it, and start sooner.

    try:
        schema = pa.ipc.read_schema(pa.py_buffer(base64.b64decode(arrow_schema)))
    except (ValueError, OSError, pa.ArrowException):  # Without a valid Arrow schema, the integers have no unit.
        return {}
    # A nested column can contain several durations, whose types are joined into one text.
    units = {field.name: ", ".join(_DURATION.findall(str(field.type))) for field in schema}
    return {name: unit for name, unit in units.items() if unit}
