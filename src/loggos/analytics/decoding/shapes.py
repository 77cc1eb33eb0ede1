"""A shape says what all the records read have at each path, and gives the types that hold it.

Merging is commutative and associative, so the order of the records and their division into batches do not matter. That is why
an object with too many keys keeps the shortest ones, not the first or the most frequent: a key that is dropped never returns.
The one exception is WIDTH_MAX: near it, the batches can decide whether the same values are a struct or a map.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import reduce
from typing import Any, Final

import numpy as np
from msgspec import Struct, field

from loggos.analytics.decoding.columns import DECIMAL_DIGITS_MAX, Column, Path
from loggos.analytics.decoding.formats.hints import Hint, Hints
from loggos.analytics.decoding.numbers import Numbers, measure
from loggos.analytics.decoding.positions import Position
from loggos.analytics.decoding.types import ITEM, JSON, ListOf, MapOf, Member, Scalar, StructOf, Type, printable
from loggos.analytics.decoding.values import KINDS, Records, Values

FIELDS_MAX: Final = 2_000  # per object; PostgreSQL's widest row has 1,600 columns
WIDTH_MAX: Final = 50_000  # fields at all levels of a nested object, which bounds maps inside maps
_SPARSE_WIDTH: Final = 256  # A struct takes memory for every field in every row, so a wider one must be well filled:
_SPARSE_RATIO: Final = 16  # its objects have at least one in this many of its keys.
DEPTH_MAX: Final = 30  # Deeper values stay JSON. Arrow imports 64 levels, of which a map takes two.

# The fields to look at, in lower case, or None for all. A mapping has a selection for each; an array's applies to its items.
Selection = Mapping[str, Any] | Collection[str] | None
Chooser = Callable[[Path, "Shape"], str]  # returns the kind to read a mixed field as, "json" or AS_TEXT


class Shape(Struct):
    """The values at one path. `Shape()` is that of no records. Shapes share their parts, so do not change one."""

    kinds: dict[str, Position] = field(default_factory=dict)  # the first record with each kind
    count: int = 0  # of the values that are not null
    numbers: Numbers = Numbers()
    fields: dict[str, Shape] = field(default_factory=dict)
    places: dict[str, tuple[Position, int]] = field(default_factory=dict)  # each field's first record, and its number there
    rest: Shape | None = None  # of the members beyond FIELDS_MAX
    items: Shape | None = None
    counts: dict[str, int] = field(default_factory=dict)  # of the values of each kind

    @property
    def first_kind(self) -> str:
        """The kind of the first value, or "null"."""
        return min(sorted(self.kinds), key=self.kinds.__getitem__, default="null")

    def merge(self, other: Shape) -> Shape:
        """Return the shape of the values of both."""
        return _merge([self, other])

    def names(self, reserved: Iterable[str] = ()) -> dict[str, str]:
        """Return the SQL name of each key, in the records' order. A name that is taken gets the prefix `value_`.

        SQL ignores case, so a name belongs to its most frequent spelling. The `reserved` names are in lower case.
        """
        keys = sorted(self.fields, key=lambda key: (self.places[key], key))
        own_names = {key.lower() for key in keys}
        taken = {"", *reserved}
        names = dict.fromkeys(keys, "")
        for key in sorted(keys, key=lambda key: -self.fields[key].count):
            name = printable(key)
            while name.lower() in taken or (name != key and name.lower() in own_names):
                name = f"value_{name}"
            taken.add(name.lower())
            names[key] = name
        return names

    def type(self, path: Path = (), choose: Chooser | None = None, hints: Hints | None = None) -> Type:
        """Return the type for this shape, which is at `path`. A mixed field has its first kind, unless `choose` is given."""
        kind = choose(path, self) if choose and self._is_mixed() else self.first_kind
        hint = (hints or {}).get(tuple(None if key == ITEM else key for key in path))
        name = self._hinted_type(hint, kind) if hint else None
        if name:
            return Scalar(name, inferred=True)
        values = self._map_values() if kind == "object" else None
        if values:
            return MapOf(values.type((*path, ITEM), choose, hints))
        if kind == "object" and self.fields:
            types = {key: shape.type((*path, key), choose, hints) for key, shape in self.fields.items()}
            return StructOf(tuple(Member(name, key, types[key]) for key, name in self.names().items()))
        if kind == "array" and self.items:
            return ListOf(self.items.type((*path, ITEM), choose, hints))
        if kind in ("object", "array", "json"):
            return JSON
        return Scalar(self.numbers.type if kind == "number" else kind, inferred=True)

    def column(self, key: str, hints: Hints | None = None) -> Column | None:
        """Return a table's column for one of the fields, or None if it has only been null. Objects and arrays are JSON."""
        target = self.fields[key].type((key,), None, hints)
        scalar = target if isinstance(target, Scalar) else Scalar("json", inferred=True)
        return None if scalar.name == "null" else Column(key, scalar.name, (), scalar.unit, inferred=True)

    def conflicts(self, path: Path = ()) -> Iterator[tuple[Path, Shape]]:
        """Yield the mixed fields at and below this one: those with several kinds, or with numbers that no one type holds."""
        if self._is_mixed():
            yield path, self
        values = self._map_values()
        for key, shape in [*({ITEM: values} if values else self.fields).items(), (ITEM, self.items)]:
            if shape:
                yield from shape.conflicts((*path, key))

    def describe(self) -> str:
        """Return the kinds in words, such as "a number (partition 0, offset 0) and text (partition 0, offset 7)"."""
        return " and ".join(f"{KINDS[kind]} ({at})" for at, kind in sorted((at, kind) for kind, at in self.kinds.items()))

    def _is_mixed(self) -> bool:
        return len(self.kinds) > 1 or not self.numbers.is_exact

    def _map_values(self) -> Shape | None:
        """Return the shape of all the members together if the keys are data, or else None."""
        members = list(self.fields.values())
        if self.rest:
            return _merge([self.rest, *members])
        is_sparse = sum(each.count for each in members) * _SPARSE_RATIO < self.count * sum(each.count > 0 for each in members)
        if not is_sparse or len(members) <= _SPARSE_RATIO or self._width() <= _SPARSE_WIDTH:
            return None
        values = _merge(members)
        return None if self._width() <= FIELDS_MAX and any(values.conflicts()) else values

    def _width(self) -> int:
        return 1 + sum(part._width() for part in (*self.fields.values(), self.rest, self.items) if part)

    def _hinted_type(self, hint: Hint, kind: str) -> str:
        """Return the type that a hint gives to values of `kind`, or "". Records without the hint can widen a decimal."""
        if hint.kind != "decimal":
            return hint.kind.removesuffix("tz") if kind in ("text", "null") and hint.kind != "mixed" else ""
        scale = max(hint.scale, self.numbers.scale)
        fits = kind in ("number", "null") and self.numbers.whole_digits + scale <= DECIMAL_DIGITS_MAX
        return f"decimal({DECIMAL_DIGITS_MAX},{scale})" if fits else ""


def shape_of(records: Records, only: Selection = None, *, values: Values | None = None, depth: int = DEPTH_MAX) -> Shape:
    """Return the shape of a batch, or of `values` from it, with `only` some fields and down to `depth` levels."""
    values = records if values is None else values
    shape = Shape()
    for kind, indices in values.kinds.items():
        rows = values.rows[indices]
        shape.kinds[kind] = records.position(rows[records.ranks[rows].argmin()])
        shape.count += len(rows)
        shape.counts[kind] = len(rows)
    if "number" in shape.kinds:
        shape.numbers = measure(values.take(values.kinds["number"]))
    if "array" in shape.kinds and depth:
        shape.items = shape_of(records, only, values=values.items()[0], depth=depth - 1)
    if "object" in shape.kinds and depth:
        _add_fields(shape, records, values, only, depth - 1)
    return shape


def _add_fields(shape: Shape, records: Records, values: Values, only: Selection, depth: int) -> None:
    wanted = {key for key in values.keys if only is None or key.lower() in only}
    if dropped := set(_excess(wanted)):
        others = [[text for key, text in members.items() if key in dropped] for members in values.objects]
        shape.rest = shape_of(records, values=values.flatten(others)[0], depth=depth)
    shape.places = _places(records, values, wanted - dropped)
    for key, (members, _) in zip(shape.places, values.members(list(shape.places)), strict=True):
        selection = only[key.lower()] if isinstance(only, Mapping) else None
        shape.fields[key] = shape_of(records, selection, values=members, depth=depth)


def _places(records: Records, values: Values, keys: set[str]) -> dict[str, tuple[Position, int]]:
    places = {}
    missing = set(keys)
    counts: Counter[int] = Counter()  # of the members so far, by row. The objects of one array are numbered through.
    for index in np.argsort(records.ranks[values.rows], kind="stable"):
        if not missing:
            break
        members = values.object_at(index)
        row = values.rows[index]
        if not missing.isdisjoint(members):
            position = records.position(row)
            places.update({key: (position, number) for number, key in enumerate(members, counts[row]) if key in missing})
            missing.difference_update(members)
        counts[row] += len(members)
    return places


def _excess(keys: Collection[str]) -> list[str]:
    return sorted(sorted(keys), key=len)[FIELDS_MAX:] if len(keys) > FIELDS_MAX else []


def _merge(shapes: list[Shape]) -> Shape:
    members = _grouped(shape.fields for shape in shapes)
    places = _grouped(shape.places for shape in shapes)
    rest = [shape.rest for shape in shapes if shape.rest] + [shape for key in _excess(members) for shape in members.pop(key)]
    items = [shape.items for shape in shapes if shape.items]
    return Shape(
        {kind: min(positions) for kind, positions in _grouped(shape.kinds for shape in shapes).items()},
        sum(shape.count for shape in shapes),
        reduce(Numbers.merge, {shape.numbers for shape in shapes}),
        {key: _merge_nested(group) for key, group in members.items()},
        {key: min(places[key]) for key in members},
        _merge_nested(rest) if rest else None,
        _merge_nested(items) if items else None,
        {kind: sum(counts) for kind, counts in _grouped(shape.counts for shape in shapes).items()},
    )


def _merge_nested(shapes: list[Shape]) -> Shape:
    shape = _merge(shapes) if len(shapes) > 1 else shapes[0]
    if len(shape.fields) <= _SPARSE_RATIO or shape._width() <= WIDTH_MAX:
        return shape
    rest = _merge_nested([shape.rest or Shape(), *shape.fields.values()])
    return Shape(shape.kinds, shape.count, shape.numbers, rest=rest, items=shape.items, counts=shape.counts)


def _grouped(mappings: Iterable[dict[str, Any]]) -> dict[str, list[Any]]:
    groups = defaultdict(list)
    for mapping in mappings:
        for key, value in mapping.items():
            groups[key].append(value)
    return groups
