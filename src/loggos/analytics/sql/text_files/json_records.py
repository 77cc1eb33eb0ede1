"""JSON and JSON Lines files as an origin. DuckDB only splits them into the texts of their records, which keep all digits."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from loggos.analytics.decoding.positions import FILE_PARTITION
from loggos.analytics.decoding.shapes import Shape
from loggos.analytics.decoding.types import Type
from loggos.analytics.decoding.values import Records
from loggos.analytics.sql.file_access.column_names import FILE
from loggos.analytics.sql.file_access.listing import COPY_PREFIX
from loggos.analytics.sql.file_access.partitions import Partition, partitions_of
from loggos.analytics.sql.language.statements import TableName, quote_name, quote_text
from loggos.analytics.sql.records.origins import DOCUMENT, OFFSET, PARTITION, UNREADABLE, Context, Origin
from loggos.analytics.sql.records.scans import Batches
from loggos.analytics.sql.text_files.column_uses import Uses
from loggos.analytics.sql.text_files.json_times import JsonTimes
from loggos.client.errors import SqlError

_BATCH_ROWS: Final = 8_192
_BATCH_BYTES: Final = 1 << 20  # at which the batches of small files are no longer joined
_FIRST_ROWS: Final = 100  # They show whether records are objects, and whether a field is called filename.
# DuckDB accepts a comma after the last member or item, so that is removed.
_STANDARD: Final = r"""if(
    regexp_matches(json, ',\s*[]}]'), regexp_replace(json, '("(?:[^"\\]|\\.)*")|,\s*([]}])', '\1\2', 'g'), json::VARCHAR
)"""


def _with_partition(documents: str, partition: Partition) -> str:
    """Return a query whose objects have the field of a partition folder, unless they have their own of that name."""
    name = quote_text(partition.name)
    may_have_own = rf"(contains(json, {name}) OR contains(json, '\'))"  # It saves parsing most records.
    has_own = f"if({may_have_own}, list_contains(json_keys(json), {name}), false)"
    value = f"coalesce(to_json({partition.value()})::VARCHAR, 'null')"
    separator = "if(contains(json, ':'), ',', '')"
    added = (
        f"substr(json, 1, length(json) - 1) || {separator} || {quote_text(json.dumps(partition.name))} || ':' || {value} || '}}'"
    )
    return f"(SELECT * REPLACE (if(starts_with(json, '{{') AND NOT {has_own}, {added}, json) AS json) FROM {documents})"


def _joined(batches: Iterable[pa.RecordBatch]) -> Batches:
    """Yield the same rows in fewer batches. DuckDB ends one with each file, and every batch has a fixed cost."""
    held: list[pa.RecordBatch] = []
    rows = size_bytes = 0
    for batch in batches:
        held.append(batch)
        rows += len(batch)
        size_bytes += batch.get_total_buffer_size()
        if rows >= _BATCH_ROWS // 2 or size_bytes >= _BATCH_BYTES:
            yield from pa.Table.from_batches(held).combine_chunks().to_batches()
            held = []
            rows = size_bytes = 0
    if held:
        yield from pa.Table.from_batches(held).combine_chunks().to_batches()


class _Pattern(TableName):
    def __str__(self) -> str:
        return self.name


class JsonOrigin(Origin):
    """The records of the files `paths`, which messages call `name`. `objects` is a call of `read_json_objects` for them."""

    def __init__(
        self, context: Context, name: str, paths: Sequence[str], objects: str, options: Mapping[str, Any], uses: Uses
    ) -> None:
        super().__init__(context, _Pattern("files", name))
        self._paths = pa.array(paths)
        self._objects = f"(SELECT * REPLACE ({_STANDARD} AS json) FROM {objects})"
        self._times = JsonTimes(context, name, options, uses)
        first = context.database.sql(f"FROM {self._objects} LIMIT {_FIRST_ROWS}").to_arrow_table()
        records = Records(first["json"].combine_chunks())
        stated = str(options.get("records", "auto")).lower()
        has_fields = records.kinds.keys() <= {"object"} if stated == "auto" else stated not in ("false", "0")
        keys = set(map(str.lower, records.keys))
        documents = "nullif(json, 'null')" if has_fields else """'{"json":' || json || '}'"""
        self._objects = f"(SELECT * REPLACE ({documents} AS json) FROM {self._objects})"
        for partition in partitions_of(paths, options):
            self._objects = _with_partition(self._objects, partition)
        self._columns = {DOCUMENT: "json"}
        if filename := options.get("filename", "filename" in context.words and "filename" not in keys):
            column = filename if isinstance(filename, str) else "filename"
            self.plain = {column: pa.string()}
            self._columns[column] = f"replace({FILE}, '{COPY_PREFIX}', '')"
        self.reserved = set(map(str.lower, self.plain))
        self.allows_misfits = bool(options.get("ignore_errors"))
        self.has_other_fields = self.needs_spool = self.passes_json = True

    def read(self, columns: Collection[str]) -> Batches:
        """Yield the records. Every read has its own connection. Raises SqlError if a file is malformed."""
        selected = ", ".join([FILE, *(f"{self._columns[name]} AS {quote_name(name)}" for name in columns)])
        counts: Counter[int] = Counter()
        with self.context.database.cursor() as cursor:
            try:
                with cursor.sql(f"SELECT {selected} FROM {self._objects}").to_arrow_reader(_BATCH_ROWS) as reader:
                    for batch in _joined(reader):
                        self.check_cancelled()
                        arrays = {name: batch[name] for name in columns} | self._positions(batch[FILE], counts)
                        yield pa.record_batch(arrays | {UNREADABLE: pa.nulls(len(batch), pa.string())})
            except OSError as error:  # Arrow reports a failed query as if a file had failed.
                raise SqlError(str(error)) from None

    def _positions(self, paths: pa.Array, counts: Counter[int]) -> dict[str, Any]:
        files = pc.index_in(paths, self._paths).fill_null(0).to_numpy().astype(np.int64)
        offsets = np.empty_like(files)
        for file, count in zip(*np.unique(files, return_counts=True), strict=True):
            offsets[files == file] = counts[file] + np.arange(count)
            counts[file] += int(count)
        return {PARTITION: files + FILE_PARTITION + (len(self._paths) > 1), OFFSET: offsets}

    def remedy(self, path: tuple[str, ...]) -> str:
        """Return how to get at a misfit, or at a record that is no object."""
        return "read the records as JSON with read_json_objects(…)"

    def observe(self, records: Records, shape: Shape) -> None:
        """Look for dates and times, and for fields that a column hides."""
        self._times.observe(records, shape)
        for key in shape.fields:
            if key.lower() in self.reserved:
                self.context.warn(f"{key} in {self.table} comes from the path: the JSON field of that name is value_{key}")

    def refine(self, path: tuple[str, ...], target: Type, cells: pa.Array) -> pa.Array:
        """Return the cells with dates and times in place of their texts."""
        return self._times.convert(path, target, cells)
