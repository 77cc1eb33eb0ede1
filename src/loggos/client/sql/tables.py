"""`tables.NAME`: a view on the Parquet files of an Iceberg table's current snapshot."""

from __future__ import annotations

import glob
import threading
from collections.abc import Callable, Collection
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from loggos.client.errors import SqlError
from loggos.client.sql.json_columns import StoredJsonColumns
from loggos.client.sql.sources import Sources
from loggos.client.sql.statements import TableName, quote_name, quote_text
from loggos.client.tables.summary import JSON_DOC

if TYPE_CHECKING:
    from loggos.client.tables.snapshots import TableSnapshot


def table_view(
    sources: Sources,
    table: TableName,
    source: str,
    words: Collection[str],
    warn: Callable[[str], None],
    cancelled: threading.Event,
) -> tuple[Any, str]:
    """Return an empty Arrow table, to be registered as `source`, and the query that defines the table. Raises TableNotFound.

    The empty table supplies the columns that no file has yet. `words` are those of the statement.
    """
    if find_spec("pyiceberg") is None:
        raise SqlError("tables need pyiceberg: pip install 'loggos[sql]'")
    from loggos.client.sql.table_samples import sample_table
    from loggos.client.tables.snapshots import read_snapshot  # Importing pyiceberg takes longer than most queries.

    snapshot = read_snapshot(sources.client(), table.name)
    empty, rows = _stored_rows(snapshot, source)
    raw_names = _raw_names(snapshot.schema)
    if not raw_names:
        return empty, rows
    sample = sample_table(sources.files(), snapshot, list(raw_names), cancelled)
    fields = StoredJsonColumns(str(table), sample, raw_names, words)
    for warning in fields.warnings():
        warn(warning)
    columns = {name: quote_name(name) for name in snapshot.schema.names} | fields.expressions
    columns |= {raw: quote_name(name) for name, raw in raw_names.items() if raw.lower() in words}
    return empty, fields.query(columns, f"({rows})")


def _stored_rows(snapshot: TableSnapshot, source: str) -> tuple[Any, str]:
    """Return the empty table, and the query for the columns as they are stored."""
    rows = f"FROM {source}"
    if snapshot.files:
        urls = ", ".join(quote_text(f"loggos://{glob.escape(file.path)}") for file in snapshot.files)
        rows += f" UNION ALL BY NAME FROM read_parquet([{urls}], union_by_name = true, hive_partitioning = false)"
    schema = snapshot.schema
    columns = {column: quote_name(column) for column in schema.names}
    for column, escaped in snapshot.escaped_names.items():
        schema = schema.append(schema.field(column).with_name(escaped))
        columns[column] = f"coalesce({quote_name(column)}, {quote_name(escaped)}) AS {quote_name(column)}"
    return schema.empty_table(), f"SELECT {', '.join(columns.values())} FROM ({rows})"


def _raw_names(schema: Any) -> dict[str, str]:
    """Return an unused name for the text of each `json` column of an Arrow schema."""
    taken = {name.lower() for name in schema.names}
    names = {}
    for field in schema:
        if (field.metadata or {}).get(b"doc") == JSON_DOC.encode():
            name = field.name
            while name.lower() in taken:
                name = f"raw_{name}"
            taken.add(name.lower())
            names[field.name] = name
    return names
