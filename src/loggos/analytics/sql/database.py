"""Starts the DuckDB of a session. That takes as long as importing the rest of SQL, so a command does both at once."""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from typing import Any, Final, NamedTuple

import duckdb

_CONFIG: Final = {
    "autoinstall_known_extensions": False,
    "python_enable_replacements": False,  # or a table's name could mean a local variable of the session
}
_CONFINED_THREADS: Final = 2  # The machine may be a node of the cluster.


class Database(NamedTuple):
    """An in-memory DuckDB. Closing `resources` ends it, and deletes its temporary files."""

    connection: Any
    resources: ExitStack


def open_database(confined_to_bytes: int | None = None) -> Database:
    """Start a DuckDB. One that is confined to some memory writes no temporary files."""
    config: dict[str, Any] = dict(_CONFIG)
    with ExitStack() as resources:
        if confined_to_bytes is None:  # By default DuckDB spills into the working directory.
            config["temp_directory"] = resources.enter_context(tempfile.TemporaryDirectory(prefix="loggos-sql-"))
        else:
            config |= {"temp_directory": "", "memory_limit": f"{confined_to_bytes}B", "threads": _CONFINED_THREADS}
        connection: Any = resources.enter_context(duckdb.connect(config=config))
        connection.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false")
        # Preparing a statement tries it with columns that may not fit, which must not end the user's transaction.
        connection.execute("SET default_transaction_invalidation_policy = 'SYNTACTIC_ERRORS_DO_NOT_INVALIDATE'")
        return Database(connection, resources.pop_all())
