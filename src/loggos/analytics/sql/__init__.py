"""SQL over topics, tables, files and the cluster's own state. DuckDB runs each query in the caller's process.

Start with session.py. For each statement it finds the names such as `topics.orders`, defines a view for each, and lets DuckDB
run it. sandbox.py does this in a child process, for the console. The session uses these stages, each of which imports only those
above it:

    database.py     starts DuckDB
    language/       splits statements, and finds what they name and use
    sources.py      the clients through which data is read
    file_access/    finds and opens files
    records/        gives types to JSON records, and decides how much to read beforehand for that
    cluster_data/   topics, tables and the cluster's state
    parquet/        Parquet files
    text_files/     CSV and JSON files
    file_views.py   defines the view for each set of files

This module, sandbox.py, sources.py and language/statements.py can be imported without the extra `sql`.
"""

from __future__ import annotations

from loggos.base import extras
from loggos.client.errors import SqlError


def require_extra() -> None:
    """Raise SqlError unless the libraries that queries need are installed. This imports none of them."""
    extras.require_extra("SQL", "sql", "duckdb", "pyarrow", "numpy", "confluent_kafka", "re2", error=SqlError)
