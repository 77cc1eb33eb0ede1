"""`tables.NAME`: a view on the Parquet files of an Iceberg table's current snapshot."""

from __future__ import annotations

import glob
from collections.abc import Collection, Iterator
from importlib.util import find_spec
from typing import Any

from loggos.client.errors import SqlError
from loggos.client.sql.sources import Sources
from loggos.client.sql.statements import TableName, quote_name, quote_text
from loggos.client.tables.summary import JSON_DOC


def table_view(sources: Sources, name: str, source: str) -> tuple[Any, str]:
    """Return an empty Arrow table, to be registered as `source`, and the query that defines the table. Raises TableNotFound.

    The empty table supplies the columns that no file has yet.
    """
    if find_spec("pyiceberg") is None:
        raise SqlError("tables need pyiceberg: pip install 'loggos[sql]'")
    from loggos.client.tables.snapshots import read_snapshot  # Importing pyiceberg takes longer than most queries.

    snapshot = read_snapshot(sources.client(), name)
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


def json_warnings(table: TableName, schema: Any, words: Collection[str]) -> Iterator[str]:
    """Yield a warning for each `json` column of an Arrow schema that a statement with these `words` seems to use as text."""
    if any(word in ("->", "json", "from_json") or word.startswith("json_") for word in words):
        return
    for field in schema:
        if field.name.lower() in words and (field.metadata or {}).get(b"doc") == JSON_DOC.encode():
            yield (
                f"{field.name} in {table} is JSON text, so len, IN and [1] apply to its characters: "
                "read a list with ->>'$[*]', and a field with ->>'name'"
            )
