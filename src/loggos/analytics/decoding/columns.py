"""Declared columns, such as "id bigint from after.id, at timestamp(us)". This module needs no optional package."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from loggos.base.errors import ClientError

Path = tuple[str, ...]

DECIMAL_DIGITS_MAX: Final = 38  # the limit of Iceberg and of DuckDB
SUGGESTION: Final = ": did you mean "  # In a warning about a column, keys from the records follow this.
_TYPES: Final = ("boolean", "int", "bigint", "double", "text", "date", "time", "timestamp", "json")
_ALIASES: Final = {
    "bool": "boolean",
    "integer": "int",
    "long": "bigint",
    "float": "double",
    "numeric": "decimal",
    "string": "text",
    "varchar": "text",
    "timestamptz": "timestamp",
}
_CLOCK_UNITS: Final = ("s", "ms", "us", "ns")
UNITS: Final = {"timestamp": _CLOCK_UNITS, "time": _CLOCK_UNITS, "date": ("days", *_CLOCK_UNITS)}
_QUOTED: Final = r'"(?:[^"]|"")*"'
_KEY: Final = rf'(?:{_QUOTED}|[^\s,".]+)'
_DECLARATION: Final = re.compile(
    rf'\s*(?P<name>{_QUOTED}|[^\s,"]+)\s+(?P<type>\w+(?:\s*\([^)]*\))?)'
    rf"(?:\s+from\s+(?P<path>{_KEY}(?:\.{_KEY})*))?\s*(?:,\s*|$)",
    re.IGNORECASE,
)
_DECIMAL: Final = re.compile(r"decimal\(([0-9]{1,2}),([0-9]{1,2})\)")


class ColumnError(ClientError):
    """A declaration of columns is not valid."""


class Column(NamedTuple):
    """A column that is filled from the field at `path`, or else from the field of its name.

    `type` is a name such as "bigint" or "decimal(9,2)". `unit` is what a number counts in a date, time or timestamp.
    An `inferred` column never rounds a number.
    """

    name: str
    type: str
    path: Path = ()
    unit: str = ""
    inferred: bool = False

    @property
    def is_exact(self) -> bool:
        """Whether keys must match in case. Only a declared name without a path ignores it."""
        return self.inferred or bool(self.path)


def parse_columns(text: str) -> list[Column]:
    """Parse a declaration such as "id bigint from after.id, price decimal(9,2), born date(days)". Raises ColumnError."""
    columns: dict[str, Column] = {}
    while text or not columns:
        found = _DECLARATION.match(text)
        name = _unquote(found["name"]) if found else ""
        if found is None or not name:
            raise ColumnError(f'cannot read the columns at {text!r}: write names and types, such as "id bigint, item text"')
        if name.lower() in columns:
            raise ColumnError(f"cannot add the column {name!r}: another column has that name, and SQL ignores case")
        type_name, unit = parse_type(found["type"], name)
        path = tuple(map(_unquote, re.findall(_KEY, found["path"] or "")))
        columns[name.lower()] = Column(name, type_name, path, unit)
        text = text[found.end() :]
    return list(columns.values())


def parse_type(text: str, column: str) -> tuple[str, str]:
    """Return the type and the unit in a text such as "timestamp(us)". Raises ColumnError, which names `column`."""
    name, _, argument = "".join(text.lower().split()).removesuffix(")").partition("(")
    name = _ALIASES.get(name, name)
    if size := decimal_size(f"{name}({argument})"):
        digits, scale = size
        if not max(scale, 1) <= digits <= DECIMAL_DIGITS_MAX:
            raise ColumnError(f"{text} is not valid: give 1 to {DECIMAL_DIGITS_MAX} digits, and at most as many decimals")
        return f"decimal({digits},{scale})", ""
    if name not in _TYPES or (argument and name not in UNITS):
        raise ColumnError(f"column {column} has the unknown type {text}: use {', '.join(_TYPES)} or decimal(P,S)")
    unit = argument.replace("µ", "u")
    if unit and unit not in UNITS[name]:
        raise ColumnError(f"column {column} has the unknown unit {argument}: use one of {', '.join(UNITS[name])}")
    return name, unit


def decimal_size(type_name: str) -> tuple[int, int] | None:
    """Return the precision and the scale of a decimal type, or None for another type."""
    found = _DECIMAL.fullmatch(type_name)
    return (int(found[1]), int(found[2])) if found else None


def format_columns(columns: Iterable[Column]) -> str:
    """Return the declaration that `parse_columns` reads as these columns."""
    return ", ".join(map(_declaration, columns))


def _declaration(column: Column) -> str:
    unit = f"({column.unit})" if column.unit else ""
    source = f" from {'.'.join(map(_quote, column.path))}" if column.path else ""
    return f"{_quote(column.name)} {column.type}{unit}{source}"


def _quote(name: str) -> str:
    return name if name.isidentifier() else '"' + name.replace('"', '""') + '"'


def _unquote(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name
