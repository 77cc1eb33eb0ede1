"""Checks the files of a `read_parquet` call whose path is *late*: known only when DuckDB runs it, as in a macro.

DuckDB's reader casts all files to the columns and types of the first, which can lose data. Loggos usually avoids that by
replacing the call with a view, but a view needs a constant path. A late path is instead wrapped in an SQL function, which stops
the query if DuckDB's reader would lose something.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

from loggos.analytics.sql.file_access.references import Reference
from loggos.analytics.sql.parquet.files import ParquetFiles
from loggos.client.errors import SqlError

_FUNCTION: Final = "loggos_checked_parquet"
# With these options, the files' footers do not show which columns are read, so the files cannot be compared.
_OWN_SCHEMA_OPTIONS: Final = ("schema", "encryption_config")


class LatePaths:
    """Registers the SQL function that checks a path, and inserts that function into calls.

    `failure` is the error that the function raised last. It is kept here because DuckDB passes on only an error's text.
    """

    def __init__(self, database: Any, warn: Callable[[str], None]) -> None:
        self.failure: SqlError | None = None
        self._database = database
        self._warn = warn
        self._has_function = False

    def create_function(self) -> None:
        """Register the SQL function, unless that has been done. DuckDB imports NumPy for it, which takes 0.1 s."""
        if not self._has_function:
            self._database.create_function(_FUNCTION, self._check, ["VARCHAR", "BOOLEAN", "BOOLEAN"], "VARCHAR[]")
            self._has_function = True

    def checked_call(self, reference: Reference) -> str | None:
        """Return SQL for the call `reference` with its path wrapped in the check, or None if the call cannot be checked."""
        options = {name: value or "true" for name, value in reference.options.items()}
        by_name = options.get("union_by_name", "false")
        has_partitions = options.get("hive_partitioning", "true")
        # These two options appear twice in the result. A "?" in them would become two parameters, of which one has no value.
        would_repeat_parameter = "?" in by_name + has_partitions
        if would_repeat_parameter or not options.keys().isdisjoint(_OWN_SCHEMA_OPTIONS):
            return None
        self.create_function()
        # The path may be one string or a list. As JSON, both fit the function's one signature.
        paths = f"{_FUNCTION}(to_json({reference.paths})::VARCHAR, ({by_name})::BOOLEAN, ({has_partitions})::BOOLEAN)"
        arguments = [paths, *(f"{name} = {value}" for name, value in options.items())]
        return f"{reference.function}({', '.join(arguments)})"

    def _check(self, encoded: str, by_name: bool, has_partitions: bool) -> list[str]:
        """Return the patterns in the JSON text `encoded`. Raises SqlError if DuckDB's reader would lose data of their files."""
        given = json.loads(encoded)
        patterns = given if isinstance(given, list) else [given]
        options = {"union_by_name": by_name, "hive_partitioning": has_partitions}
        try:
            # The check needs a connection of its own, because the session's connection is busy binding the statement.
            with self._database.cursor() as cursor:
                files = [(path, None) for (path,) in cursor.execute("FROM glob(?)", [patterns]).fetchall()]
                loss = ParquetFiles(cursor, files, options, self._warn).loss_in_duckdb() if files else ""
            if loss:
                advice = "write the path in 'single quotes' in the call of read_parquet"
                raise SqlError(f"{loss}, and files are combined without loss only if their path is a constant: {advice}")
        except SqlError as error:
            self.failure = error
            raise
        return patterns
