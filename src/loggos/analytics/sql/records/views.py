"""Defines the view of a topic or a table: first as a probe without rows, to get the statement's plan, and then for real."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from functools import cache, partial
from itertools import takewhile
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa

from loggos.analytics.decoding.checks import ColumnChecks
from loggos.analytics.decoding.columns import DECIMAL_DIGITS_MAX, Path
from loggos.analytics.decoding.conversion import convert, sparse_array
from loggos.analytics.decoding.positions import Position
from loggos.analytics.decoding.shapes import DEPTH_MAX, Shape
from loggos.analytics.decoding.types import ITEM, JSON, ListOf, MapOf, Scalar, StructOf, Type, arrow_field, dotted
from loggos.analytics.decoding.values import Records
from loggos.analytics.sql.language.plans import Plan
from loggos.analytics.sql.language.statements import DIVIDES_INTEGERS, quote_name
from loggos.analytics.sql.language.syntax import Select
from loggos.analytics.sql.records.inference import Field, Inference, records_of, unreadable_rows
from loggos.analytics.sql.records.misfits import MISFIT, Misfit, Misfits
from loggos.analytics.sql.records.origins import DOCUMENT, KEY_FUNCTIONS, MISFIT_OF, OFFSET, PARTITION, Origin, sparse_texts
from loggos.analytics.sql.records.scans import Batches
from loggos.client.errors import SqlError

UNSEEN: Final = "loggos unseen"  # in a probe, a column that stands for the fields of records that have not been read
_NO_FIELDS: Final = "NULL::JSON AS json"  # A view needs a column, and DuckDB gives an empty file this one.
Kinds = Mapping[tuple[str, Path], str]  # as which kind to read a mixed field, by table and path
Fields = Mapping[str, tuple[Type, Shape | None]]
Problems = Iterator[tuple[Path, str]]


class Usage(NamedTuple):
    """Plans that read all that a statement needs, what it does more with than show it, and what it needs the type of."""

    needed: Plan
    computed: Plan
    typed: Plan


class View:
    """The view `name`, on the Arrow table `source`. The columns of that have aliases which identify them in any plan."""

    def __init__(self, origin: Origin, name: str, source: str, misfits: Misfits) -> None:
        self.origin = origin
        self.inference = Inference(origin)
        self.checks = ColumnChecks()
        self.columns = list(origin.order)
        self.rounded: Collection[str] = ()  # decimal columns to read as doubles
        self._table = str(origin.table)
        self._context = origin.context
        self._name = name
        self._source = source
        self._misfits = misfits
        self._remedy = cache(origin.remedy)
        self._allows_unreadable = False
        self._select: Select | None = None
        self._aliases: dict[str, str] = {}
        self._fields: dict[str, Field] = {}  # as of the last probe, like their types
        self._types: dict[str, Type] = {}

    def probe(self, kinds: Kinds, unseen: Collection[str] = ()) -> None:
        """Define the view without rows. The `unseen` names become columns too, if further records could have such fields."""
        self._fields = {field.name: field for field in self.inference.fields()}
        self._types = {name: field.type(partial(self._kind, kinds)) for name, field in self._fields.items()}
        self.columns = list(dict.fromkeys([*self.origin.order, *self._fields, *self.origin.plain]))
        others = sorted(set(unseen).difference(map(str.lower, self.columns))) if self.origin.has_other_fields else []
        names = [*self.columns, *others]
        schema = pa.schema([pa.field(self._source, pa.null()), *(self._arrow_field(name, self._types) for name in names)])
        self._context.database.register(self._source, self._context.scans.table(schema, _no_rows))
        self._create({name: self._expression(name) for name in names}, self._renamed(names))

    def used(self, plan: Plan) -> list[str]:
        """Return the columns that a plan on a probe reads, including unseen ones."""
        return [name for name, alias in self._aliases.items() if plan.reads(alias)]

    def can_stream(self, plan: Plan) -> bool:
        """Return whether a plan reads rows, and only columns whose types are known without them."""
        known = {*self.origin.plain, *(name for name, field in self._fields.items() if field.shape is None)}
        return self.inference.is_complete or (self.is_read(plan) and known.issuperset(self.used(plan)))

    def is_read(self, plan: Plan) -> bool:
        """Return whether a plan reads the rows. For `count(*)` it reads the first column, which exists only for that."""
        return plan.reads(self._source) or bool(self.used(plan))

    def conflicts(self, plan: Plan) -> Iterator[tuple[Path, Shape]]:
        """Yield the mixed fields that a plan reads."""
        for name, field in self._fields.items():
            yield from (found for found in (field.shape or Shape()).conflicts((name,)) if self._reads(plan, found[0]))

    def scales(self, plan: Plan) -> dict[str, int]:
        """Return the scale of each column that a plan reads and that is a decimal with no digit to spare."""
        return {name: scale for name in self.used(plan) if (scale := self._scale(name)) is not None}

    def missed_spellings(self, plan: Plan, written: Collection[str]) -> Iterator[str]:
        """Yield where a column, or one of the `written` members, misses keys that differ from it only in case."""
        fields = {name: field for name, field in self._fields.items() if field.column.inferred}
        keys = {name: name for name in self.origin.plain if name not in self.origin.reserved}
        keys |= {name: field.column.name for name, field in fields.items()}
        read = {name: (self._types[name], field.shape) for name, field in self._fields.items() if self._reads(plan, (name,))}
        for path, problem in other_spellings(keys, read, self._context.words, written):
            if self._reads(plan, path) if path[0] in self._types else plan.reads(self._alias(path[0])):
                yield f"{dotted(path)} in {self._table} {problem}"

    def define(self, kinds: Kinds, usage: Usage, select: Select | None, allow_misfits: bool) -> None:
        """Define the view with its rows, after a probe with these `kinds`. Columns that the statement does not need are NULL."""
        self._select = select
        used = [name for name in self.columns if usage.needed.reads(self._alias(name))]
        types = self._types | {name: self._final_type(self._fields[name], kinds, usage) for name in used if name in self._fields}
        guarded = [name for name in used if name in self._fields or name in self.origin.emptied]
        nulls = self._nulls([name for name in self.columns if name not in used])
        columns = {name: nulls.get(name) or self._expression(name) for name in self.columns}
        query = None if guarded else self.origin.direct_query(self._source)
        if query:
            self._create(columns, query)
            return
        originals = [name for name in self.origin.originals if name in self._context.words]
        self._allows_unreadable = any(usage.computed.reads(self._alias(name)) for name in originals)
        for name in guarded:
            is_allowed = allow_misfits or self.origin.allows_misfits or not usage.computed.reads(self._alias(name))
            misfit = self._alias(MISFIT_OF + name)
            is_excluded = self._exclusion(select, name, used, guarded) if select else "false"
            check = f"CASE WHEN {misfit} IS NULL THEN true WHEN {is_excluded} THEN true ELSE {MISFIT}({misfit}, {is_allowed}) END"
            columns[name] = f"CASE WHEN {check} THEN {columns[name]} END"
        names = [*used, *(MISFIT_OF + name for name in guarded)]
        schema = pa.schema([pa.field(self._source, pa.null()), *(self._arrow_field(name, types) for name in names)])
        rows = partial(self._rows, schema, used, guarded, types, usage.needed)
        self._context.database.register(self._source, self._context.scans.table(schema, rows))
        self._create(columns, self._renamed(used))

    def _scale(self, name: str) -> int | None:
        if not isinstance(self._types.get(name), Scalar | None):
            return None
        target = self._arrow_field(name, self._types).type
        return target.scale if pa.types.is_decimal(target) and target.precision == DECIMAL_DIGITS_MAX else None

    def _expression(self, name: str) -> str:
        if name in self.rounded:
            return f"{quote_name(name)}::DOUBLE"
        if DIVIDES_INTEGERS in self._context.words and self._scale(name) == 0:  # For a decimal, 5 // 2 is 2.5.
            return f"{quote_name(name)}::HUGEINT"
        return self.origin.expression(name)

    def _kind(self, kinds: Kinds, path: Path, shape: Shape) -> str:
        """Return the chosen kind, or else the one with the fewest misfits, so that an error names an odd record."""
        usual = max(shape.kinds, key=lambda kind: (shape.counts.get(kind, 0), kind == "number", kind))
        return kinds.get((self._table, path), usual)

    def _final_type(self, field: Field, kinds: Kinds, usage: Usage) -> Type:
        """Return a field's type, in which the mixed parts are JSON if the statement does not need their types."""
        if field.shape and _depth(field.shape) >= DEPTH_MAX:
            self._context.warn(f"{field.name} in {self._table} is JSON below {DEPTH_MAX} levels, which is compared as text")
        asks_for_keys = any(name in self._context.words for name in KEY_FUNCTIONS) and field.name.lower() in self._context.words
        if asks_for_keys and field.shape and _has_optional_members(field.shape):
            if not usage.typed.reads(self._alias(field.name)):
                return JSON
            problem = "is a struct, which also has the keys that a record lacks"
            self._context.warn(f"{field.name} in {self._table} {problem}: {self._remedy(field.path)}")

        def choose(path: Path, shape: Shape) -> str:
            is_untyped = self._reads(usage.needed, path) and not self._reads(usage.typed, path)
            return "json" if is_untyped else self._kind(kinds, path, shape)

        return field.type(choose)

    def _reads(self, plan: Plan, path: Path) -> bool:
        target = self._types[path[0]]
        names = []
        for key in path[1:]:
            members = [member for member in target.members if member.key == key] if isinstance(target, StructOf) else []
            if isinstance(target, ListOf) and key == ITEM:
                names.append(ITEM)
                target = target.item
            elif members:
                names.append(members[0].name)
                target = members[0].type
            else:
                break
        if ITEM in names and self._select:
            wanted = tuple(name.lower() for name in names if name != ITEM)
            if not any(used[: len(wanted)] == wanted[: len(used)] for used in self._select.member_paths(path[0].lower())):
                return False
        return plan.reads(self._alias(path[0]), list(takewhile(str.isidentifier, names)))  # A plan may quote other names.

    def _exclusion(self, select: Select, name: str, used: list[str], guarded: list[str]) -> str:
        """Return SQL that is true in rows where the statement ignores a column. DuckDB may evaluate it there all the same."""
        if name.lower() not in self._context.words:
            return "false"
        usable = {column.lower(): self._expression(column) for column in used if column != name}
        uses = []
        for conditions in select.conditions(name.lower(), usable):
            failures = ["false"]
            for sql, columns in conditions:
                known = [f"{self._alias(MISFIT_OF + column)} IS NULL" for column in guarded if column.lower() in columns]
                failures.append(" AND ".join([*known, f"try(({sql}) IS NOT TRUE)"]))
            uses.append(f"({' OR '.join(failures)})")
        return " AND ".join(uses) or "false"

    def _alias(self, name: str) -> str:
        return self._aliases.setdefault(name, f"{self._source}_{len(self._aliases)}")

    def _arrow_field(self, name: str, types: Mapping[str, Type]) -> pa.Field:
        if name in types:
            field = arrow_field(self._alias(name), types[name])
            return field.with_type(self.origin.refine(self._fields[name].path, types[name], pa.nulls(0, field.type)).type)
        return pa.field(self._alias(name), self.origin.plain.get(name, pa.string()))

    def _nulls(self, names: list[str]) -> dict[str, str]:
        probe = self._context.database.sql(f"FROM {self._name}")
        types = dict(zip(self.columns, probe.types, strict=False))
        return {name: f"NULL::{types[name]}" for name in names}

    def _renamed(self, names: list[str]) -> str:
        return f"SELECT {', '.join(['*', *(f'{self._alias(name)} AS {quote_name(name)}' for name in names)])} FROM {self._source}"

    def _create(self, columns: Mapping[str, str], rows: str) -> None:
        selected = ", ".join(f"{expression} AS {quote_name(name)}" for name, expression in columns.items()) or _NO_FIELDS
        self._context.database.execute(f"CREATE OR REPLACE VIEW {self._name} AS SELECT {selected} FROM ({rows})")

    def _rows(self, schema: pa.Schema, used: list[str], guarded: list[str], types: Mapping[str, Type], plan: Plan) -> Batches:
        for name in used:  # Not before the scan, for a statement that DuckDB rejects seems to use every field.
            if name in self._fields and not self.inference.is_typed(self._fields[name]):
                raise SqlError(f"cannot tell which fields of {self._table} the query uses: refer to {name} by its name")
        wanted = {DOCUMENT if name in types else name for name in used}
        with closing(self.inference.batches(wanted)) as batches:
            for batch in filter(len, batches):
                if self._misfits.is_trial and self._misfits.stop:
                    return
                cells, misfits = self._convert(batch, guarded, types, plan)
                cells = {name: self.origin.refine(self._fields[name].path, types[name], each) for name, each in cells.items()}
                arrays = [cells[name] if name in types else batch[name] for name in used]
                yield pa.RecordBatch.from_arrays([pa.nulls(len(batch)), *arrays, *misfits], schema=schema)

    def _convert(
        self, batch: pa.RecordBatch, names: list[str], types: Mapping[str, Type], plan: Plan
    ) -> tuple[dict[str, pa.Array], list[pa.Array]]:
        """Return the cells of the fields among `names`, and an array that describes the misfits of each name."""
        cells = {name: self.inference.converted(batch, self._fields[name], types[name]) for name in names if name in types}
        records = records_of(batch) if any(array is None for array in cells.values()) else None
        unreadable = unreadable_rows(batch, records)
        arrays = []
        for name in names:
            found: dict[int, Misfit] = {}
            if name not in types:
                for row, why in sparse_texts(batch[MISFIT_OF + name]).items():
                    reason = f"does not fit its column ({why})"
                    found[row] = Misfit(self._table, name, _position(batch, row), reason, self._remedy((name,)), (name,))
            elif records is not None and cells[name] is None:
                cells[name], found = self._convert_field(records, self._fields[name], types[name], plan)
            for row, why in unreadable.items() if name in self.origin.emptied or name not in self.origin.declared else ():
                reason = f"is unknown, because the record is unreadable ({why})"
                position = _position(batch, row)
                found[row] = Misfit(self._table, name, position, reason, self._remedy(()), is_allowed=self._allows_unreadable)
            arrays.append(sparse_array({row: msgspec.json.encode(misfit).decode() for row, misfit in found.items()}, len(batch)))
        return cells, arrays

    def _convert_field(self, records: Records, field: Field, target: Type, plan: Plan) -> tuple[pa.Array, dict[int, Misfit]]:
        if field.shape is None:
            cells, misfits = self.checks.convert(records, field.column)
        else:
            cells, misfits = convert(records.field(field.column), target, (field.name,))
        mixed = dict(field.shape.conflicts((field.name,))) if field.shape and misfits else {}
        alike = defaultdict(list)
        for misfit in misfits:
            alike[misfit.path, misfit.reason].append(misfit)
        found: dict[int, Misfit] = {}
        for group in alike.values():
            path = (field.name, *group[0].path[1:])
            if self._reads(plan, path):
                name = dotted(path)
                details = (group[0].reason, self._remedy((*field.path, *path[1:])), path, group[0].kind if path in mixed else "")
                rows = [misfit.row for misfit in group]
                positions = map(Position, records.partitions[rows].tolist(), records.offsets[rows].tolist(), strict=True)
                found |= {row: Misfit(self._table, name, at, *details) for row, at in zip(rows, positions, strict=True)}
        return cells, found


def _no_rows() -> Batches:
    yield from ()


def _position(batch: pa.RecordBatch, row: int) -> Position:
    return Position(batch[PARTITION][row].as_py(), batch[OFFSET][row].as_py())


def _depth(shape: Shape) -> int:
    return 1 + max((_depth(child) for child in (*shape.fields.values(), shape.items) if child), default=0)


def _has_optional_members(shape: Shape) -> bool:
    if shape.items and _has_optional_members(shape.items):
        return True
    return any(member.count < shape.count or _has_optional_members(member) for member in shape.fields.values())


def other_spellings(keys: Mapping[str, str], fields: Fields, words: Collection[str], written: Collection[str]) -> Problems:
    """Yield the paths at which `words` or `written` members miss values, and why. `keys` has each column's JSON key.

    JSON keys are case-sensitive, and SQL names are not.
    """
    named = {name.lower() for name in (*words, *written)}

    def among(keys: Mapping[str, str], path: Path) -> Problems:
        owners = {name.lower(): name for name, key in keys.items() if name == key and name.lower() in named}
        for name, key in keys.items():
            if key.lower() in owners and name.lower() not in named:
                owner = owners[key.lower()]
                remedy = f"read both with coalesce({dotted((*path, owner))}, {dotted((*path, name))})"
                yield (*path, owner), f"does not include the key {key}, whose name is {name}: {remedy}"

    def below(target: Type, shape: Shape, path: Path) -> Problems:
        if isinstance(target, StructOf):
            yield from among({member.name: member.key for member in target.members}, path)
            for member in target.members:
                yield from below(member.type, shape.fields[member.key], (*path, member.key))
        elif isinstance(target, ListOf) and shape.items:
            yield from below(target.item, shape.items, (*path, ITEM))
        elif isinstance(target, MapOf):
            missing = {name.lower(): name for name in written if name not in shape.fields}
            for key in shape.fields:
                if key.lower() in missing and key not in written:
                    yield path, f"is a map, whose keys are case-sensitive: it has {key}, but not {missing[key.lower()]}"

    yield from among(keys, ())
    for name, (target, shape) in fields.items():
        yield from below(target, shape or Shape(), (name,))
