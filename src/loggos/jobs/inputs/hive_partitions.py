"""Hive partitioning: the columns of a Parquet table that are stored in directory names, as in sales/year=2025/part-0.parquet."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import unquote

from loggos.jobs.records import PartitionColumn

_NULL: Final = "__HIVE_DEFAULT_PARTITION__"
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,17}")  # fits 64 bits; "007" stays text, as a number it would lose its zeros


def partition_columns(paths: Sequence[str]) -> list[tuple[PartitionColumn, ...]]:
    """Return the Hive partition columns of each file, from its path below the table's directory, such as year=2025/a.parquet.

    All files get the same columns with the same types. A column is an integer if all its values are, and text otherwise.
    """
    found = [_values(path) for path in paths]
    is_integer: dict[str, bool] = {}
    for values in found:
        for name, value in values.items():
            is_integer[name] = is_integer.get(name, True) and (value is None or _INTEGER.fullmatch(value) is not None)
    return [tuple(_column(name, values.get(name), is_integer[name]) for name in is_integer) for values in found]


def _values(path: str) -> dict[str, str | None]:
    folders = [folder.partition("=") for folder in path.split("/")[:-1]]
    return {unquote(name): None if value == _NULL else unquote(value) for name, equals, value in folders if name and equals}


def _column(name: str, value: str | None, is_integer: bool) -> PartitionColumn:
    return PartitionColumn(name, int(value) if is_integer and value is not None else value, is_integer)
