"""Splits a batch of JSON texts into the texts of their members and items, so that no digit is lost before a type is chosen.

msgspec splits and validates. What it rejects goes to Python's parser, which also takes NaN, Infinity and lone surrogates.
Each record is parsed by itself, so a malformed one cannot affect its neighbours. Of duplicate keys, the last one counts.
The usual batch, whose records are all like its first one, is split into structs, which cost half as much as dictionaries.
"""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from itertools import chain, repeat
from operator import attrgetter
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from loggos.analytics.decoding.columns import Column, Path
from loggos.analytics.decoding.positions import Position

Text = Any  # one JSON value, as bytes or msgspec.Raw
Indices = NDArray[np.int64]

NULL: Final = b"null"
KINDS: Final = {"number": "a number", "text": "text", "boolean": "a boolean", "object": "an object", "array": "an array"}
_KIND_BY_FIRST_BYTE: Final = dict(zip(b'n"tf{[', ("null", "text", "boolean", "boolean", "object", "array"), strict=True))
REJECTED: Final = (msgspec.MsgspecError, ValueError, RecursionError)
_OBJECT: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
_ARRAY: Final = msgspec.json.Decoder(list[msgspec.Raw])
_PLAIN: Final = json.JSONDecoder(parse_int=str, parse_float=str)
_TOKEN: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[][{}]|[-+.\w]+')
_NESTING: Final = {b"[": 1, b"{": 1, b"]": -1, b"}": -1}
_STRUCT_KEYS_MAX: Final = 256  # or one wide record would make all the others of its batch as large
_SPARSE_RATIO: Final = 8  # With fewer than one in this many keys per object, grouping is cheaper than a lookup per key.


class Values:
    """Valid JSON `texts`, in the order of their records. `rows` has the number of each one's record in its batch."""

    def __init__(self, texts: list[Text], rows: Indices) -> None:
        self.texts = texts
        self.rows = rows

    def __len__(self) -> int:
        return len(self.rows)

    @cached_property
    def joined(self) -> bytes:
        """The texts, each followed by a NUL byte, which valid JSON never contains."""
        return b"\0".join([*self.texts, b""])

    @cached_property
    def bounds(self) -> Indices:
        """Where each text starts in `joined`, and then the length of that."""
        return np.append(0, np.flatnonzero(np.frombuffer(self.joined, np.uint8) == 0) + 1)

    @cached_property
    def kinds(self) -> dict[str, Indices]:
        """The indices of the values of each kind that occurs. Null is no kind."""
        first_bytes = np.frombuffer(self.joined, np.uint8)[self.bounds[:-1]]
        masks: dict[str, Any] = defaultdict(bool)
        for byte in np.flatnonzero(np.bincount(first_bytes)).tolist():
            masks[kind_of(bytes([byte]))] |= first_bytes == byte
        return {kind: np.flatnonzero(masks[kind]) for kind in KINDS if kind in masks}

    @cached_property
    def objects(self) -> list[dict[str, Text]]:
        """The members of each value. A value of another kind has none."""
        return self._split("object", _OBJECT.decode, _plain_members, {})

    @cached_property
    def keys(self) -> set[str]:
        """The keys of all the objects."""
        return set().union(*self.objects)

    def object_at(self, index: int) -> dict[str, Text]:
        """Return `objects[index]`."""
        return self.objects[index]

    def as_array(self) -> bytes:
        """Return the text of a JSON array of the values."""
        return b"[%b]" % (self.joined[:-1].replace(b"\0", b",") if "joined" in vars(self) else b",".join(self.texts))

    def as_strings(self) -> pa.Array:
        """Return the texts as Arrow strings, in which JSON's null is null."""
        is_valid = np.frombuffer(self.joined, np.uint8)[self.bounds[:-1]] != NULL[0]
        offsets = self.bounds - np.arange(len(self) + 1)
        buffers = (np.packbits(is_valid, bitorder="little"), offsets, self.joined.replace(b"\0", b""))
        return pa.Array.from_buffers(pa.large_string(), len(self), list(map(pa.py_buffer, buffers)))

    def take(self, indices: Indices) -> Values:
        """Return the values at these ascending indices."""
        if len(indices) == len(self):
            return self
        return Values(list(map(self.texts.__getitem__, indices.tolist())), self.rows[indices])

    def member(self, key: str) -> Values:
        """Return each value's member with exactly this key, or null."""
        return Values(list(map(dict.get, self.objects, repeat(key), repeat(NULL))), self.rows)

    def members(self, keys: Sequence[str]) -> Iterator[tuple[Values, Indices]]:
        """Yield the members with each key, and the indices of their objects. Absent members are null or left out."""
        if self._is_dense(len(keys)):
            yield from ((self.member(key), np.arange(len(self))) for key in keys)
            return
        owners = defaultdict(list)
        for index, members in enumerate(self.objects):
            for key in members:
                owners[key].append(index)
        for key in keys:
            indices = np.array(owners[key], np.int64)
            yield Values([self.objects[index][key] for index in owners[key]], self.rows[indices]), indices

    def items(self) -> tuple[Values, Indices]:
        """Return the items of all the arrays, and how many each value has."""
        return self.flatten(self._split("array", _ARRAY.decode, _plain_parts, []))

    def flatten(self, groups: Sequence[Any]) -> tuple[Values, Indices]:
        """Given a collection of texts for each value, return all those texts, and the size of each collection."""
        sizes = np.fromiter(map(len, groups), np.int64, len(groups))
        return Values(list(chain.from_iterable(groups)), np.repeat(self.rows, sizes)), sizes

    def field(self, column: Column) -> Values:
        """Return each value's field for a column, or null."""
        return self.find(column) or Values([NULL] * len(self), self.rows)

    def find(self, column: Column) -> Values | None:
        """Like `field`, but return None if no value has the field."""
        found = self._at(column.path or (column.name,), column.is_exact)
        if column.is_exact or "." not in column.name:
            return found
        nested = self._at(tuple(column.name.split(".")), False)
        if found and nested:
            return Values([b if a is NULL else a for a, b in zip(found.texts, nested.texts, strict=True)], self.rows)
        return found or nested

    @cached_property
    def _parents(self) -> dict[tuple[str, bool], Values | None]:
        """The members through which paths have led, so that `after.a` and `after.b` split `after` once."""
        return {}

    @cached_property
    def _spellings(self) -> dict[str, list[str]]:
        spellings = defaultdict(list)
        for key in sorted(self.keys):
            spellings[key.lower()].append(key)
        return spellings

    def _is_dense(self, key_count: int) -> bool:
        return key_count <= _SPARSE_RATIO or key_count * len(self) <= _SPARSE_RATIO * sum(map(len, self.objects))

    def _at(self, path: Path, is_exact: bool) -> Values | None:
        if len(path) == 1:
            return self._named(path[0], is_exact)
        step = (path[0], is_exact)
        if step not in self._parents:
            self._parents[step] = self._named(*step)
        parent = self._parents[step]
        return parent._at(path[1:], is_exact) if parent else None

    def _named(self, name: str, is_exact: bool) -> Values | None:
        if is_exact:
            return self.member(name) if name in self.keys else None
        keys = sorted(self._spellings[name.lower()], key=lambda key: key != name)
        if len(keys) <= 1:
            return self.member(keys[0]) if keys else None
        return Values([next((each[key] for key in keys if key in each), NULL) for each in self.objects], self.rows)

    def _split(self, kind: str, fast: Callable[[Text], Any], plain: Callable[[Text], Any], empty: Any) -> list[Any]:
        indices = self.kinds.get(kind, np.arange(0))
        texts = self.take(indices).texts
        parts, rejected = _map_all(fast, texts)
        for index in rejected:
            parts[index] = plain(texts[index])
        if len(parts) == len(self):
            return parts
        return list(map(dict(zip(indices.tolist(), parts, strict=True)).get, range(len(self)), repeat(empty)))


class Strings(Values):
    """The members with one key, which are already decoded into `array`. Their JSON texts are split off only on request."""

    def __init__(self, strings: list[str | None], parent: Values, key: str) -> None:
        self.strings = strings
        self.array = pa.array(strings, pa.large_string())
        self.rows = parent.rows
        self.kinds = {"text": np.flatnonzero(self.array.is_valid().to_numpy(zero_copy_only=False))}
        self._parent = parent
        self._key = key

    @cached_property
    def texts(self) -> list[Text]:  # type: ignore[override]
        return Values.member(self._parent, self._key).texts


class Records(Values):
    """A batch of JSON texts, from an Arrow array of bytes or strings, with the partitions and offsets of their records.

    `unreadable` says, by row, why a text is not JSON; it then counts as null, like a tombstone.
    `not_objects` says, by row, what a text is that is JSON but has no fields.
    """

    def __init__(self, texts: pa.Array, partitions: pa.Array | None = None, offsets: pa.Array | None = None) -> None:
        super().__init__(texts.cast(pa.large_binary()).to_numpy(zero_copy_only=False).tolist(), np.arange(len(texts)))
        self.partitions = np.zeros_like(self.rows) if partitions is None else np.asarray(partitions)
        self.offsets = self.rows if offsets is None else np.asarray(offsets)
        self.unreadable: dict[int, str] = {}
        self.not_objects: dict[int, str] = {}
        self._structs: list[Any] = []
        self._attributes: dict[str, tuple[str, bool]] = {}  # for each key of the structs, and whether it is decoded as a string
        not_utf8 = self._not_utf8(texts)
        if len(texts) and not texts.null_count and not not_utf8:
            with suppress(*REJECTED):
                self._split_like_first()
        if not self._structs:
            self._split_each(not_utf8)

    def member(self, key: str) -> Values:
        if key not in self._attributes:
            return Values([NULL] * len(self), self.rows) if self._structs else super().member(key)
        attribute, is_string = self._attributes[key]
        cells = list(map(attrgetter(attribute), self._structs))
        return Strings(cells, self, key) if is_string else Values(cells, self.rows)

    def object_at(self, index: int) -> dict[str, Text]:
        return _OBJECT.decode(self.texts[index]) if self._structs else self.objects[index]

    def position(self, row: int) -> Position:
        """Return where the record of a row is."""
        return Position(int(self.partitions[row]), int(self.offsets[row]))

    @cached_property
    def ranks(self) -> Indices:
        """Each row's place in the order of positions."""
        ranks = np.empty_like(self.rows)
        ranks[np.lexsort((self.offsets, self.partitions))] = self.rows
        return ranks

    def _is_dense(self, key_count: int) -> bool:
        return bool(self._structs) or super()._is_dense(key_count)

    def _split_like_first(self) -> None:
        """Raises one of REJECTED if a record has a key that the first one lacks, or something else where that has a string."""
        first = _OBJECT.decode(self.texts[0])
        if len(first) > _STRUCT_KEYS_MAX:
            return
        attributes = {key: (f"f{number}", kind_of(bytes(text)) == "text") for number, (key, text) in enumerate(first.items())}
        self._structs = list(map(_struct_decoder(tuple(attributes.items())), self.texts))
        self._attributes = attributes
        self.keys = set(first)
        self.kinds = {"object": self.rows}

    def _split_each(self, not_utf8: list[int]) -> None:
        self.objects, rejected = _map_all(_OBJECT.decode, self.texts)
        others = defaultdict(list)
        for row in sorted({*rejected, *not_utf8}):
            self._read_plainly(row)
            if (kind := kind_of(self.texts[row])) != "object":
                others[kind].append(row)
        kinds = {kind: np.array(rows) for kind, rows in others.items()}
        kinds["object"] = np.delete(self.rows, list(chain.from_iterable(others.values())))
        self.kinds = {kind: kinds[kind] for kind in KINDS if len(kinds.get(kind, ()))}

    def _not_utf8(self, texts: pa.Array) -> list[int]:
        """Return the rows that are not UTF-8, which msgspec does not check in the texts that it only splits."""
        try:
            texts.cast(pa.large_string())
        except pa.ArrowInvalid:
            return _map_all(bytes.decode, self.texts)[1]
        return []

    def _read_plainly(self, row: int) -> None:
        text = self.texts[row]
        self.texts[row] = NULL
        self.objects[row] = {}
        if text is None:
            return
        try:
            _PLAIN.decode(text.decode())
            text = text.strip()
            if (kind := kind_of(text)) == "object":
                self.objects[row] = _plain_members(text)
            else:
                self.not_objects[row] = f"it is {KINDS.get(kind, kind)}, not a JSON object"
            self.texts[row] = text
        except UnicodeDecodeError as error:
            self.unreadable[row] = f"it is not UTF-8 (at byte {error.start})"
        except json.JSONDecodeError as error:
            self.unreadable[row] = f"it is not JSON (at character {error.pos})"
        except RecursionError:
            self.unreadable[row] = "it is nested too deeply"


def kind_of(text: bytes) -> str:
    """Return the kind of a JSON text, or "null"."""
    return _KIND_BY_FIRST_BYTE.get(text.lstrip()[0], "number")


@lru_cache(maxsize=32)
def _struct_decoder(attributes: tuple[tuple[str, tuple[str, bool]], ...]) -> Callable[[Text], Any]:
    fields: list[Any] = [(name, str | None, None) if is_text else (name, msgspec.Raw, NULL) for _, (name, is_text) in attributes]
    keys = {name: key for key, (name, _) in attributes}
    return msgspec.json.Decoder(msgspec.defstruct("Record", fields, rename=keys, forbid_unknown_fields=True, gc=False)).decode


def _map_all(function: Callable[[Any], Any], items: Sequence[Any]) -> tuple[list[Any], list[int]]:
    """Apply a parser to all items. Return the results, with None where it failed, and the indices of those."""
    results: list[Any] = []
    failed = []
    remaining = map(function, items)
    while len(results) < len(items):
        try:
            results.extend(remaining)  # This loop runs in C. After an error, the results so far stay and `map` continues.
        except (*REJECTED, TypeError):
            failed.append(len(results))
            results.append(None)
    return results, failed


def _plain_parts(container: Text) -> list[bytes]:
    """Return the items of a valid array, or the keys and members of a valid object in turns, at any depth of nesting."""
    text = bytes(container).strip()[1:-1]
    parts = []
    start = depth = 0
    for token in _TOKEN.finditer(text):
        if depth == 0:
            start = token.start()
        depth += _NESTING.get(token[0], 0)
        if depth == 0:
            parts.append(text[start : token.end()])
    return parts


def _plain_members(text: Text) -> dict[str, Text]:
    parts = _plain_parts(text)
    return dict(zip(map(json.loads, parts[::2]), parts[1::2], strict=True))
