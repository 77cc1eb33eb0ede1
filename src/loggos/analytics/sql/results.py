"""A statement's result, which is read once: as Arrow, as text or as JSON. DuckDB makes the text, so every type has one."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from itertools import count
from typing import IO, TYPE_CHECKING, Any, Final

import duckdb

from loggos.analytics.sql.language.statements import quote_name, quote_text

if TYPE_CHECKING:
    import pyarrow as pa

BATCH_ROWS: Final = 256  # that are Python objects at once; a record can have a megabyte
_NUMBER_TYPES: Final = ("tinyint", "smallint", "integer", "bigint", "hugeint", "float", "double", "decimal")
_STRING_OR_NOT_FINITE: Final = re.compile(r'("(?:[^"\\]|\\.)*+")|-?(?:nan|inf(?:inity)?)', re.IGNORECASE)


class Result:
    """The rows of a DuckDB relation, which has these `parameters`. The query runs while they are read.

    `has_records` says that it reads a topic. Text and JSON need no Arrow, whose import takes longer than most queries.
    `finish` is called after the last row of text, JSON or Parquet. If it raises an error, the caller has not replaced a file yet.
    """

    def __init__(
        self, database: Any, relation: Any, finish: Callable[[], None], parameters: Any = None, *, has_records: bool = False
    ) -> None:
        self._database = database
        self._finish = finish
        self._parameters = parameters
        self._has_records = has_records
        self._relation = relation
        self._readers = ExitStack()
        self.columns = _distinct(relation.columns)
        self.types = [str(kind) for kind in relation.types]
        self.is_plan = self.columns == ["explain_key", "explain_value"]
        self.is_number = [kind.id.removeprefix("u") in _NUMBER_TYPES for kind in relation.types]

    def close(self) -> None:
        """Stop the query if its rows have not all been read."""
        self._readers.close()

    def table(self) -> pa.Table:
        """Return all rows. A sum of integers is an int64 if it fits, where DuckDB would give pandas Decimal objects."""
        import pyarrow as pa

        table = self._relation.to_arrow_table().rename_columns(self.columns)
        for position, kind in enumerate(self.types):
            if kind == "HUGEINT":
                with suppress(pa.ArrowInvalid):
                    table = table.set_column(position, self.columns[position], table[position].cast(pa.int64()))
        return table

    def discard(self) -> None:
        """Run the query to its end, for its effects and errors."""
        for _ in self.text_rows():
            pass

    def write_parquet(self, file: IO[bytes], group_rows: int) -> None:
        """Write the rows as Parquet, in row groups of `group_rows`."""
        from pyarrow.parquet import ParquetWriter

        names = [f"#{position} AS {quote_name(name)}" for position, name in enumerate(self.columns, 1)]
        reader = self._readers.enter_context(self._relation.project(", ".join(names)).to_arrow_reader(group_rows))
        with ParquetWriter(file, reader.schema, compression="zstd") as writer:
            for batch in _batches(reader):
                writer.write_batch(batch)
        self._finish()

    def text_rows(self, rows_max: int | None = None) -> Iterator[tuple[str | None, ...]]:
        """Yield the rows, or the first `rows_max`, with every value as text and NULL as None."""
        texts = self._relation.project(", ".join(f"#{position + 1}::VARCHAR" for position in range(len(self.columns))))
        return self._rows(texts if rows_max is None else texts.limit(rows_max))

    def json_rows(self) -> Iterator[str]:
        """Yield each row as a JSON object on one line. JSON has no NaN or infinity, so they become strings, as in PostgreSQL."""
        cells = {name: f"#{position}" for position, name in enumerate(self.columns, 1)}
        for name, kind in zip(self.columns, self.types, strict=True):
            text = f"{cells[name]}::VARCHAR"
            if kind == "JSON":  # A field can have a lone surrogate, which DuckDB's parser rejects.
                cells[name] = f"if(json_valid({text}), {cells[name]}, to_json({text}))"
            elif self._has_records and (name, kind) == ("value", "VARCHAR"):  # A record's object is not put in quotes.
                cells[name] = f"if(starts_with(ltrim({text}), '{{') AND json_valid({text}), {text}::JSON, to_json({text}))"
        members = ", ".join(f"{quote_text(name)}, {cell}" for name, cell in cells.items())
        for (line,) in self._rows(self._relation.project(f"json_object({members})::VARCHAR")):
            lowered = line.lower()
            yield _STRING_OR_NOT_FINITE.sub(_as_string, line) if "nan" in lowered or "inf" in lowered else line

    def _rows(self, relation: Any) -> Iterator[tuple[Any, ...]]:
        """Yield rows while the query runs. DuckDB's `iter_rows` would first collect all of them in memory."""
        [query] = self._database.extract_statements(relation.sql_query())
        # A statement such as INSERT … RETURNING has run already, and has used up its parameters.
        running = self._database.execute(query, self._parameters if query.named_parameters else None)
        while rows := running.fetchmany(BATCH_ROWS):
            yield from rows
        self._finish()


def _batches(reader: pa.RecordBatchReader) -> Iterator[pa.RecordBatch]:
    try:
        yield from reader
    except OSError as error:  # Arrow reports a failed query as if a file had failed.
        raise duckdb.Error(str(error)) from None


def _as_string(found: re.Match[str]) -> str:
    return found[1] or f'"{json.dumps(float(found[0]))}"'


def _distinct(names: list[str]) -> list[str]:
    """Number the repeated names, as after a join. JSON and Parquet would lose such columns."""
    distinct: list[str] = []
    for name in names:
        numbered = (f"{name}_{number}" for number in count(1))
        distinct.append(next(one for one in numbered if one not in distinct and one not in names) if name in distinct else name)
    return distinct
