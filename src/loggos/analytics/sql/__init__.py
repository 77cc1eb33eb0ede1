"""SQL over topics, tables, files and the cluster's own state. DuckDB runs each query in the caller's process.

Start with session.py. For each statement it finds the names such as `topics.orders` (statements.py), defines a view for each
(topics.py, tables.py, system.py, file_views.py), and lets DuckDB run it. preparation.py decides how much to read beforehand for
the types of fields. sandbox.py does all this in a child process, for the console.

This module, sandbox.py, sources.py and statements.py can be imported without the extra `sql`.
"""

from __future__ import annotations

from loggos.base import extras
from loggos.client.errors import SqlError


def require_extra() -> None:
    """Raise SqlError unless the libraries that queries need are installed. This imports none of them."""
    extras.require_extra("SQL", "sql", "duckdb", "pyarrow", "numpy", "confluent_kafka", error=SqlError)
