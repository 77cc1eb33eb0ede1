"""Finds the fields of a topic or a table from every record, and keeps the records for the scans that follow.

The first step looks at all fields. Once the statement's plan is known, `narrow` leaves out what it cannot use. The fields that it
does use are converted at once, so records are parsed a second time only if a type changes after them.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from contextlib import closing
from typing import Final, NamedTuple

import pyarrow as pa
from msgspec.structs import replace

from loggos.analytics.decoding.columns import Column, Path
from loggos.analytics.decoding.conversion import convert
from loggos.analytics.decoding.formats import Hints
from loggos.analytics.decoding.positions import Position
from loggos.analytics.decoding.shapes import Chooser, Shape, shape_of
from loggos.analytics.decoding.types import Type, column_type
from loggos.analytics.decoding.values import Records
from loggos.analytics.sql.records.origins import (
    DOCUMENT,
    OFFSET,
    PARTITION,
    STEP_BYTES,
    STEP_RECORDS,
    UNREADABLE,
    Origin,
    sparse_texts,
)
from loggos.analytics.sql.records.scans import Batches
from loggos.analytics.sql.records.spool import Spool

_SLICE_BYTES: Final = 4 << 20  # of JSON that is split at once; long arrays of numbers then take about 50 times as much
_GROWTH: Final = 4  # of each step, so that a preview's repeated runs add only a third to its last one


class Field(NamedTuple):
    """A column that is converted from the documents. It has a `shape` unless its type is declared."""

    name: str
    column: Column
    shape: Shape | None
    hints: Hints

    @property
    def path(self) -> Path:
        """Where the field is in a document."""
        return self.column.path or (self.column.name,)

    def type(self, choose: Chooser | None = None) -> Type:
        """Return the field's type. The paths that `choose` gets begin with the field's name."""
        if self.shape is None:
            return column_type(self.column)
        depth = len(self.path)
        hints = {(self.name, *path[depth:]): hint for path, hint in self.hints.items() if path[:depth] == self.path}
        return self.shape.type((self.name,), choose, hints)


class Inference:
    """What is known of an origin after reading its first `records`."""

    def __init__(self, origin: Origin) -> None:
        self.records = 0
        self.shape = Shape()
        self.first_unreadable = ""
        self._origin = origin
        self._json_shapes = {name: Shape() for name, column in origin.declared.items() if column.type == "json"}
        self.is_complete = not origin.has_other_fields and not self._json_shapes
        self._former = Shape()
        self._size_bytes = 0
        self._columns = {DOCUMENT, *(origin.plain if origin.needs_spool else ())}
        self._only: set[str] | None = None
        self._used: Collection[str] = ()
        self._converted: dict[tuple[Column, Type], str] = {}  # the names of such cells in the spool
        self._unread = origin.context.resources.enter_context(closing(origin.read(self._columns)))
        self._spool = origin.context.resources.enter_context(closing(Spool(str(origin.table))))

    def advance(self, *, to_end: bool = False) -> None:
        """Read one more step, or all the rest."""
        records_max = math.inf if to_end else max(STEP_RECORDS, self.records * _GROWTH)
        bytes_max = math.inf if to_end else max(STEP_BYTES, self._size_bytes * _GROWTH)
        while not self.is_complete and self.records < records_max and self._size_bytes < bytes_max:
            self._origin.check_cancelled()
            if (batch := next(self._unread, None)) is None:
                self.is_complete = True
            elif len(batch):
                rows = max(len(batch) * _SLICE_BYTES // max(batch[DOCUMENT].nbytes, 1), 1)
                for start in range(0, len(batch), rows):
                    self._add(batch.slice(start, rows))

    def narrow(self, used: Collection[str]) -> None:
        """From here on, look only at what the statement names, provided that this includes the `used` columns."""
        only = {key for word in self._origin.context.words for key in _keys_for(word)}
        fields = [field for field in self.fields() if field.name in used]
        if all(field.column.name.lower() in only for field in fields):
            self._only = only
            self._used = used
            self._columns.intersection_update({DOCUMENT, *only, *used})

    def is_typed(self, field: Field) -> bool:
        """Return whether the field's type is known for all the records read."""
        return field.shape is None or self._only is None or field.column.name.lower() in self._only

    def add_former_fields(self) -> None:
        """Add the fields of records that are no rows."""
        self._former = self._origin.former_shape()

    def fields(self) -> list[Field]:
        """Return the declared fields, and then the others."""
        origin = self._origin
        former_hints = {path: hint for path, hint in origin.former_hints.items() if path[:1] and path[0] not in self.shape.fields}
        hints = former_hints | origin.hints
        fields = []
        for name, column in origin.declared.items():
            shape = self._json_shapes.get(name)
            fields.append(Field(name, column, shape and _filled(shape, self._former.fields.get(column.name)), hints))
        namesakes = [field.column for field in fields if field.path == (field.column.name,)]
        exact = {column.name for column in namesakes}
        replaced = {column.name.lower() for column in namesakes if not column.path}
        shape = _filled(self.shape, self._former)
        for key, name in shape.names([*origin.reserved, *map(str.lower, origin.declared)]).items():
            if key not in exact and key.lower() not in replaced:
                fields.append(Field(name, Column(key, "json", inferred=True), shape.fields[key], hints))
        self._warn_of_other_spellings(fields)
        if self.is_complete and not self.first_unreadable:
            return fields
        kinds = dict.fromkeys(("text", "number") if self.is_complete else ("text",), Position(0, 0))
        return [field._replace(shape=field.shape and _without_null_type(field.shape, kinds)) for field in fields]

    def _warn_of_other_spellings(self, fields: list[Field]) -> None:
        """Warn of keys beside a declared column, which has chosen its spelling. Beside any other column, they stop the query."""
        context = self._origin.context
        named = {field.name.lower(): field.name for field in fields if field.name.lower() in context.words}
        for field in fields:
            name = named.get(field.column.name.lower())
            if name in self._origin.declared and field.name.lower() not in named:
                context.warn(f"{name} in {self._origin.table} leaves out the spelling {field.column.name}, which is {field.name}")

    def batches(self, columns: Collection[str]) -> Batches:
        """Yield the records that were read for their types. If none had to be, stream them all."""
        if self._origin.needs_spool and (self.records or self.is_complete):
            for batch in self._spool:
                yield batch if "value" in batch.schema.names else batch.append_column("value", batch[DOCUMENT])
            return
        count = 0
        with closing(self._origin.read(columns)) as batches:
            for batch in batches:
                yield batch.slice(0, self.records - count) if self.records else batch
                count += len(batch)
                if 0 < self.records <= count:
                    return

    def converted(self, batch: pa.RecordBatch, field: Field, target: Type) -> pa.Array | None:
        """Return a field's cells if the batch has them already. Then it has neither misfits there nor malformed records."""
        name = self._converted.get((field.column, target))
        return batch[name] if name in batch.schema.names else None

    def _add(self, batch: pa.RecordBatch) -> None:
        records = records_of(batch)
        self.records += len(batch)
        self._size_bytes += batch[DOCUMENT].nbytes
        if self._origin.has_other_fields:
            added = shape_of(records, self._only)
            self._origin.observe(records, added)
            self.shape = self.shape.merge(added)
        for name, shape in self._json_shapes.items():
            column = self._origin.declared[name]
            if self._only is None or column.name.lower() in self._only:
                self._json_shapes[name] = shape.merge(shape_of(records, values=records.field(column)))
        unreadable = unreadable_rows(batch, records)
        if unreadable and not self.first_unreadable:
            self.first_unreadable = f"{records.position(min(unreadable))}: {unreadable[min(unreadable)]}"
        if self._origin.needs_spool:
            if "value" in batch.schema.names and batch["value"].equals(batch[DOCUMENT]):
                batch = batch.drop_columns("value")
            self._spool.append(batch if unreadable or not self._used else self._with_cells(batch, records))

    def _with_cells(self, batch: pa.RecordBatch, records: Records) -> pa.RecordBatch:
        for field in self.fields():
            if field.name in self._used and field.shape and not any(field.shape.conflicts()):
                target = field.type()
                cells, misfits = convert(records.field(field.column), target, (field.name,))
                if not misfits:
                    name = self._converted.setdefault((field.column, target), f"loggos cells {len(self._converted)}")
                    batch = batch.append_column(name, cells)
        return batch


def records_of(batch: pa.RecordBatch) -> Records:
    """Parse the documents of a batch."""
    return Records(batch[DOCUMENT], batch[PARTITION], batch[OFFSET])


def unreadable_rows(batch: pa.RecordBatch, records: Records | None) -> dict[int, str]:
    """Return, by row, why the fields of a record are unknown."""
    return ({} if records is None else records.unreadable | records.not_objects) | sparse_texts(batch[UNREADABLE])


def _keys_for(name: str) -> Iterator[str]:
    """Yield the keys that may have this name as a column."""
    yield name
    if name.startswith("value_"):
        yield from _keys_for(name.removeprefix("value_"))


def _without_null_type(shape: Shape, kinds: dict[str, Position]) -> Shape:
    """Give `kinds` to what has only been null, but may not be in other records. DuckDB never reads a column of the type NULL."""
    fields = {key: _without_null_type(field, kinds) for key, field in shape.fields.items()}
    return replace(shape, kinds=shape.kinds or kinds, fields=fields, items=shape.items and _without_null_type(shape.items, kinds))


def _filled(shape: Shape, former: Shape | None) -> Shape:
    """Return `shape` with the `former` one wherever it has no value."""
    if former is None or not former.kinds:
        return shape
    if not shape.kinds:
        return former
    present = set(map(str.lower, shape.fields))
    fields = {key: field for key, field in former.fields.items() if key.lower() not in present}
    fields |= {key: _filled(field, former.fields.get(key)) for key, field in shape.fields.items()}
    items = shape.items and _filled(shape.items, former.items)
    return replace(shape, fields=fields, places=shape.places | former.places, items=items)
