"""Infers columns from a sample of JSON values, and writes the SQL that extracts them.

A field has the type that most of its sampled values have. A value that does not fit becomes NULL and is reported through the SQL
function MISFIT, so one odd record neither fails a query nor changes a sum unnoticed. DuckDB's `json_transform` would round 1.6 to
2 in a column of integers. One call extracts many fields, so a record is not parsed once per column. The members of objects that
the statement does not name have a second call, which DuckDB drops unless something like `*` needs it.
"""

from __future__ import annotations

import json
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from loggos.client.sql.statements import quote_name, quote_text

MISFIT: Final = "loggos_misfit"  # takes a warning and the value, and returns true
FIELDS_MAX: Final = 200  # the most frequent ones; every field costs time for every record
STRUCT_FIELDS_MAX: Final = 32  # an object with more keys, most of them rare, is probably a map and stays JSON
STRUCT_DEPTH_MAX: Final = 3  # deeper objects stay JSON, which bounds the recursion
LIST_DEPTH_MAX: Final = 7  # likewise for arrays; enough for the points of a MultiPolygon in a GeoJSON FeatureCollection
_KEY_FUNCTIONS: Final = ("json_keys", "json_exists", "json_each", "json_tree")  # They tell an absent member from a null one.
_EXACT_DOUBLES: Final = 2**53  # below this, a double holds every integer
_ITEM: Final = ""  # in a path, any item of an array; a field without a name gets no column
_KINDS: Final[tuple[type, ...]] = (dict, list, float, bool, str)  # the earlier one wins a tie


def parse_values(values: Iterable[bytes]) -> list[Any]:
    """Return those of `values` that are JSON, decoded. Like DuckDB, this accepts the NaN that Python writes."""
    decoded = []
    for value in values:
        with suppress(ValueError, RecursionError):
            decoded.append(json.loads(value.decode()))
    return decoded


def objects_among(values: Iterable[Any]) -> list[dict[str, Any]]:
    """Return the objects among decoded JSON values."""
    return [value for value in values if type(value) is dict]


class JsonColumns:
    """The columns for the fields of the sampled `objects` of `table`. A field with a `reserved` name gets the prefix `value_`.

    `expressions` has the SQL of each column, by name. It refers to the columns that `extractions` compute from `value`.
    `words` are those of the statement.
    """

    def __init__(self, table: str, objects: Sequence[dict[str, Any]], reserved: Iterable[str], words: Collection[str]) -> None:
        self._table = table
        self._words = words
        self._seems_to_select_all = "select" not in words or ("*" in words and "count" not in words)  # affects only the speed
        self._pointers: dict[tuple[str, str], list[str]] = defaultdict(list)  # by the columns to extract from and into
        self._field_count = 0
        self._hidden: dict[str, str] = {}  # the column of each field with a reserved name
        self._untyped: dict[tuple[str, ...], set[str]] = {}  # the keys of each object that stays JSON
        self.expressions = self._members("value", objects, (), set(reserved))
        self.extractions = [
            f"CASE WHEN json_valid({source}) THEN json_extract_string({source}, [{', '.join(pointers)}]) END AS {column}"
            for (source, column), pointers in self._pointers.items()
        ]

    def query(self, columns: Mapping[str, str], rows: str) -> str:
        """Return the query that selects `columns`, which may include `expressions`, from `rows`."""
        selected = ", ".join(f"{expression} AS {quote_name(name)}" for name, expression in columns.items())
        return f"SELECT {selected} FROM (SELECT {', '.join(['*', *self.extractions])} FROM {rows})"

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each hidden or untyped field that the statement seems to use."""
        words = self._words
        for key, name in self._hidden.items():
            is_used_as_json = key == "value" and "->" in words
            if key in words and name.lower() not in words and not is_used_as_json:
                yield f"{key} in {self._table} is the record's {key}: the JSON field of that name is {name}"
        for path, keys in self._untyped.items():
            if all(key == _ITEM or key.lower() in words for key in path):
                for key in sorted(key for key in keys if key.lower() in words):
                    yield (
                        f"{_dotted((*path, key))} in {self._table} is JSON, which is compared as text: "
                        f"read it with ->>{quote_text(key)}, and cast a number"
                    )

    def _members(self, text: str, objects: Sequence[dict[str, Any]], path: tuple[str, ...], taken: set[str]) -> dict[str, str]:
        values: dict[str, list[Any]] = defaultdict(list)
        for each in objects:
            for key, value in each.items():
                values[key].append(value)
        usable = [key for key in values if key and key.isprintable()]
        names = _column_names(sorted(usable, key=lambda key: -len(values[key]))[:FIELDS_MAX], set(taken))
        self._hidden |= {key.lower(): name for key, name in names.items() if key.lower() in taken}
        paths = {key: (*path, key) for key in values if key in names}
        return {names[key]: self._expression(self._field(text, paths[key]), values[key], paths[key]) for key in paths}

    def _field(self, parent: str, path: tuple[str, ...]) -> str:
        """Return SQL for the text of a field, given that for its object."""
        self._field_count += 1
        if _ITEM in path:
            return f"json_extract_string(TRY_CAST({parent} AS JSON), {quote_text(_pointer(path[-1:]))})"
        source, column, pointer = self._locate(path)
        pointers = self._pointers[source, column]
        pointers.append(quote_text(pointer))
        return f"{column}[{len(pointers)}]"

    def _locate(self, path: tuple[str, ...]) -> tuple[str, str, str]:
        """Return the column that holds a field, the column to extract it into, and its JSON pointer."""
        is_expected = len(path) == 1 or path[0].lower() in self._words or self._seems_to_select_all
        return "value", "fields" if is_expected else "other_fields", _pointer(path)

    def _original(self, path: tuple[str, ...]) -> str:
        """Return the SQL with which a user reads a field as text."""
        is_plain = len(path) == 1 and path[0].isidentifier()
        return f"value->>{quote_text(path[0] if is_plain else _pointer(path))}"

    def _checks_members(self) -> bool:
        """Return whether to parse objects again, to report members that their structs lack. `->>` takes those for NULL."""
        return any(word == "->" or "json" in word.split("_") for word in self._words)

    def _expression(self, text: str, values: list[Any], path: tuple[str, ...]) -> str:
        counts = Counter(float if type(value) is int else type(value) for value in values if value is not None)
        if not counts:
            report = self._report(text, path, "has numbers but is text, because the sample has none; cast it to compare them")
            return f"CASE WHEN TRY_CAST({text} AS DOUBLE) IS NULL THEN {text} WHEN {report} THEN {text} END"
        kind = max(_KINDS, key=lambda each: counts[each])
        if kind is str:
            return text
        if kind is dict:
            return self._object(text, objects_among(values), path)
        if kind is list:
            return self._array(text, [item for value in values if type(value) is list for item in value], path)
        if kind is float and any(type(value) is float and math.isfinite(value) for value in values):
            return self._double(text, path)
        expected, fits, converted = _conversion(text, kind, values)
        return f"CASE WHEN {fits} THEN {converted} {self._misfit(text, path, expected)} END"

    def _object(self, text: str, objects: list[dict[str, Any]], path: tuple[str, ...]) -> str:
        keys = {key for each in objects for key in each}
        mean_size = sum(map(len, objects)) / len(objects)
        is_record = len(keys) <= max(STRUCT_FIELDS_MAX, min(2 * mean_size, FIELDS_MAX))
        is_within_limits = len(path) <= STRUCT_DEPTH_MAX and self._field_count < FIELDS_MAX
        if is_record and is_within_limits and (members := self._members(text, objects, path, set())):
            packed = ", ".join(f"{quote_name(name)} := {expression}" for name, expression in members.items())
            is_object = f"starts_with({text}, '{{')"
            if self._checks_members():
                known = ", ".join(quote_text(key) for key in sorted(keys) if key and key.isprintable())
                is_complete = f"list_has_all([{known}], json_keys(TRY_CAST({text} AS JSON)))"
                report = self._report(text, path, "lacks the fields that are not in the sample")
                is_object = f"CASE WHEN {is_object} THEN if({is_complete}, true, {report}) END"
            if path[0].lower() in self._words and any(name in self._words for name in _KEY_FUNCTIONS):
                has_all = f"len(json_keys(TRY_CAST({text} AS JSON))) >= {len(members)}"
                report = self._report(text, path, "is a struct, which also has the keys that a record lacks")
                is_object = f"CASE WHEN {is_object} THEN if({has_all}, true, {report}) END"
            return f"CASE WHEN {is_object} THEN struct_pack({packed}) {self._misfit(text, path, 'an object')} END"
        self._untyped[path] = keys
        return as_json(text)

    def _array(self, text: str, items: list[Any], path: tuple[str, ...]) -> str:
        """Return SQL for a list whose items have a type. As JSON they would be compared as text, with 9 after 10."""
        if len(path) > LIST_DEPTH_MAX:
            report = self._report(text, path, "is JSON, so its first item is [0] and len counts characters")
            return f"CASE WHEN {report} THEN {as_json(text)} END"
        item = f"item{len(path)}"
        converted = self._expression(item, items, (*path, _ITEM))
        array = f"list_transform(json_extract_string({text}, '$[*]'), lambda {item}: {converted})"
        is_array = f"starts_with({text}, '[') AND json_valid({text})"
        return f"CASE WHEN {is_array} THEN {array} {self._misfit(text, path, 'an array')} END"

    def _double(self, text: str, path: tuple[str, ...]) -> str:
        number = f"TRY_CAST({text} AS DOUBLE)"
        is_rounded = f"regexp_full_match({text}, '-?[0-9]+') AND printf('%.0f', {number}) <> {text}"
        report = self._report(text, path, "has integers that a double rounds")
        return (
            f"CASE WHEN abs({number}) < {_EXACT_DOUBLES} THEN {number} WHEN {is_rounded} THEN if({report}, {number}, NULL) "
            f"WHEN isfinite({number}) THEN {number} {self._misfit(text, path, 'a number')} END"
        )

    def _misfit(self, text: str, path: tuple[str, ...], expected: str) -> str:
        """Return the last branches of a CASE, which give NULL and report the field unless it is absent."""
        return f"WHEN {text} IS NULL THEN NULL WHEN {self._report(text, path, f'is NULL where it is not {expected}')} THEN NULL"

    def _report(self, text: str, path: tuple[str, ...], problem: str) -> str:
        """Return SQL that warns about a field, and is true."""
        outer = path[: path.index(_ITEM)] if _ITEM in path else path
        warning = f"{_dotted(path)} in {self._table} {problem}: {self._original(outer)} has every value as text"
        return f"{MISFIT}({quote_text(warning)}, {text})"


class StoredJsonColumns(JsonColumns):
    """The typed columns for fields that are each stored as JSON text in a column of their name, as in an Iceberg table.

    `raw_names` has the name under which a user reads each column's text.
    """

    def __init__(
        self, table: str, objects: Sequence[dict[str, Any]], raw_names: Mapping[str, str], words: Collection[str]
    ) -> None:
        self._raw_names = raw_names
        super().__init__(table, objects, (), words)

    def _locate(self, path: tuple[str, ...]) -> tuple[str, str, str]:
        return quote_name(path[0]), quote_name(f"loggos_fields_{path[0]}"), _pointer(path[1:])

    def _original(self, path: tuple[str, ...]) -> str:
        name = self._raw_names[path[0]]
        column = name if name.isidentifier() else quote_name(name)
        return f"{column}->>{quote_text(_pointer(path[1:]))}" if path[1:] else column

    def _checks_members(self) -> bool:
        return True  # Unlike a topic's `value`, the text is not part of `*`, so an export would lose those members unnoticed.


def _column_names(keys: list[str], taken: set[str]) -> dict[str, str]:
    """Return a name for each key. SQL ignores case, so an earlier key keeps its name, and a later one gets a prefix."""
    own_names = {key.lower() for key in keys}
    names = {}
    for key in keys:
        name = key
        while name.lower() in taken or (name != key and name.lower() in own_names):
            name = f"value_{name}"
        taken.add(name.lower())
        names[key] = name
    return names


def as_json(text: str) -> str:
    """Return SQL that converts `text` to JSON. What is malformed becomes a JSON string, on which no JSON function fails."""
    return f"coalesce(TRY_CAST({text} AS JSON), to_json({text}))"


def _dotted(path: tuple[str, ...]) -> str:
    return "".join("[]" if key == _ITEM else f".{key}" for key in path)[1:]


def _pointer(path: tuple[str, ...]) -> str:
    return "".join("/" + key.replace("~", "~0").replace("/", "~1") for key in path)  # RFC 6901


def _conversion(text: str, kind: type, values: list[Any]) -> tuple[str, str, str]:
    """Return the type of a boolean or integer field in words, SQL that checks `text` for it, and SQL that converts it."""
    if kind is bool:
        return "a boolean", f"{text} IN ('true', 'false')", f"{text} = 'true'"
    number = f"TRY_CAST({text} AS DOUBLE)"
    is_huge = any(type(value) is int and value.bit_length() > 63 for value in values)
    integer = f"TRY_CAST({text} AS {'HUGEINT' if is_huge else 'BIGINT'})"
    return "an integer", f"{integer} = {number}", integer
