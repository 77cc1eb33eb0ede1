"""Runs SQL statements on an in-memory DuckDB, in which the cluster's tables are views that are defined for each statement."""

from __future__ import annotations

import logging
import re
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from typing import Any, Final

import duckdb
import pyarrow as pa

from loggos.client.errors import SqlError
from loggos.client.sql.files import ClusterFiles
from loggos.client.sql.json_columns import MISFIT
from loggos.client.sql.messages import explain, unknown_table
from loggos.client.sql.results import Result
from loggos.client.sql.saved_queries import SavedQueries
from loggos.client.sql.sources import Sources
from loggos.client.sql.statements import TableName, names_in_strings, quote_name, rewrite, split_statements, words_of
from loggos.client.sql.system import SYSTEM_TABLES, Request, read_system_table
from loggos.client.sql.table_names import list_tables
from loggos.client.sql.tables import table_view
from loggos.client.sql.topics import TopicSource
from loggos.client.streams.arrow_batches import UnknownTopic
from loggos.client.tables.pointers import TableNotFound

Parameters = Sequence[Any] | Mapping[str, Any] | None
Since = str | datetime | timedelta | None

_logger = logging.getLogger("loggos.client")
_CONFIG: Final = {
    "autoinstall_known_extensions": False,
    "python_enable_replacements": False,  # or a table's name could mean a local variable of this module
}
# Rule S13. The order matters: the directories cannot be set without external access, and nothing can after the lock.
_CONFINEMENT: Final = """
    SET autoload_known_extensions = false;
    SET allow_persistent_secrets = false;
    SET allowed_directories = ['loggos://'];
    SET enable_external_access = false;
    SET disabled_filesystems = 'LocalFileSystem';
    SET lock_configuration = true;
"""
_CONFINED_THREADS: Final = 2  # The machine may be a node of the cluster.
_READING: Final = ("SELECT", "EXPLAIN", "MULTI")  # DuckDB's statement types; a PIVOT is the last
_WITHOUT_RESULT: Final = ("CREATE", "DROP", "ALTER", "SET")  # DuckDB returns only a heading or a count
# DuckDB takes 12:00 for 12 hours, 20260131 for as many seconds, and 1M for a minute.
_AMBIGUOUS_DURATION: Final = re.compile(r":|[\d.]\s*$|\d\s*M\b")


class SqlSession:
    """One DuckDB database with access to `sources`, which it closes. It runs one statement at a time.

    `since` narrows `topics.*` and `system.metrics`. `warn` receives what does not fail a statement but affects its result. With
    `confined_to_bytes`, statements can only read, reach nothing but the cluster, and DuckDB plans with that much memory.
    """

    def __init__(
        self,
        sources: Sources,
        since: Since = None,
        warn: Callable[[str], None] = _logger.warning,
        *,
        confined_to_bytes: int | None = None,
    ) -> None:
        self.since = since
        self._sources = sources
        self._warn = warn
        self._is_confined = confined_to_bytes is not None
        self._schemas: dict[TableName, str] = {}  # of the views, one for each table, because DuckDB's names ignore case
        self._columns: dict[TableName, list[str]] = {}  # for suggestions
        self._saved = SavedQueries()
        self._topics: list[TopicSource] = []  # of the running statement, like the next two
        self._warnings: dict[str, None] = {}
        self._cancelled = threading.Event()
        self._interruption: type[BaseException] = InterruptedError
        self._resources = ExitStack()
        self._resources.callback(sources.close)
        self._database = self._open_database(confined_to_bytes)

    def _open_database(self, memory_bytes: int | None) -> Any:
        config: dict[str, Any] = dict(_CONFIG)
        if memory_bytes is None:  # By default DuckDB spills into the working directory.
            config["temp_directory"] = self._resources.enter_context(tempfile.TemporaryDirectory(prefix="loggos-sql-"))
        else:
            config |= {"temp_directory": "", "memory_limit": f"{memory_bytes}B", "threads": _CONFINED_THREADS}
        database: Any = self._resources.enter_context(duckdb.connect(config=config))
        database.execute("SET TimeZone = 'UTC'; SET enable_progress_bar = false")
        database.register_filesystem(ClusterFiles(self._sources, is_writable=not self._is_confined))
        database.create_function(MISFIT, self._note_misfit, ["VARCHAR", "VARCHAR"], "BOOLEAN")
        if self._is_confined:
            database.execute(_CONFINEMENT)
        return database

    def __enter__(self) -> SqlSession:
        return self

    def __exit__(self, *_: object) -> None:
        self._resources.close()

    def interrupt(self, exception: type[BaseException] = InterruptedError) -> None:
        """End the running statement with `exception`. Any thread or signal handler may call this."""
        self._interruption = exception
        self._cancelled.set()
        with suppress(duckdb.ConnectionException):  # already closed
            self._database.interrupt()

    def tables(self) -> list[TableName]:
        """Return the cluster's tables, as far as they can be listed."""
        return list_tables(self._sources, _logger.debug)

    def table(self, text: str, parameters: Parameters = None) -> pa.Table:
        """Run the statements in `text`, and return the rows of the last one."""
        with self.run(text, parameters) as result:
            return pa.table({}) if result is None else result.table()

    @contextmanager
    def run(self, text: str, parameters: Parameters = None) -> Iterator[Result | None]:
        """Run the statements in `text`, and yield the last one's result, if it has one. Read that inside the `with` block.

        Named parameters apply to all statements, and positional ones to the last. Raises SqlError, or a source's own error.
        """
        statements = split_statements(text)
        if not statements:
            raise SqlError("there is no statement: write for example SELECT * FROM system.topics")
        for statement in statements[:-1]:
            with self._statement(statement, parameters if isinstance(parameters, Mapping) else None) as result:
                if result is not None:
                    result.discard()
        with self._statement(statements[-1], parameters) as result:
            yield result

    def since_ms(self) -> int | None:
        """Return the time that `since` means at this moment. Raises SqlError if it is neither a time nor a duration."""
        if self.since is None:
            return None
        if isinstance(self.since, datetime):
            return int(self.since.timestamp() * 1000)
        if isinstance(self.since, timedelta):
            return int((time.time() - self.since.total_seconds()) * 1000)
        query = "SELECT epoch_ms(TRY_CAST($1 AS TIMESTAMPTZ)), try(epoch_ms($1::INTERVAL))"
        time_ms, duration_ms = self._database.execute(query, [str(self.since)]).fetchall()[0]
        if time_ms is not None:
            return int(time_ms)
        if duration_ms is None or duration_ms < 0 or _AMBIGUOUS_DURATION.search(str(self.since)):
            raise SqlError(f"since {self.since!r} is neither a duration nor a time: write 30m, 2h, 7d or 2026-01-31T12:00")
        return int(time.time() * 1000 - duration_ms)

    @contextmanager
    def _statement(self, statement: str, parameters: Parameters) -> Iterator[Result | None]:
        self._cancelled = threading.Event()
        rewritten, tables = rewrite(statement, self._view_of)
        result = None
        try:
            relation = self._start(rewritten, tables, parameters)
            result = None if relation is None else Result(relation)
            yield result
        except (duckdb.Error, pa.ArrowException) as error:
            raise self._cause(error, statement, tables) from None
        except RuntimeError as error:
            if str(error) == "Query interrupted":  # what DuckDB makes of Ctrl-C
                raise KeyboardInterrupt from None
            raise
        finally:
            self._cancelled.set()
            if result is not None:
                result.close()
            self._database.abort()  # Ctrl-C can leave a call unfinished, which would block the next statement.
            while self._topics:
                self._topics.pop().close()
            for warning in list(self._warnings):
                self._warn(warning)
            self._warnings.clear()

    def _cause(self, error: Exception, statement: str, tables: list[TableName]) -> BaseException:
        """Return the exception to raise for an error of DuckDB, which keeps only the text of an exception from our code."""
        if self._cancelled.is_set():
            return self._interruption()
        if failure := next((topic.failure for topic in self._topics if topic.failure), None):
            return failure
        if self._is_confined and str(error).startswith("Out of Memory Error"):
            return MemoryError()
        if self._is_confined and isinstance(error, duckdb.PermissionException):
            return SqlError("this query may read only the cluster: name a file as 'loggos:///PATH'")
        if re.search(r'loggos_\d+_source"? does not exist', str(error)):
            return SqlError("cannot tell which of the cluster's tables a view reads: create it with a unique name, and use that")
        columns = {table: self._columns.get(table, []) for table in tables}
        return SqlError(explain(str(error), statement, columns, self.tables))

    def _start(self, statement: str, tables: list[TableName], parameters: Parameters) -> Any:
        """Define the views that a rewritten statement needs, and return its DuckDB relation, or None if it has no result."""
        words = words_of(statement)
        if words in (["show", "tables"], ["show", "all", "tables"]):
            return self._show_tables()
        parsed = self._database.extract_statements(statement)
        if self._is_confined and any(one.type.name not in _READING for one in parsed):
            raise SqlError("this query may only read: run other statements with `loggos sql`")
        words += filter(self._saved.is_view, names_in_strings(statement))
        if parsed[-1].type.name == "TRANSACTION":  # After an error, a transaction allows nothing before its ROLLBACK.
            self._database.sql(statement)
            return None
        self._forget_sources()
        needed, all_words = self._saved.expand(tables, words)
        since_ms = self.since_ms()
        for table in needed if words[:1] != ["drop"] else ():
            self._define(table, all_words, since_ms)
        if isinstance(parameters, Mapping):
            used = {name.lower() for one in parsed for name in one.named_parameters}
            parameters = {name: value for name, value in parameters.items() if name.lower() in used}
        relation = self._database.sql(statement, params=parameters or None)
        self._saved.record(tables, words)
        return None if parsed[-1].type.name in _WITHOUT_RESULT else relation

    def _forget_sources(self) -> None:
        """Drop the rows of earlier statements, so that a view that SavedQueries has missed fails instead of returning them."""
        for schema in self._schemas.values():
            self._database.unregister(f"{schema}_source")

    def _show_tables(self) -> Any:
        own = self._database.execute(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = 'main' AND table_name NOT LIKE 'loggos_%'"
        ).fetchall()
        names = [*map(str, list_tables(self._sources, self._note)), *sorted(name for (name,) in own)]
        return self._database.from_arrow(pa.table({"name": names}))

    def _view_of(self, table: TableName) -> str:
        schema = self._schemas.setdefault(table, f"loggos_{len(self._schemas)}")
        return f"{schema}.{quote_name(table.name)}"

    def _define(self, table: TableName, words: Collection[str], since_ms: int | None) -> None:
        source = f"{self._schemas[table]}_source"
        try:
            if table.schema == "tables":
                rows, view = table_view(self._sources, table, source, words, self._note, self._cancelled)
                if since_ms is not None:
                    self._note(f"since does not narrow {table}: filter it with WHERE, such as on _time")
            elif table.schema == "system":
                rows = self._system_rows(table, since_ms)
                view = f"FROM {source}"
            else:
                rows = TopicSource(self._sources, table, words, since_ms, self._cancelled)
                self._topics.append(rows)
                view = rows.view(source, self._note)
        except (UnknownTopic, TableNotFound):
            raise SqlError(unknown_table(str(table), self.tables())) from None
        self._database.register(source, rows)
        self._database.execute(f"CREATE SCHEMA IF NOT EXISTS {self._schemas[table]}")
        self._database.execute(f"CREATE OR REPLACE VIEW {self._view_of(table)} AS {view}")
        self._columns[table] = self._database.sql(f"FROM {self._view_of(table)}").columns

    def _system_rows(self, table: TableName, since_ms: int | None) -> Any:
        if table.name.lower() not in SYSTEM_TABLES:
            raise SqlError(unknown_table(str(table), [TableName("system", name) for name in SYSTEM_TABLES]))
        return read_system_table(SYSTEM_TABLES[table.name.lower()], Request(self._sources, since_ms, self._note))

    def _note(self, warning: str) -> None:
        self._warnings[warning] = None

    def _note_misfit(self, warning: str, value: str) -> bool:
        """Record a warning for DuckDB. With only a constant argument, it would call this while it plans the query."""
        self._note(warning)
        return True
