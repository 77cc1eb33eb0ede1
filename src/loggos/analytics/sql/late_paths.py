"""Checks the Parquet files of a call whose path is known only when DuckDB runs it, such as a macro's parameter.

No view can replace such a call, so DuckDB's reader gets the files. The path first passes through a function, which stops the
query if that reader would lose something.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

from loggos.analytics.sql.parquet_files import ParquetFiles
from loggos.analytics.sql.references import Reference
from loggos.client.errors import SqlError

_FUNCTION: Final = "loggos_checked_parquet"
_OWN_SCHEMA_OPTIONS: Final = ("schema", "encryption_config")  # With these, the footers do not show the columns.


class LatePaths:
    """The function that checks a path. `failure` is the error that it raised last, of which DuckDB keeps only the text."""

    def __init__(self, database: Any, warn: Callable[[str], None]) -> None:
        self.failure: SqlError | None = None
        self._database = database
        self._warn = warn
        database.create_function(_FUNCTION, self._check, ["VARCHAR", "BOOLEAN", "BOOLEAN"], "VARCHAR[]")

    def checked_call(self, reference: Reference) -> str | None:
        """Return the call with a check of its path, or None if its options rule that out."""
        options = {name: value or "true" for name, value in reference.options.items()}
        by_name = options.get("union_by_name", "false")
        has_partitions = options.get("hive_partitioning", "true")
        would_repeat_parameter = "?" in by_name + has_partitions
        if would_repeat_parameter or not options.keys().isdisjoint(_OWN_SCHEMA_OPTIONS):
            return None
        paths = f"{_FUNCTION}(to_json({reference.paths})::VARCHAR, ({by_name})::BOOLEAN, ({has_partitions})::BOOLEAN)"
        arguments = [paths, *(f"{name} = {value}" for name, value in options.items())]
        return f"{reference.function}({', '.join(arguments)})"

    def _check(self, encoded: str, by_name: bool, has_partitions: bool) -> list[str]:
        """Return the patterns in the JSON text `encoded`. Raises SqlError if DuckDB's reader would lose data of their files."""
        given = json.loads(encoded)
        patterns = given if isinstance(given, list) else [given]
        options = {"union_by_name": by_name, "hive_partitioning": has_partitions}
        try:
            with self._database.cursor() as cursor:  # The session's own connection is binding the statement.
                files = [(path, None) for (path,) in cursor.execute("FROM glob(?)", [patterns]).fetchall()]
                loss = ParquetFiles(cursor, files, options, self._warn).loss_in_duckdb() if files else ""
            if loss:
                advice = "write the path in 'single quotes' in the call of read_parquet"
                raise SqlError(f"{loss}, and files are combined without loss only if their path is a constant: {advice}")
        except SqlError as error:
            self.failure = error
            raise
        return patterns
