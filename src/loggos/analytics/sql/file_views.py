"""Replaces each set of CSV, JSON or Parquet files in a statement by a view, which is defined again for every statement.

DuckDB's own readers guess types from a sample, and cast all files to the columns of the first. The views avoid both.

A *reference* is a place in a statement's text that names files, such as 'sales.csv' or read_csv(…). A *call* is a reference whose
arguments have been evaluated. A reference whose arguments are not constants is *late*, and stays with DuckDB's reader.

The SQL session passes each statement through `FileViews` before DuckDB runs it. `Listing` finds the files, `TextFiles` reads CSV
and JSON, and `ParquetFiles` reads Parquet.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from glob import has_magic
from typing import TYPE_CHECKING, Any, Final

import duckdb

from loggos.analytics.sql.file_access.listing import Files, Listing
from loggos.analytics.sql.file_access.references import Call, Reference, find_references, format_of, number_parameters
from loggos.analytics.sql.language.statements import TableName, literal, on_one_line, quote_name, words_of
from loggos.analytics.sql.parquet.files import ParquetFiles
from loggos.analytics.sql.parquet.fingerprints import representatives
from loggos.analytics.sql.parquet.late_paths import LatePaths
from loggos.analytics.sql.records.origins import Context
from loggos.analytics.sql.sources import Sources
from loggos.analytics.sql.text_files.copy_from import check_headers, with_checked_rows, without_guessed_dates
from loggos.analytics.sql.text_files.usage import Usage, saves_query
from loggos.client.errors import SqlError

if TYPE_CHECKING:
    from loggos.analytics.sql.text_files.json_records import JsonOrigin
    from loggos.analytics.sql.text_files.views import TextFiles

Parameters = Sequence[Any] | Mapping[str, Any] | None

# DuckDB accepts several names for some options of its readers. Each is mapped to the one name that Loggos uses.
_SYNONYMS: Final = {
    **dict.fromkeys(("sep", "separator", "delimiter"), "delim"),
    **dict.fromkeys(("dtypes", "column_types"), "types"),
    "date_format": "dateformat",
    "timestamp_format": "timestampformat",
}
_GUESSES: Final = "guesses the layout, the types and the order of day and month from a sample"


class FileViews:
    """The views of one SQL session's files.

    For each statement, call `rewrite`, then `define` for each view, `commit` if the statement has succeeded, and finally
    `end_statement`. A session that `is_confined` may open only the cluster's files, and no local or S3 ones.
    """

    def __init__(self, database: Any, sources: Sources, warn: Callable[[str], None], *, is_confined: bool) -> None:
        self._database = database
        self._warn = warn
        self._listing = Listing(database, sources, warn, is_confined=is_confined)
        self._is_confined = is_confined
        self._text: TextFiles | None = None  # of the running statement
        self.late_paths = LatePaths(database, warn)
        self._calls: dict[TableName, Call] = {}  # the call that each view stands for
        self._parquet: list[tuple[Call, ParquetFiles]] = []  # the Parquet files that the running statement reads
        self._cancelled = threading.Event()  # is set to cancel the running statement

    def mount(self) -> None:
        """Let DuckDB read `loggos://` URLs that are not in a statement's text, such as those of a table's data files."""
        self._listing.mount()

    def has_view(self, table: TableName) -> bool:
        """Return whether `rewrite` has returned this view."""
        return table in self._calls

    def files_in(self, statement: str, tables: Sequence[TableName]) -> list[str]:
        """Return the paths or patterns of the files that a rewritten statement reads, itself or through the `tables`."""
        direct = [reference.paths[:200] for reference in find_references(statement) if format_of(reference.function)]
        return [*(str(self._calls[table].patterns) for table in tables if table in self._calls), *direct]

    def commit(self) -> None:
        """Check the files of a statement that has succeeded, and complete its uploads to S3. Raises SqlError."""
        if self._text:
            self._text.check_changed_files()
        self._listing.commit()

    def end_statement(self) -> None:
        """Forget the statement's files, and delete its temporary ones."""
        self._parquet.clear()
        self._listing.end_statement()
        if self._text:
            self._text.close()
            self._text = None

    def rewrite(
        self, statement: str, parameters: Parameters, cancelled: threading.Event
    ) -> tuple[str, list[TableName], Parameters]:
        """Return the statement with views in place of files, those views, and its parameters, of which some may be unused."""
        self._cancelled = cancelled
        self._listing.begin_statement(statement)
        statement = with_checked_rows(statement, self._check_copy)
        check_headers(self._database, statement)
        statement = without_guessed_dates(self._database, statement, self._warn)
        return self._rewrite(statement, parameters, is_saved=saves_query(statement))

    def define(self, view: TableName, usage: Usage, context: Context) -> JsonOrigin | None:
        """Define one of the views that `rewrite` has returned, and return None. Raises SqlError.

        For JSON files, the result can instead be a JsonOrigin, a source of their records from which the caller defines the view.
        `usage` says what the statement needs of the view.
        """
        self._database.execute(f"CREATE SCHEMA IF NOT EXISTS {view.schema}")
        call = self._calls[view]
        files = self._find(call)
        if not files:
            raise SqlError(f"no file matches {call.patterns}: check the path")
        if format_of(call.function) != "parquet":
            # Empty CSV files are left out unless all are empty, because DuckDB's reader would find a column in an empty file.
            is_csv = format_of(call.function) == "csv"
            paths = [path for path, size in files if size != 0 or not is_csv]
            return self._text_files().define(view, call, paths or [path for path, _ in files], usage, context)
        query = self._parquet_files(call).query(usage.words)
        self._database.execute(f"CREATE OR REPLACE VIEW {view.schema}.{quote_name(view.name)} AS {query}")
        return None

    def _text_files(self) -> TextFiles:
        from loggos.analytics.sql.text_files.views import TextFiles  # It imports Arrow, which a query on Parquet does without.

        if self._text is None:
            self._text = TextFiles(self._database, self._listing, self._warn, self._cancelled, is_confined=self._is_confined)
        return self._text

    def _check_copy(self, pattern: str) -> bool:
        files = self._listing.find(pattern, "csv")
        return self._text_files().check_copy(list(filter(self._listing.is_listed_file, files)))

    def _rewrite(self, statement: str, parameters: Parameters, *, is_saved: bool) -> tuple[str, list[TableName], Parameters]:
        """Replace the references from last to first, so that the positions of the earlier ones stay valid.

        `is_saved` means that the statement saves its query for later, as CREATE VIEW does.
        """
        references = list(find_references(statement))
        # Replacing a reference removes its parameters, which would shift the later "?". So all parameters get numbers first.
        has_parameters = any(re.search("[?$]", statement[each.start : each.end]) for each in references)
        if has_parameters and parameters and not isinstance(parameters, Mapping):
            statement = number_parameters(statement)
            parameters = {str(number): value for number, value in enumerate(parameters, 1)}
            references = list(find_references(statement))
        views: list[TableName] = []
        for reference in reversed(references):
            call = self._evaluate(reference, parameters if isinstance(parameters, Mapping) else {})
            if call is None:
                replacement = self._late_call(reference)
            else:
                replacement, its_views = self._replacement(call, reference, statement, is_saved=is_saved)
                views += its_views
            if replacement:
                # The line breaks are kept, so that DuckDB's errors have the user's line numbers.
                line_breaks = "\n" * statement.count("\n", reference.start, reference.end)
                replacement = f" {replacement} {line_breaks}"
                statement = statement[: reference.start] + replacement + statement[reference.end :]
        return statement, views, parameters

    def _replacement(self, call: Call, reference: Reference, statement: str, *, is_saved: bool) -> tuple[str, list[TableName]]:
        """Return the SQL that takes the place of a reference, or "" if it stays, and the views in that SQL."""
        format = format_of(call.function)
        # WITH ORDINALITY numbers the rows of a table function, and cannot follow a view.
        has_ordinality = words_of(statement[reference.end :])[:2] == ["with", "ordinality"]
        if format and not self._find(call):
            self._check_none_hidden(call)
            # No file matches. DuckDB reports that itself, unless the name is also a table's.
            return "", []
        # Parquet files with one schema need no view. `direct` is then a call of DuckDB's own reader with the listed files.
        direct = self._parquet_files(call).direct_call() if format == "parquet" else None
        if direct:
            names_one_file = [path for path, _ in self._find(call)] == [call.patterns]
            if names_one_file and not re.search(r"[=*?\[]", call.patterns):  # neither a partition folder nor a wildcard
                return "", []
            # A saved query must list the files again on each run, and only a view can be referred to by the file's name.
            needs_view = is_saved or _uses_alias(reference, statement)
            if has_ordinality or not needs_view:
                return direct, []
        if has_ordinality and format:
            reason = "cannot combine these files" if format == "parquet" else _GUESSES
            raise SqlError(f"WITH ORDINALITY needs DuckDB's own reader, which {reason}: use row_number() OVER ()")
        if has_ordinality:
            return "", []
        # A call without a format is one of `query` or `query_table`, whose argument is SQL text or a table's name.
        return self._view(call, reference.alias) if format else self._quoted_query(call, is_saved=is_saved)

    def _late_call(self, reference: Reference) -> str:
        """Return the SQL that takes the place of a reference whose arguments are not constants, or "" if it stays."""
        format = format_of(reference.function)
        checked = self.late_paths.checked_call(reference) if format == "parquet" else None
        if checked:
            return checked
        problem = f"the arguments of {reference.function} are not constants"
        if format == "parquet":
            self._warn(f"{problem}, so DuckDB casts all files to the columns of the first: write them in 'single quotes'")
        elif format and "columns" not in reference.options:
            raise SqlError(f"{problem}, so DuckDB {_GUESSES}: write them in 'single quotes', or pass columns=")
        return ""

    def _view(self, call: Call, alias: str) -> tuple[str, list[TableName]]:
        """Return the SQL name of the view for a call, and that view. An equal call with the same alias shares it."""
        same = (view for view, known in self._calls.items() if known == call and view.name == alias)
        view = next(same, TableName(f"loggos_files_{len(self._calls)}", alias))
        self._calls[view] = call
        return f"{view.schema}.{quote_name(view.name)}", [view]

    def _quoted_query(self, call: Call, *, is_saved: bool) -> tuple[str, list[TableName]]:
        """Rewrite the references inside a call of DuckDB's `query('SELECT …')` or `query_table('name')`.

        Return a subquery that replaces the call, and the views in that subquery. The subquery is "" if the call can stay.
        """
        text = str(call.patterns)
        if call.function == "query_table":
            names = call.patterns if isinstance(call.patterns, list) else [text]
            # The second argument of `query_table` says whether columns are matched by name. It is parsed as an option named
            # "true".
            union = " UNION ALL BY NAME " if "true" in call.options else " UNION ALL "
            text = union.join(f"FROM {literal(name)}" for name in names)
        if not any(find_references(text)):
            return "", []
        if [statement.type.name for statement in self._database.extract_statements(text)] != ["SELECT"]:
            return "", []
        text = on_one_line(text).rstrip("; ")
        rewritten, views, _ = self._rewrite(text, None, is_saved=is_saved)
        return ("", []) if rewritten == text else (f"({rewritten})", views)

    def _evaluate(self, reference: Reference, parameters: Mapping[str, Any]) -> Call | None:
        """Have DuckDB compute the arguments of a reference. Return None if they are not constants."""
        arguments = [reference.paths, *reference.options.values()]
        expressions = [f"({argument or True})" for argument in arguments]  # An option without a value means true.
        query = f"SELECT {', '.join(expressions)}"
        try:
            parsed = self._database.extract_statements(query)[0]
            used = {name.lower() for name in parsed.named_parameters}
            given = {name: value for name, value in parameters.items() if name.lower() in used}
            patterns, *values = self._database.execute(parsed, given or None).fetchall()[0]
        except (duckdb.BinderException, duckdb.ParserException, duckdb.InvalidInputException):
            return None
        options = {_SYNONYMS.get(name, name): value for name, value in zip(reference.options, values, strict=True)}
        return Call(reference.function, patterns, options)

    def _find(self, call: Call) -> Files:
        """Return the path and size of each of the call's files, or [] if a pattern has no match and `allow_empty` is off."""
        by_pattern = [self._listing.find(pattern, format_of(call.function)) for pattern in call.each_pattern()]
        if not all(by_pattern) and not call.options.get("allow_empty"):
            return []
        return [file for sizes in by_pattern for file in sizes.items()]

    def _check_none_hidden(self, call: Call) -> None:
        """Raise SqlError if DuckDB would read files that the listing has left out."""
        for pattern in call.each_pattern():
            if not self._listing.find(pattern, format_of(call.function)) and self._listing.found_by_duckdb(pattern):
                raise SqlError(f"{pattern} matches only names that begin with _ or a dot: write that character in the pattern")

    def _parquet_files(self, call: Call) -> ParquetFiles:
        """Return the Parquet files of a call. They are cached for the statement, so that their footers are read only once."""
        for known, files in self._parquet:
            if known == call:
                return files
        # `alike` finds the files that have equal schemas, so that only one footer of each schema is parsed.
        alike = partial(representatives, self._listing, cancelled=self._cancelled)
        files = ParquetFiles(self._database, self._find(call), call.options, self._warn, alike)
        self._parquet.append((call, files))
        return files


def _uses_alias(reference: Reference, statement: str) -> bool:
    """Return whether a statement may refer to a file by its name, as `sales.n` does to 'sales.parquet'."""
    if reference.alias == reference.function or has_magic(reference.alias):
        return False
    return reference.alias.lower() in words_of(f"{statement[: reference.start]} {statement[reference.end :]}")
