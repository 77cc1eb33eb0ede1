"""Infers columns from a sample of JSON values, and writes the SQL that extracts them.

A field has the type that most of its sampled values have. A value that does not fit becomes NULL and is reported through the SQL
function MISFIT, so one odd record neither fails a query nor changes a sum unnoticed. DuckDB's `json_transform` would round 1.6 to
2 in a column of integers. All fields are extracted by one call, so a record is not parsed once per column.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from loggos.client.sql.statements import quote_name, quote_text

MISFIT: Final = "loggos_misfit"  # takes a warning and the value, and returns true
FIELDS_MAX: Final = 200  # the most frequent ones; every field costs time for every record
STRUCT_FIELDS_MAX: Final = 32  # an object with more keys is probably a map, and stays JSON
STRUCT_DEPTH_MAX: Final = 3  # deeper objects stay JSON, which bounds the recursion
_KINDS: Final[tuple[type, ...]] = (dict, list, float, bool, str)  # the earlier one wins a tie


def parse_objects(values: Iterable[bytes]) -> list[dict[str, Any]]:
    """Return those of `values` that are JSON objects, decoded."""
    objects = []
    for value in values:
        with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            objects.append(msgspec.json.decode(value, type=dict))
    return objects


class JsonColumns:
    """The columns for the fields of the sampled `objects` of `table`. A field with a `reserved` name gets the prefix `value_`.

    `expressions` has the SQL of each column, by name. It refers to a column `fields`, which `extraction` computes from `value`.
    """

    def __init__(self, table: str, objects: Sequence[dict[str, Any]], reserved: Iterable[str]) -> None:
        self._table = table
        self._pointers: list[str] = []
        self.expressions = self._members(objects, (), set(reserved))
        pointers = ", ".join(map(quote_text, self._pointers))
        self.extraction = f"CASE WHEN json_valid(value) THEN json_extract_string(value, [{pointers}]) END" if pointers else "NULL"

    def _members(self, objects: Sequence[dict[str, Any]], path: tuple[str, ...], taken: set[str]) -> dict[str, str]:
        values: dict[str, list[Any]] = defaultdict(list)
        for each in objects:
            for key, value in each.items():
                values[key].append(value)
        frequent = set(sorted(values, key=lambda key: -len(values[key]))[:FIELDS_MAX])
        members = {}
        for key in values:
            if key in frequent and key and key.isprintable():
                name = key
                while name.lower() in taken:  # SQL's names ignore case
                    name = f"value_{name}"
                taken.add(name.lower())
                members[name] = self._expression(values[key], (*path, key))
        return members

    def _expression(self, values: list[Any], path: tuple[str, ...]) -> str:
        self._pointers.append(_pointer(path))
        text = f"fields[{len(self._pointers)}]"
        counts = Counter(float if type(value) is int else type(value) for value in values if value is not None)
        kind = max(_KINDS, key=lambda each: counts[each]) if counts else str
        if kind is str:
            return text
        if kind is dict:
            return self._object(text, [value for value in values if type(value) is dict], path)
        expected, fits, converted = _conversion(text, kind, values)
        return f"CASE WHEN {fits} THEN {converted} {self._misfit(text, path, expected)} END"

    def _object(self, text: str, objects: list[dict[str, Any]], path: tuple[str, ...]) -> str:
        is_small = len({key for each in objects for key in each}) <= STRUCT_FIELDS_MAX
        is_within_limits = len(path) <= STRUCT_DEPTH_MAX and len(self._pointers) < FIELDS_MAX
        if is_small and is_within_limits and (members := self._members(objects, path, set())):
            packed = ", ".join(f"{quote_name(name)} := {expression}" for name, expression in members.items())
            return f"CASE WHEN starts_with({text}, '{{') THEN struct_pack({packed}) {self._misfit(text, path, 'an object')} END"
        return as_json(text)

    def _misfit(self, text: str, path: tuple[str, ...], expected: str) -> str:
        """Return the last branches of a CASE, which give NULL and report the field unless it is absent."""
        is_plain = len(path) == 1 and path[0].isidentifier()
        original = f"value->>{quote_text(path[0] if is_plain else _pointer(path))}"
        warning = f"{'.'.join(path)} in {self._table} is NULL where it is not {expected}: {original} has every value as text"
        return f"WHEN {text} IS NULL THEN NULL WHEN {MISFIT}({quote_text(warning)}, {text}) THEN NULL"


def as_json(text: str) -> str:
    """Return SQL that converts `text` to JSON. What is malformed becomes a JSON string, on which no JSON function fails."""
    return f"coalesce(TRY_CAST({text} AS JSON), to_json({text}))"


def _pointer(path: tuple[str, ...]) -> str:
    return "".join("/" + key.replace("~", "~0").replace("/", "~1") for key in path)  # RFC 6901


def _conversion(text: str, kind: type, values: list[Any]) -> tuple[str, str, str]:
    """Return the type of a field that is no object in words, SQL that checks `text` for it, and SQL that converts it."""
    if kind is bool:
        return "a boolean", f"{text} IN ('true', 'false')", f"{text} = 'true'"
    if kind is list:
        items = {type(item) for value in values if type(value) is list for item in value}
        array = f"TRY_CAST(TRY_CAST({text} AS JSON) AS {'VARCHAR' if items == {str} else 'JSON'}[])"
        return "an array", f"{array} IS NOT NULL", array
    number = f"TRY_CAST({text} AS DOUBLE)"
    if any(type(value) is float for value in values):
        return "a number", f"isfinite({number})", number
    is_huge = any(type(value) is int and value.bit_length() > 63 for value in values)
    integer = f"TRY_CAST({text} AS {'HUGEINT' if is_huge else 'BIGINT'})"
    return "an integer", f"{integer} = {number}", integer
