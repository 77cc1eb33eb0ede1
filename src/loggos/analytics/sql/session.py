"""Runs SQL statements on an in-memory DuckDB, in which the cluster's tables are views that are defined for each statement.

Importing Arrow, NumPy, fsspec and the Kafka client takes longer than most queries run.
So only the stage that needs one imports it.
"""

from __future__ import annotations

import logging
import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, timedelta
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

import duckdb

from loggos.analytics.sql.database import Database, open_database
from loggos.analytics.sql.file_views import FileViews
from loggos.analytics.sql.language.digits import MACROS
from loggos.analytics.sql.language.messages import explain, is_unknown_column, unknown_table
from loggos.analytics.sql.language.saved_queries import SavedQueries
from loggos.analytics.sql.language.statements import (
    ONLY_DESCRIBES,
    TableName,
    names_in_strings,
    quote_name,
    rewrite,
    split_statements,
    traits_of,
    words_of,
)
from loggos.analytics.sql.records.binary_json import binary_json_warning
from loggos.analytics.sql.records.misfits import MISFIT, Misfits
from loggos.analytics.sql.records.origins import WARN, Context, Origin
from loggos.analytics.sql.records.scans import Scans
from loggos.analytics.sql.results import Result
from loggos.analytics.sql.sources import Sources
from loggos.analytics.sql.text_files.usage import Usage, words_without_views
from loggos.base.durations import duration_in_ms
from loggos.base.errors import LoggosError
from loggos.base.extras import missing_extra
from loggos.client.errors import SqlError

if TYPE_CHECKING:
    import pyarrow as pa

    from loggos.analytics.decoding.formats import RegistrySettings
    from loggos.analytics.sql.records.views import View

Parameters = Sequence[Any] | Mapping[str, Any] | None
Since = str | datetime | timedelta | None

_logger = logging.getLogger("loggos.client")
# Rule S13. The order matters: the directories cannot be set without external access, and nothing can after the lock.
_CONFINEMENT: Final = """
    SET autoload_known_extensions = false;
    SET allow_persistent_secrets = false;
    SET allowed_directories = ['loggos://'];
    SET enable_external_access = false;
    SET disabled_filesystems = 'LocalFileSystem';
    SET lock_configuration = true;
"""
_READING: Final = ("SELECT", "EXPLAIN", "MULTI")  # DuckDB's statement types; a PIVOT is the last
_WITHOUT_RESULT: Final = ("CREATE", "DROP", "ALTER", "SET")  # DuckDB returns only a heading or a count
# DuckDB takes 12:00 for 12 hours, 20260131 for as many seconds, and 1M for a minute.
_AMBIGUOUS_DURATION: Final = re.compile(r":|[\d.]\s*$|\d\s*M\b")


class SqlSession:
    """One DuckDB database with access to `sources`, which it closes. It runs one statement at a time.

    `since` leaves out older records (since.py). `warn` receives what does not fail a statement but affects its result. With
    `confined_to_bytes`, statements can only read, reach nothing but the cluster, and DuckDB plans with that much memory.
    With `allow_misfits`, a value that does not fit its column is NULL instead of an error.
    """

    def __init__(
        self,
        sources: Sources,
        since: Since = None,
        warn: Callable[[str], None] = _logger.warning,
        *,
        confined_to_bytes: int | None = None,
        allow_misfits: bool = False,
        registry: RegistrySettings | None = None,
        database: Database | None = None,  # if it has been started already
    ) -> None:
        self.allow_misfits = allow_misfits
        self.since = since
        self._sources = sources
        self._warn = warn
        self._registry = registry
        self._is_confined = confined_to_bytes is not None
        self._schemas: dict[TableName, str] = {}  # of the views, one for each table, because DuckDB's names ignore case
        self._columns: dict[TableName, list[str]] = {}  # for suggestions
        self._saved = SavedQueries()
        self._views: list[View] = []  # of the running statement, like the next five
        self._is_finished = False
        self._scans = Scans()
        self._misfits = Misfits()
        self._warnings: dict[str, None] = {}
        self._cancelled = threading.Event()
        self._interruption: type[BaseException] = InterruptedError
        self._has_functions = False
        self._resources = ExitStack()
        self._resources.callback(sources.close)
        self._database, resources = database or open_database(confined_to_bytes)
        self._resources.push(resources)
        self._file_views = FileViews(self._database, sources, self._note, is_confined=self._is_confined)
        self._database.execute(MACROS)
        if self._is_confined:
            self._database.execute(_CONFINEMENT)

    def _create_functions(self) -> None:
        """Register the SQL functions of the views of records, unless that has been done. DuckDB imports NumPy for them."""
        if not self._has_functions:
            self._database.create_function(MISFIT, self._misfits.meet, ["VARCHAR", "BOOLEAN"], "BOOLEAN")
            self._database.create_function(WARN, self._note_for_row, ["VARCHAR", "VARCHAR"], "BOOLEAN")
            self._has_functions = True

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
        import pyarrow as pa

        with self.run(text, parameters) as result:
            return pa.table({}) if result is None else result.table()

    @contextmanager
    def run(self, text: str, parameters: Parameters = None, rows_max: int | None = None) -> Iterator[Result | None]:
        """Run the statements in `text`, and yield the last one's result, if it has one. Read that inside the `with` block.

        Named parameters apply to all statements, and positional ones to the last. Raises SqlError, or a source's own error.
        With `rows_max`, the caller reads at most that many rows, and the result may lack further ones.
        """
        statements = split_statements(text)
        if not statements:
            raise SqlError("there is no statement: write for example SELECT * FROM system.topics")
        for statement in statements[:-1]:
            with self._statement(statement, parameters if isinstance(parameters, Mapping) else None) as result:
                if result is not None:
                    result.discard()
        with self._statement(statements[-1], parameters, rows_max) as result:
            yield result

    def since_ms(self) -> int | None:
        """Return the time that `since` means at this moment. Raises SqlError if it is neither a time nor a duration."""
        if self.since is None:
            return None
        if isinstance(self.since, datetime):
            return int(self.since.timestamp() * 1000)
        if isinstance(self.since, timedelta):
            return int((time.time() - self.since.total_seconds()) * 1000)
        if (ago_ms := duration_in_ms(str(self.since).removesuffix(" ago"))) is not None:
            return int(time.time() * 1000 - ago_ms)
        query = "SELECT epoch_ms(TRY_CAST($1 AS TIMESTAMPTZ)), try(epoch_ms($1::INTERVAL))"
        time_ms, duration_ms = self._database.execute(query, [str(self.since)]).fetchall()[0]
        if time_ms is not None:
            return int(time_ms)
        if duration_ms is None or duration_ms < 0 or _AMBIGUOUS_DURATION.search(str(self.since)):
            raise SqlError(f"since {self.since!r} is neither a duration nor a time: write 30m, 2h, 7d or 2026-01-31T12:00")
        return int(time.time() * 1000 - duration_ms)

    @contextmanager
    def _statement(self, statement: str, parameters: Parameters, rows_max: int | None = None) -> Iterator[Result | None]:
        self._cancelled = threading.Event()
        rewritten, tables = rewrite(statement, self._view_of)
        self._scans = Scans()
        self._file_views.late_paths.failure = None
        self._misfits.restart()
        resources = ExitStack()
        result = None
        self._is_finished = False
        try:
            result = self._start(rewritten, tables, parameters, rows_max, resources)
            yield result
            self._finish()
        except _query_errors() as error:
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
            self._scans.close()
            resources.close()
            self._report_warnings()

    def _finish(self) -> None:
        """Check and commit the statement, unless that has been done: its caller may since have replaced a file that it read."""
        if self._is_finished:
            return
        if self._misfits.stop:  # TRY can hide the error.
            raise self._misfits.stop.error()
        self._file_views.commit()  # EXPLAIN ANALYZE runs a COPY only when its result is read.
        self._is_finished = True

    def _report_warnings(self) -> None:
        warnings = [*self._misfits.warnings(), *self._warnings]
        warnings += [f"in {view.origin.table}, {warning}" for view in self._views for warning in view.checks.warnings()]
        self._warnings.clear()
        self._views = []
        for warning in warnings:
            self._warn(warning)

    def _cause(self, error: Exception, statement: str, tables: list[TableName]) -> BaseException:
        """Return the exception to raise for an error of DuckDB, which keeps only the text of an exception from our code."""
        if self._cancelled.is_set():
            return self._interruption()
        if self._scans.failure:
            return self._scans.failure
        if self._file_views.late_paths.failure:
            return self._file_views.late_paths.failure
        if self._misfits.stop:
            return self._misfits.stop.error()
        if self._is_confined and str(error).startswith("Out of Memory Error"):
            return MemoryError()
        if self._is_confined and isinstance(error, duckdb.PermissionException):
            return SqlError("this query may read only the cluster: name a file as 'loggos:///PATH'")
        if re.search(r'loggos_(?:files_)?\d+_source"? does not exist', str(error)):
            return SqlError("cannot tell which of the cluster's tables a view reads: create it with a unique name, and use that")
        self._columns |= {view.origin.table: view.columns for view in self._views}
        message = explain(str(error), statement, {table: self._columns.get(table, []) for table in tables}, self.tables)
        for view in self._views if is_unknown_column(str(error)) else ():
            if view.inference.first_unreadable:
                message += f" ({view.origin.table} has an unreadable record at {view.inference.first_unreadable})"
        return SqlError(message)

    def _start(
        self, statement: str, tables: list[TableName], parameters: Parameters, rows_max: int | None, resources: ExitStack
    ) -> Result | None:
        """Define the views that a rewritten statement needs, and return its result, if it has one."""
        words = words_of(statement)
        if words in (["show", "tables"], ["show", "all", "tables"]):
            return Result(self._database, self._show_tables(), self._finish)
        parsed = self._database.extract_statements(statement)
        if self._is_confined and any(one.type.name not in _READING for one in parsed):
            raise SqlError("this query may only read: run other statements with `loggos sql`")
        words += traits_of(words)
        words += filter(self._saved.is_view, names_in_strings(statement))
        if parsed[-1].type.name == "TRANSACTION":  # After an error, a transaction allows nothing before its ROLLBACK.
            self._create_functions()  # A ROLLBACK would drop functions that were created in its transaction.
            self._file_views.late_paths.create_function()
            self._database.sql(statement)
            return None
        self._forget_sources()
        resources.callback(self._file_views.end_statement)
        original = statement
        statement, file_views, parameters = self._file_views.rewrite(statement, parameters, self._cancelled)
        if statement != original:
            parsed = self._database.extract_statements(statement)
            tables = [*tables, *file_views]
            words += words_without_views(statement)  # with those of query('…')
        needed, all_words = self._saved.expand(tables, words)
        since_ms = self.since_ms()
        context = Context(self._database, self._sources, all_words, since_ms, self._note, self._cancelled, self._scans, resources)
        opened = needed if words[:1] != ["drop"] else []
        usage = Usage(statement, all_words, rows_max, self.allow_misfits)
        for table in opened:
            if not self._file_views.has_view(table):
                self._open(context, table)
            elif origin := self._file_views.define(table, usage, context):
                self._schemas[table] = table.schema
                self._add_view(table, origin)
        if since_ms is not None and ONLY_DESCRIBES not in words:
            from loggos.analytics.sql.cluster_data.since import check_since

            check_since([view.origin for view in self._views], self._file_views.files_in(statement, opened), all_words)
        if isinstance(parameters, Mapping):
            used = {name.lower() for one in parsed for name in one.named_parameters}
            parameters = {name: value for name, value in parameters.items() if name.lower() in used}
        if self._views:
            from loggos.analytics.sql.records.preparation import Preparation

            preparation = Preparation(context, self._views, self._schemas.values(), self._misfits, statement, parameters or None)
            preparation.run(rows_max, self.allow_misfits)
            self._misfits.restart()
        schemas = {table: self._schemas[table] for table in opened if table in self._schemas}
        warning = binary_json_warning(context, statement, parameters, schemas)
        relation = self._database.sql(statement, params=parameters or None)
        if not self._misfits.stop:
            self._file_views.commit()
        if warning:
            self._note(warning)
        self._saved.record(tables, words)
        if relation is None or parsed[-1].type.name in _WITHOUT_RESULT:
            return None
        has_records = any(view.origin.table.schema in ("topics", "latest") for view in self._views)
        return Result(self._database, relation, self._finish, parameters, has_records=has_records)

    def _add_view(self, table: TableName, origin: Origin) -> None:
        from loggos.analytics.sql.records.views import View

        self._create_functions()
        self._views.append(View(origin, self._view_of(table), f"{self._schemas[table]}_source", self._misfits))

    def _forget_sources(self) -> None:
        """Drop the rows of earlier statements, so that a view that SavedQueries has missed fails instead of returning them."""
        for schema in self._schemas.values():
            self._database.unregister(f"{schema}_source")

    def _show_tables(self) -> Any:
        import pyarrow as pa

        own = self._database.execute(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = 'main' AND table_name NOT LIKE 'loggos_%'"
        ).fetchall()
        names = [*map(str, list_tables(self._sources, self._note)), *sorted(name for (name,) in own)]
        return self._database.from_arrow(pa.table({"name": names}))

    def _view_of(self, table: TableName) -> str:
        schema = self._schemas.setdefault(table, f"loggos_{len(self._schemas)}")
        return f"{schema}.{quote_name(table.name)}"

    def _open(self, context: Context, table: TableName) -> None:
        from loggos.analytics.tables.pointers import TableNotFound
        from loggos.client.streams.arrow_batches import UnknownTopic

        source = f"{self._schemas[table]}_source"
        self._database.execute(f"CREATE SCHEMA IF NOT EXISTS {self._schemas[table]}")
        if table.schema == "system":
            self._database.register(source, self._system_rows(table, context.since_ms))
            self._database.execute(f"CREATE OR REPLACE VIEW {self._view_of(table)} AS FROM {source}")
            self._columns[table] = self._database.sql(f"FROM {source}").columns
            return
        try:
            self._add_view(table, self._origin(context, table))
        except (UnknownTopic, TableNotFound):
            raise SqlError(unknown_table(str(table), self.tables())) from None

    def _origin(self, context: Context, table: TableName) -> Origin:
        if table.schema != "tables":
            from loggos.analytics.sql.cluster_data.topics import TopicOrigin

            return TopicOrigin(context, table, self._registry)
        if find_spec("pyiceberg") is None:
            raise SqlError(missing_extra("reading a table", "sql"))
        from loggos.analytics.sql.cluster_data.tables import TableOrigin  # Importing pyiceberg takes longer than most queries.

        self._file_views.mount()
        return TableOrigin(context, table)

    def _system_rows(self, table: TableName, since_ms: int | None) -> Any:
        from loggos.analytics.sql.cluster_data.system import SYSTEM_TABLES, Request, read_system_table

        if table.name.lower() not in SYSTEM_TABLES:
            raise SqlError(unknown_table(str(table), [TableName("system", name) for name in SYSTEM_TABLES]))
        return read_system_table(SYSTEM_TABLES[table.name.lower()], Request(self._sources, since_ms, self._note))

    def _note(self, warning: str) -> None:
        self._warnings[warning] = None

    def _note_for_row(self, warning: str, value: str) -> bool:
        """Record a warning for DuckDB. With only a constant argument, it would call this while it plans the query."""
        self._note(warning)
        return True


def _query_errors() -> tuple[type[Exception], ...]:
    """Return the exceptions with which a query fails. An `except` clause calls this only after an exception."""
    import pyarrow as pa

    from loggos.client.streams.arrow_batches import ReadCancelled

    return duckdb.Error, pa.ArrowException, ReadCancelled


def list_tables(sources: Sources, warn: Callable[[str], None]) -> list[TableName]:
    """Return the topics, Iceberg tables and system tables. If a service cannot be asked, call `warn` and list the rest.

    Every topic is also a table in `latest`, which is not listed again.
    """
    from loggos.analytics.sql.cluster_data.system import KAFKA_TABLES, SYSTEM_TABLES

    tables = []
    for schema, names_in in (("topics", _topics), ("tables", _iceberg_tables)):
        try:
            tables += [TableName(schema, name) for name in names_in(sources)]
        except LoggosError as error:
            warn(f"cannot list the {schema}: {error}")
    return tables + [TableName("system", name) for name in (SYSTEM_TABLES if sources.cluster else KAFKA_TABLES)]


def _topics(sources: Sources) -> list[str]:
    from loggos.client import kafka_admin

    with sources.kafka() as kafka:
        return [row["topic"] for row in kafka_admin.topics(kafka)]


def _iceberg_tables(sources: Sources) -> list[str]:
    from loggos.analytics.tables.pointers import Pointers

    return list(Pointers(sources.client()).names()) if sources.cluster else []
