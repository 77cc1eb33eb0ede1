"""Proves that JSON Lines are regular, so that DuckDB's much faster reader returns the columns and values that JsonOrigin would.

One regular expression matches whole chunks of records. It has the keys so far, in their order, and the spellings of each one's
values. Only the lines that do not match are parsed, to add keys and spellings. Every spelling therefore has a witness in the
file, and a field has a type only if decoding/shapes.py and json_times.py give that type to any values with its spellings.
The exception is a fraction with more than 15 digits, which long_fractions.py checks one by one.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from graphlib import CycleError, TopologicalSorter
from itertools import compress, islice
from operator import not_
from typing import Any, Final, NamedTuple

import msgspec

from loggos.analytics.sql.language.statements import quote_name
from loggos.analytics.sql.text_files.chunks import (
    DATE,
    TIMESTAMP,
    TIMESTAMPTZ,
    Irregular,
    search,
    search_each,
    unusual,
    whole_lines,
)
from loggos.analytics.sql.text_files.column_uses import Use, Uses
from loggos.analytics.sql.text_files.long_fractions import are_doubles, selection_of
from loggos.analytics.sql.text_files.lookalikes import NO_LOOKALIKE_START
from loggos.base.errors import InputError

_KEYS_MAX: Final = 250  # at all levels. An object with more than 256 may be a map.
_DEPTH_MAX: Final = 6  # Each array doubles the expression for its items.
_PATTERN_CHARS_MAX: Final = 50_000  # RE2 becomes very slow if its automaton does not fit its memory.
_ROUNDS_MAX: Final = 300  # of widening, each of which compiles the expression
_LINES_AT_ONCE: Final = 50  # that are parsed in one round

_CHARACTERS: Final = r'(?:[^"\\\x00-\x1f]|\\[^\n])*'  # DuckDB checks the escapes.
_WITHOUT_DIGITS: Final = r'(?:[^"\\\x00-\x1f0-9\xef]|\\["\\/bfnrt]|\\u(?:00[a-fA-F]|0[1-9a-fA-F][0-9a-fA-F]|[1-9a-eA-E]\w\w)\w)*'
_UP_TO_15_DIGITS: Final = "|".join(rf"\d{{{more}}}\.\d{{1,{14 - more}}}" for more in range(14))  # with the one before
_ANY_SCALAR: Final = rf'"{_CHARACTERS}"|-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?|true|false|null'


class _Spelling(NamedTuple):
    """The values of one JSON `kind` whose text matches `pattern`."""

    kind: str
    pattern: str


class _Number(str):
    """The text of a JSON number."""


_BOOLEAN: Final = _Spelling("boolean", "true|false")
_INTEGER: Final = _Spelling("number", r"0|-?[1-9]\d{0,14}")
_LONG_INTEGER: Final = _Spelling("number", r"-?(?:[1-9]\d{15,17}|[1-8]\d{18})")
# A double keeps any 15 digits. Whether it keeps more depends on the number, which no regular expression can judge.
_FRACTIONS: Final = (
    _Spelling("number", r"-?(?:0|[1-9]\d{0,8})\.\d{1,6}"),  # far smaller as an automaton than the next
    _Spelling("number", rf"-?(?:0\.0{{0,5}}\d{{1,15}}|[1-9](?:{_UP_TO_15_DIGITS}|(?:\.\d{{1,14}})?[eE][-+]?\d\d?))"),
)
_LONG_FRACTION: Final = _Spelling("number", r"-?(?:0|[1-9]\d*)\.\d+(?:[eE][-+]?\d\d?)?")
_DATE: Final = _Spelling("text", f'"{DATE}"')
_TIMESTAMP: Final = _Spelling("text", f'"{TIMESTAMP}"')
_TIMESTAMPTZ: Final = _Spelling("text", f'"{TIMESTAMPTZ}"')
# Every reading of json_times.py begins like this, and no IP address does.
_MAYBE_TIME: Final = _Spelling("text", rf'"\d{{1,4}}(?:[-/:]|[. ](?:\d\d?[-/. ]\d{{4}}|[A-Za-z]|\\u)){_CHARACTERS}"')
_TEXT: Final = _Spelling("text", f'"{_CHARACTERS}"')
_WORD: Final = _Spelling("text", f'"(?:{_WITHOUT_DIGITS}|(?:{NO_LOOKALIKE_START}){_CHARACTERS})"')
_TYPED: Final = (_BOOLEAN, _INTEGER, _LONG_INTEGER, *_FRACTIONS, _LONG_FRACTION, _DATE, _TIMESTAMP, _TIMESTAMPTZ)
# A field has the first type that has all its spellings.
_TYPES: Final = {
    "BOOLEAN": {_BOOLEAN},
    "BIGINT": {_INTEGER, _LONG_INTEGER},
    "DOUBLE": {_INTEGER, *_FRACTIONS, _LONG_FRACTION},
    "DATE": {_DATE},
    "TIMESTAMP": {_DATE, _TIMESTAMP},
    "TIMESTAMPTZ": {_TIMESTAMPTZ},
    "VARCHAR": {_WORD},
}


def regular_columns(files: Iterable[Iterator[bytes]], may_read: Callable[[str], bool], uses: Uses) -> dict[str, str]:
    """Return the columns of files, given the pieces of each, or none if they are not regular.

    A column that the statement certainly does not read has the type JSON.
    """
    records = _Records(may_read, uses)
    try:
        for pieces in files:
            for chunk in unusual(whole_lines(pieces, b"\n"), records.is_usual):
                records.add(chunk)
        return records.columns()
    except Irregular, InputError:
        return {}


class _Field:
    """The values at one path, of which a statement reads none unless it `is_read`, and may sort them if it `is_sorted`."""

    def __init__(self, uses: Uses, depth: int, *, is_read: bool, is_sorted: bool) -> None:
        self._uses = uses
        self._depth = depth
        self._is_read = is_read
        self._is_sorted = is_sorted
        self._kind = ""
        self._spellings: set[_Spelling] = set()
        self._items: _Field | None = None
        self._earlier: dict[str, list[str]] = {}  # for each key, those that some record has just before it
        self.members: dict[str, _Field] = {}  # in the order of their first records, which is that of the columns

    def add(self, value: Any, may_read: Callable[[str], bool] = lambda _: True) -> None:
        """Widen the field for a value, in which an object is a tuple of pairs. Raises Irregular."""
        if not self._is_read:
            self._kind = "nested" if isinstance(value, tuple | list) else self._kind
        elif isinstance(value, tuple):
            self._set_kind("object")
            self._add_members(value, may_read)
        elif isinstance(value, list):
            self._set_kind("array")
            self._items = self._items or self._child("", is_read=True)
            for item in value:
                self._items.add(item)
        elif value is not None:
            self._add_scalar(value if isinstance(value, _Number) else json.dumps(value))

    def _set_kind(self, kind: str) -> None:
        if self._kind not in ("", kind) or self._depth > _DEPTH_MAX:
            raise Irregular
        self._kind = kind

    def _child(self, key: str, *, is_read: bool) -> _Field:
        is_sorted = self._is_sorted or Use.ORDERED in self._uses.of(key)
        return _Field(self._uses, self._depth + 1, is_read=is_read, is_sorted=is_sorted)

    def _add_members(self, pairs: tuple[tuple[str, Any], ...], may_read: Callable[[str], bool]) -> None:
        previous = None
        for key, value in pairs:
            if key not in self.members:
                is_name = key.isprintable() and key.lower() not in ("", *map(str.lower, self.members))
                if not is_name or len(self.members) >= _KEYS_MAX:
                    raise Irregular
                self.members[key] = self._child(key, is_read=may_read(key))
                self._earlier[key] = []
            if previous is not None and previous not in self._earlier[key]:
                self._earlier[key].append(previous)
            previous = key
            self.members[key].add(value)

    def _add_scalar(self, text: str) -> None:
        # Sorting texts that resemble numbers or dates may stop the statement (json_numbers.py).
        candidates = (*_TYPED, _WORD) if self._is_sorted else (*_TYPED, _MAYBE_TIME, _TEXT)
        spelling = next((each for each in candidates if re.fullmatch(each.pattern, text)), None)
        if spelling is None:
            raise Irregular
        self._set_kind(spelling.kind)
        self._spellings.add(spelling)

    def _order(self) -> list[str]:
        """Return the keys in an order that all parsed records follow. Raises Irregular if they differ, or repeat a key."""
        try:
            return list(TopologicalSorter(self._earlier).static_order())
        except CycleError:
            raise Irregular from None

    def long_fractions(self) -> Any:
        """Return a type that decodes the texts of the fields with long fractions and skips all others, or None without any."""
        if self._items:
            item = self._items.long_fractions()
            return item and list[item] | None  # type: ignore[valid-type]
        members = {key: member.long_fractions() for key, member in self.members.items()}
        if any(members.values()):
            return selection_of({key: kind for key, kind in members.items() if kind})
        return msgspec.Raw if _LONG_FRACTION in self._spellings else None

    def width(self) -> int:
        """Return the number of fields at and below this one."""
        return 1 + sum(each.width() for each in (*self.members.values(), self._items) if each)

    def pattern(self) -> str:
        """Return a regular expression for the values so far, other than null. It leaves missing commas to DuckDB's parser."""
        if not self._is_read:
            nested = _ANY_SCALAR
            for _ in range(_DEPTH_MAX if self._kind else 0):
                nested = rf"{_ANY_SCALAR}|[\[{{](?:[ ,:]|{nested})*[\]}}]"
            return nested
        if self._items:
            item = f" *(?:{self._items.pattern()}|null) *"
            return rf"\[(?: *|{item}(?:,{item})*)\]"
        if self._kind == "object":
            members = (f"(?:,? *{_key_pattern(key)} *: *(?:{self.members[key].pattern()}|null) *)?" for key in self._order())
            return rf"\{{ *{''.join(members)}\}}"
        spellings = {_TEXT} if _TEXT in self._spellings else self._spellings
        return "|".join(sorted(each.pattern for each in spellings)) or "null"

    def type(self) -> str:
        """Return the field's SQL type. Raises Irregular if that is not proven, as for a field that is always null or empty."""
        if not self._is_read:
            return "JSON"
        if self._items:
            return f"{self._items.type()}[]"
        if self.members:
            return f"STRUCT({', '.join(f'{quote_name(key)} {member.type()}' for key, member in self.members.items())})"
        if _TEXT in self._spellings:
            return "VARCHAR"
        for name, spellings in _TYPES.items():
            if self._spellings and self._spellings <= spellings:
                return name
        raise Irregular


def _key_pattern(key: str) -> str:
    """Return a regular expression for a key in UTF-8, or with the escapes that Python and others write."""
    spellings = {json.dumps(key), json.dumps(key, ensure_ascii=False)}
    escaped = ("".join(rf"\x{byte:02x}" for byte in spelling.encode()) for spelling in sorted(spellings))
    return f"(?:{'|'.join(escaped)})"


class _Records:
    """The fields of the records so far."""

    def __init__(self, may_read: Callable[[str], bool], uses: Uses) -> None:
        self._may_read = may_read
        self._record = _Field(uses, 0, is_read=True, is_sorted=False)
        self._lines = r"^(?: *\r?\n)*$"
        self._long_fractions: Any = None
        self._rounds = 0

    def columns(self) -> dict[str, str]:
        """Return the type of each column. Raises Irregular."""
        return {key: field.type() for key, field in self._record.members.items()}

    def is_usual(self, chunk: bytes) -> bool:
        """Return whether the fields have all the keys and spellings of these lines. Any thread may call this."""
        return search(chunk, self._lines) and are_doubles(chunk, self._long_fractions)

    def add(self, chunk: bytes) -> None:
        """Widen the fields for these lines. Raises Irregular."""
        if self.is_usual(chunk):  # An earlier chunk has widened them meanwhile.
            return
        lines = chunk.splitlines(keepends=True)
        while lines := list(compress(lines, map(not_, search_each(lines, self._lines)))):
            for line in islice(lines, _LINES_AT_ONCE):
                self._record.add(_parsed(line), self._may_read)
            wider = rf"^(?: *(?:{self._record.pattern()})? *\r?\n)*$"
            self._rounds += 1
            is_large = len(wider) > _PATTERN_CHARS_MAX or self._record.width() > _KEYS_MAX
            if wider == self._lines or is_large or self._rounds > _ROUNDS_MAX:
                raise Irregular
            self._long_fractions = self._record.long_fractions()  # first, as another thread may use the expression at once
            self._lines = wider
        if not are_doubles(chunk, self._long_fractions):
            raise Irregular


def _parsed(line: bytes) -> tuple[tuple[str, Any], ...]:
    """Return the members of the object in a line. Raises Irregular if it has anything else."""
    try:
        record = json.loads(line.decode(), object_pairs_hook=tuple, parse_int=_Number, parse_float=_Number)
    except (ValueError, RecursionError):
        raise Irregular from None
    if not isinstance(record, tuple):
        raise Irregular
    return record
