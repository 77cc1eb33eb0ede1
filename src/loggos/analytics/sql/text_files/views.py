"""Defines the view for a set of CSV or JSON files.

A CSV view has two parts: a table of cells, and their conversion. The cells come from the reader of jobs, unless the query has
an option that only DuckDB's reader knows, or the file is so regular that both agree.
A file is scanned once for its types and again for the query, and never held in memory.
JSON is typed like a topic, unless it is so regular that DuckDB's reader gives the same result.
"""

from __future__ import annotations

import codecs
import os
import re
import tempfile
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

import duckdb

from loggos.analytics.sql.file_access.column_names import FILE
from loggos.analytics.sql.file_access.listing import COPY_PREFIX, Listing, as_named_by_duckdb, for_duckdb
from loggos.analytics.sql.file_access.partitions import HIVE_OPTIONS, partitions_of
from loggos.analytics.sql.file_access.references import Call
from loggos.analytics.sql.language.statements import TableName, call_sql, literal, quote_name, quote_text, select_sql
from loggos.analytics.sql.records.origins import KEY_FUNCTIONS, Context
from loggos.analytics.sql.records.scans import Scans
from loggos.analytics.sql.text_files.cell_types import KEEPS_CELLS, CellTypes, Doubt, Spelling
from loggos.analytics.sql.text_files.chunks import CHUNK_BYTES
from loggos.analytics.sql.text_files.column_uses import Use, Uses
from loggos.analytics.sql.text_files.csv_files import BLOCK_BYTES, CsvFiles, check_rows, detect_delimiter, read_text
from loggos.analytics.sql.text_files.regular_csv import MAYBE_IN_DOUBT, regular_types
from loggos.analytics.sql.text_files.regular_json import regular_columns
from loggos.analytics.sql.text_files.usage import Usage
from loggos.base.errors import InputError
from loggos.base.tabular.delimited import UnclearFormat
from loggos.base.tabular.encoding import EncodingError, encoding_of
from loggos.base.tabular.extra_rows import CHOICES
from loggos.base.tabular.headers import PartLayout, is_part, recorded_layouts
from loggos.base.tabular.row_dicts import SKIP_MAX, CsvOptions
from loggos.base.tabular.streams import compression_of, decompressed, has_cr_line_ends
from loggos.client.errors import SqlError

if TYPE_CHECKING:
    from loggos.analytics.sql.text_files.json_records import JsonOrigin

Warn = Callable[[str], None]
_Versions = dict[str, tuple[int, int, int]]  # by path: the inode, the size and the time of the last write

_CONFINED_COPY_BYTES: Final = 1 << 30  # of temporary files for one statement; the machine may be a node of the cluster
_UNSUPPORTED_GZIP_FLAGS: Final = 0x13  # FTEXT, FHCRC and FCOMMENT of RFC 1952, which DuckDB rejects
_FORMATS: Final = ("timestampformat", "dateformat")
_OWN_OPTIONS: Final = ("totals", "extra_headers")  # DuckDB does not know them.
_KEEP_ROWS: Final = dict.fromkeys(_OWN_OPTIONS, "keep")
_SHARED_OPTIONS: Final = {  # those that work with the reader of jobs
    *("delim", "header", "skip", *_OWN_OPTIONS, "encoding", "nullstr", "filename", "union_by_name"),
    *("types", "all_varchar", "sample_size", "decimal_separator", "thousands", *_FORMATS),
    *HIVE_OPTIONS,
}
_REGULAR_OPTIONS: Final = {
    "hive_partitioning",
    "delim",
    "header",
    "filename",
    "union_by_name",
    "sample_size",
    "types",
    "all_varchar",
    *_OWN_OPTIONS,
}
_TEMPORAL: Final = re.compile(r"(?:DATE|TIMESTAMP)[\w ]*", re.IGNORECASE)
_SPLITTING_OPTIONS: Final = {"format", "compression", "ignore_errors", "maximum_object_size", "allow_empty"}  # of JSON
_ORIGIN_OPTIONS: Final = {
    *("records", "filename", "union_by_name", "auto_detect", "sample_size", "maximum_sample_files"),
    *_FORMATS,
    *HIVE_OPTIONS,
}
_REGULAR_JSON_OPTIONS: Final = {"format", "union_by_name", "auto_detect", "sample_size", "maximum_sample_files"}
_TEXT: Final = re.compile(r"VARCHAR|TEXT|STRING|CHAR|ENUM", re.IGNORECASE)


class TextFiles:
    """The views of one statement's CSV and JSON files. `cancelled` ends their reads, and `close` deletes their copies."""

    def __init__(self, database: Any, listing: Listing, warn: Warn, cancelled: threading.Event, *, is_confined: bool) -> None:
        self._database = database
        self._warn = warn
        self._is_confined = is_confined
        self._listing = listing
        self._scans = Scans()
        self._copies = ExitStack()
        self._copied_bytes = 0
        self._proofs: list[tuple[_Versions, Callable[[], bool]]] = []  # of the files' types, with a function that repeats each
        self._cancelled = cancelled

    def close(self) -> None:
        """Delete the statement's temporary files."""
        self._copies.close()

    def define(self, view: TableName, call: Call, paths: list[str], usage: Usage, context: Context) -> JsonOrigin | None:
        """Define a view of the files `paths`, or return the origin from which the caller defines it. Raises SqlError."""
        self._scans = context.scans
        try:
            paths = [self._rereadable(path) for path in paths]
            if "csv" in call.function:
                rows, columns = self._watched_csv(view, call, paths, usage)
            elif others := call.options.keys() - _SPLITTING_OPTIONS - _ORIGIN_OPTIONS:
                rows, columns = self._duckdb_json(call, paths, min(others))
            elif regular := self._regular_json(view, call, paths, usage):
                rows, columns = regular
            else:
                return self._json_origin(context, call, paths, usage.column_uses(self._database, view))
        except (InputError, OSError) as error:
            if context.cancelled.is_set():
                raise duckdb.InterruptException from None
            raise SqlError(str(error)) from None
        if filename := call.options.get("filename", "filename" in usage.words and "filename" not in map(str.lower, columns)):
            columns.setdefault(filename if isinstance(filename, str) else "filename", f"replace({FILE}, '{COPY_PREFIX}', '')")
        self._database.execute(f"CREATE OR REPLACE VIEW {view.schema}.{quote_name(view.name)} AS {select_sql(columns, rows)}")
        return None

    def check_copy(self, paths: list[str]) -> bool:
        """Return whether a job has recorded the layout of all the files of a COPY. Raises SqlError for an extra row."""
        recorded = recorded_layouts(paths, self._listing.open)
        try:
            for path in paths:
                self._check_for_duckdb(path, _KEEP_ROWS if path in recorded else {})
        except InputError as error:
            raise SqlError(f"{error}; COPY has no such option, so write INSERT INTO … FROM read_csv(…)") from None
        return bool(paths) and recorded.keys() == set(paths)

    def _check_for_duckdb(self, path: str, options: Mapping[str, Any]) -> str:
        """Raise InputError if a file that DuckDB reads has an extra row, such as a total. Return its delimiter, if known."""
        if "compression" in options or path.endswith(".zst"):  # Python may lack the package.
            return ""
        read = partial(self._read, path, options.get("encoding", ""))
        delimiter = _delimiter(options)
        with suppress(EncodingError):  # DuckDB has its own options for that, and its own error.
            delimiter = delimiter if len(delimiter) == 1 else detect_delimiter(read(), path)
            reading = _csv_options(options)._replace(delimiter=delimiter)
            if (reading.totals, reading.extra_headers) != ("keep", "keep"):
                check_rows(read(), path, reading, options.get("comment", ""))
        return delimiter

    def _watched_csv(self, view: TableName, call: Call, paths: list[str], usage: Usage) -> tuple[str, dict[str, str]]:
        """Return the result of `_csv`, which `check_changed_files` compares with that for the files as they are then."""
        versions = _local_versions(paths)
        rows, columns = self._csv(view, call, paths, usage)

        def still_holds() -> bool:
            try:
                return self._csv(view, call, paths, usage)[1] == columns
            except InputError, OSError, SqlError:
                return False

        if not usage.may_replace(paths):
            self._proofs.append((versions, still_holds))
        return rows, dict(columns)

    def _csv(self, view: TableName, call: Call, paths: list[str], usage: Usage) -> tuple[str, dict[str, str]]:
        """Return SQL for the table of cells, and for each column."""
        options = call.options
        scan = None
        read = partial(self._read, encoding=options.get("encoding", ""))
        readable = list(filter(self._listing.can_open, paths))
        recorded = recorded_layouts(readable, self._listing.open)
        reading = _csv_options(options)
        if _suits_shared_reader(options) and readable == paths:
            scan = CsvFiles(paths, read, reading, recorded, partitions_of(paths, options), self._warn)
            rows = ""  # until it is known whether the files are regular
            delimiters = {path: layout.delimiter if len(layout.names) > 1 else "" for path, layout in scan.layouts.items()}
        else:
            other = min(options.keys() - _SHARED_OPTIONS, default="these arguments")
            only_keep = f"rows cannot be skipped in read_csv with {other}: pass 'keep', and leave them out with WHERE"
            if "skip" in (reading.totals, reading.extra_headers):
                raise SqlError(only_keep)
            own = {path: options | _KEEP_ROWS if path in recorded else options for path in readable}
            try:
                delimiters = {path: self._check_for_duckdb(path, own[path]) for path in readable}
            except UnclearFormat as question:
                raise SqlError(f"{question}; but {only_keep}") from None
            rows = self._duckdb_cells(paths, _as_recorded(options, [recorded.get(path) for path in paths]))
        delimiters |= dict.fromkeys(recorded, ",")  # Python writes a decimal point.
        uses = cache(partial(usage.column_uses, self._database, view))
        if count := usage.preview_rows():
            first = self._shared_cells(view, scan, options, count) if scan else f"(FROM {rows} LIMIT {count})"
            with suppress(SqlError):  # Later rows may settle what the first ones leave unclear.
                return first, self._csv_columns(call, scan, first, {}, delimiters, partial(self._column_of_preview, uses))
        proven: dict[str, str] = {}
        names = set(scan.names if scan else self._types(rows)) - {FILE}
        unused = {name for name in names if not usage.may_read(view, name)}
        regular = self._regular_cells(scan, paths, options, unused) if scan else None
        if scan and regular:
            rows, proven = regular
            if unused and names - unused - proven.keys():  # An unused column may show the decimal mark of the others.
                rows, proven = self._regular_cells(scan, paths, options, ()) or regular
        elif scan:
            rows = self._shared_cells(view, scan, options)
        if names - proven.keys() <= unused:
            proven = dict.fromkeys(unused, "VARCHAR") | proven
        proven = {name: kind for name, kind in proven.items() if kind != MAYBE_IN_DOUBT or uses().of(name) in KEEPS_CELLS}
        columns = self._csv_columns(call, scan, rows, proven, delimiters, partial(self._column, uses, usage.allows_misfits))
        if scan and len(paths) > 1 and "union_by_name" not in options:
            for name in columns:
                doubt = scan.renamed(name) if name.lower() in usage.words else ""
                if doubt and uses().by_name(name) not in Use.SHOWN:
                    raise SqlError(doubt)
        return rows, columns

    def _column(self, uses: Callable[[], Uses], allows_misfits: bool, cells: CellTypes, name: str, declared: str) -> str:
        """Return SQL for a column's values. Raises SqlError if they are in doubt, and the statement depends on that."""
        try:
            return cells.expression(name, declared)
        except Doubt as doubt:
            harmless = Use(0) if declared else doubt.harmless
            if uses().of(name) in harmless and not declared:
                if doubt.has_misfits and Use.SHOWN in uses().of(name):
                    self._warn(str(doubt))
                return quote_name(name)
            if doubt.has_misfits and allows_misfits:
                warning = cells.leave_out_misfits(name)
                if uses().of(name):
                    self._warn(warning)
                return self._column(uses, False, cells, name, declared)
            message = f"{doubt}, or allow misfits (--allow-misfits) to get NULL there" if doubt.has_misfits else str(doubt)
            if uses().by_name(name) not in harmless:
                raise SqlError(message) from None
            # DuckDB evaluates this only if the column is needed, which a `*` does not show.
            return f"CAST(error({quote_text(message)}) AS {declared or 'VARCHAR'})"

    def _column_of_preview(self, uses: Callable[[], Uses], cells: CellTypes, name: str, declared: str) -> str:
        """Return SQL for a column of the first rows. Raises SqlError if showing them depends on a doubt."""
        try:
            return cells.expression(name, declared)
        except Doubt as doubt:
            if uses().of(name) not in doubt.harmless:
                raise SqlError(str(doubt)) from None
            return self._column(uses, False, cells, name, declared)

    def _csv_columns(
        self,
        call: Call,
        scan: CsvFiles | None,
        rows: str,
        proven: dict[str, str],
        delimiters: Mapping[str, str],
        column: Callable[[CellTypes, str, str], str],
    ) -> dict[str, str]:
        """Return SQL for each column of a table of cells. Those in `proven` have their type; `column` gives the others."""
        options = call.options
        types = self._types(rows)
        stated = options.get("columns") or options.get("types") or {}
        if not isinstance(stated, dict | list):
            raise SqlError(f"{stated!r} is not a list of types: write for example types={{'zip': 'VARCHAR'}}")
        pairs = stated.items() if isinstance(stated, dict) else zip(types, stated, strict=False)
        declared = {name.lower(): str(self._database.sqltype(kind)) for name, kind in pairs}
        unknown = declared.keys() - set(map(str.lower, types))
        if scan and unknown:
            raise SqlError(f"{call.patterns} has no column {min(unknown)}: its columns are {', '.join(types)}")
        declared = self._stated_partitions(scan, options) | declared
        default = "VARCHAR" if options.get("all_varchar") or "auto_type_candidates" in options else ""
        wanted = {name: declared.get(name.lower(), default) for name, kind in types.items() if kind == "VARCHAR"}
        typed = [name for name, kind in wanted.items() if not _TEXT.match(kind) and name not in proven]
        cells = CellTypes(self._database, rows, typed, _spelling(options), delimiters)
        for path in delimiters if "DOUBLE" in proven.values() else ():
            cells.note_decimal_point(path)
        columns = {name: f"{quote_name(name)}::{wanted.get(name) or kind}" for name, kind in types.items()}
        return columns | {name: column(cells, name, wanted[name]) for name in typed}

    def _stated_partitions(self, scan: CsvFiles | None, options: dict[str, Any]) -> dict[str, str]:
        """Return the types that a call states for partition columns. The others get theirs from their cells."""
        stated = {name.lower(): str(self._database.sqltype(kind)) for name, kind in options.get("hive_types", {}).items()}
        if scan and not options.get("hive_types_autocast", True):
            return {partition.name.lower(): "VARCHAR" for partition in scan.partitions} | stated
        return stated

    def _regular_cells(
        self, scan: CsvFiles, paths: list[str], options: dict[str, Any], unused: Collection[str]
    ) -> tuple[str, dict[str, str]] | None:
        """Return a call of DuckDB's reader and the types that are proven, if the files are regular and have one layout."""
        layout, *others = {scan.layouts.get(path) for path in paths}
        if layout is None or others or options.keys() - _REGULAR_OPTIONS:
            return None
        by_file = []
        for path in paths:
            is_readable = self._may_be_regular(path, codecs.BOM_UTF8)
            types = regular_types(self._pieces(path), layout, unused, scan.options_for(path)) if is_readable else None
            if not types:
                return None
            by_file.append(types)
        proven = {name: kinds[0] for name, *kinds in zip(layout.names, *by_file, strict=True) if kinds[0] and len({*kinds}) == 1}
        stated = options.get("types", {})
        if options.get("all_varchar") or not isinstance(stated, dict):
            stated = layout.names
        proven = {name: kind for name, kind in proven.items() if name.lower() not in map(str.lower, stated)}
        dialect = {"delim": layout.delimiter, "header": layout.has_header, "quote": '"', "escape": '"'}
        columns = dict.fromkeys(layout.names, "VARCHAR") | proven
        reading = {**dialect, "columns": columns, "auto_detect": False}
        return _call_sql("read_csv", paths, reading), proven

    def _shared_cells(self, view: TableName, scan: CsvFiles, options: dict[str, Any], rows_min: int | None = None) -> str:
        from loggos.analytics.sql.text_files.csv_rows import batches_of, schema_of  # A regular file needs no Arrow.

        source = f"{view.schema}_{'preview' if rows_min else 'cells'}"
        self._database.register(source, self._scans.table(schema_of(scan), partial(batches_of, scan, rows_min)))
        nulls = options.get("nullstr", "")
        listed = ", ".join(map(literal, nulls if isinstance(nulls, list) else [nulls]))
        cells = [f"if({name} IN ({listed}), NULL, {name}) AS {name}" for name in map(quote_name, self._types(source))]
        return f"(SELECT {', '.join(cells)}, {FILE} FROM {source})"

    def _duckdb_cells(self, paths: list[str], given: dict[str, Any]) -> str:
        options = {name: value for name, value in given.items() if name not in _OWN_OPTIONS}
        encoding = options.pop("encoding", "") if all(map(self._listing.can_open, paths)) else ""
        for key in ("columns", "types"):
            stated = options.get(key) or {}
            kinds = stated if isinstance(stated, dict) else dict(enumerate(stated))
            guessed = {name: "VARCHAR" for name, kind in kinds.items() if _lacks_format(kind, options)}
            if guessed and not options.keys().isdisjoint(("ignore_errors", "store_rejects")):  # DuckDB must see the bad dates.
                advice = "pass dateformat= or timestampformat=, as in dateformat='%Y-%m-%d'"
                raise SqlError(f"DuckDB would guess the order of day and month in {paths[0]}: {advice}")
            if guessed:
                options[key] = kinds | guessed if isinstance(stated, dict) else list((kinds | guessed).values())
        if "auto_type_candidates" in options:
            options = {"sample_size": -1, "dateformat": "%Y-%m-%d", **options}
        elif "columns" not in options:
            options["all_varchar"] = True
        if len(paths) > 1 and options.keys().isdisjoint(("columns", "names", "column_names", "store_rejects", "rejects_table")):
            options.setdefault("union_by_name", True)
        return self._with_partitions("read_csv", self._for_duckdb(paths, options, encoding), options)

    def _with_partitions(self, function: str, paths: list[str], options: dict[str, Any]) -> str:
        """Return SQL for the rows of DuckDB's reader, with a column for each partition folder that a file lacks."""
        rows = _call_sql(function, paths, options)
        partitions = partitions_of(paths, options)
        if not partitions:
            return rows
        columns = {name: quote_name(name) for name in [*self._types(rows), FILE]}
        spelled = {name.lower(): name for name in columns}
        for partition in partitions:
            name = spelled.get(partition.name.lower())
            if name is None:
                columns[partition.name] = partition.value()
            elif lacking := [path for path in paths if not self._has_column(_call_sql(function, [path], options), name)]:
                named = list(map(as_named_by_duckdb, lacking))
                columns[name] = f"if({FILE} IN {literal(named)}, {partition.text()}, {quote_name(name)})"
        return f"({select_sql(columns, rows)})"

    def _has_column(self, rows: str, name: str) -> bool:
        return name.lower() in map(str.lower, self._types(rows))

    def _regular_json(self, view: TableName, call: Call, paths: list[str], usage: Usage) -> tuple[str, dict[str, str]] | None:
        """Return SQL for the rows and columns of DuckDB's reader, if the files are regular JSON Lines."""
        options = call.options
        are_lines = options.get("format", "auto") in ("auto", "nd", "newline_delimited")
        if not are_lines or options.keys() - _REGULAR_JSON_OPTIONS or partitions_of(paths, options):
            return None
        if usage.may_end_early() or any(word in usage.words for word in ("filename", FILE, *KEY_FUNCTIONS)):
            return None
        if usage.may_replace(paths):  # `check_changed_files` would fail the statement for its own write.
            return None
        # A file in S3 is not downloaded twice.
        if not all(("://" not in path or path.startswith("loggos://")) and self._may_be_regular(path) for path in paths):
            return None
        may_read = cache(partial(usage.may_read, view))
        uses = usage.column_uses(self._database, view)

        def prove() -> dict[str, str]:
            return regular_columns(map(self._pieces, paths), may_read, uses)

        versions = _local_versions(paths)
        types = prove()
        if not types:
            return None
        self._proofs.append((versions, lambda: types.items() <= prove().items()))
        reading = {"format": "newline_delimited", "records": "true", "columns": types, "hive_partitioning": False}
        return call_sql("read_json", paths, reading), {name: quote_name(name) for name in types}

    def check_changed_files(self) -> None:
        """Raise SqlError if a file has changed since its types were inferred, to values that DuckDB may have rounded."""
        for versions, still_holds in self._proofs:
            current = _local_versions(versions)
            changed = [path for path, version in current.items() if version != versions[path]]
            if changed and (len(current) < len(versions) or not still_holds()):
                raise SqlError(f"{changed[0]} changed while it was read: run the query again")
            versions.update(current)

    def _json_origin(self, context: Context, call: Call, paths: list[str], uses: Uses) -> JsonOrigin:
        from loggos.analytics.sql.text_files.json_records import JsonOrigin  # A query on regular files starts sooner without it.

        options = {name: value for name, value in call.options.items() if name in _SPLITTING_OPTIONS}
        # DuckDB would take a line of a job's output that is an array, as a tuple is, for several records.
        are_lines = "ndjson" in call.function or all(map(is_part, paths))
        options.setdefault("format", "newline_delimited" if are_lines else "auto")
        paths = list(map(as_named_by_duckdb, self._for_duckdb(paths, options)))
        objects = _call_sql("read_json_objects", paths, options)
        return JsonOrigin(context, str(call.patterns), paths, objects, call.options, uses)

    def _duckdb_json(self, call: Call, paths: list[str], option: str) -> tuple[str, dict[str, str]]:
        """Return SQL for the rows and columns of a call with an `option` that only DuckDB's reader knows. Raises SqlError."""
        options = dict(call.options)
        if "columns" not in options:
            risk = "may round long numbers, compare mixed fields as text and guess the order of day and month"
            raise SqlError(f"with {option}, DuckDB infers the types of {call.patterns}, and {risk}: remove it, or pass columns=")
        if "DECIMAL" in str(options["columns"]).upper():
            self._warn(f"with columns=, DuckDB may round the numbers of {call.patterns} to 17 digits: cast in the query instead")
        rows = self._with_partitions(call.function, self._for_duckdb(paths, options), options)
        return rows, {name: quote_name(name) for name in self._types(rows)}

    def _types(self, rows: str) -> dict[str, str]:
        return {name: kind for name, kind, *_ in self._database.execute(f"DESCRIBE FROM {rows}").fetchall() if name != FILE}

    def _read(self, path: str, encoding: str = "") -> Iterator[str]:
        cancelled = self._cancelled
        with self._listing.open(path) as file:
            for block in read_text(file, path, encoding):
                if cancelled.is_set():
                    raise InterruptedError
                yield block

    def _pieces(self, path: str) -> Iterator[bytes]:
        """Yield a file's decompressed bytes for a proof. The first piece is small, because it is looked at closely."""
        with self._listing.open(path) as file, decompressed(file, path, BLOCK_BYTES) as (content, head):
            yield head
            while piece := content.read(CHUNK_BYTES):
                if self._cancelled.is_set():
                    raise InterruptedError
                yield piece

    def _may_be_regular(self, path: str, mark: bytes = b"") -> bool:
        """Return whether DuckDB and a proof can both read a file as it is. It may begin with the byte order mark `mark`."""
        return not re.search(r"[*?\[]|^~|\.zst$", path) and self._duckdb_decodes(path, mark)

    def _rereadable(self, path: str) -> str:
        """Return the path, or that of a copy if it is a pipe."""
        if "://" in path or os.path.isfile(path):
            return path
        with self._listing.open(path) as pipe:
            return self._copy(path, iter(partial(pipe.read, BLOCK_BYTES), b""))

    def _for_duckdb(self, paths: list[str], options: dict[str, Any], encoding: str = "") -> list[str]:
        """Return the paths, with a plain UTF-8 copy in place of each file that DuckDB could not decode."""
        if "compression" in options and not encoding:
            return paths
        options.pop("compression", None)
        return [self._decodable(path, encoding) if self._listing.can_open(path) else path for path in paths]

    def _head(self, path: str) -> bytes:
        with self._listing.open(path) as file, decompressed(file, path, BLOCK_BYTES) as (_, head):
            return head

    def _duckdb_decodes(self, path: str, mark: bytes = b"") -> bool:
        if path.endswith(".zst"):  # Python needs a package for it
            return True
        with self._listing.open(path) as file:
            start = file.read(16)
        compression = compression_of(start)
        if compression == "gzip" and start[3] & _UNSUPPORTED_GZIP_FLAGS:
            return False
        is_known = compression == ("gzip" if path.lower().endswith(".gz") else "")
        head = self._head(path).removeprefix(mark)
        return is_known and not has_cr_line_ends(head) and encoding_of(head) == ("utf-8", 0) and b"\0" not in head

    def _decodable(self, path: str, encoding: str) -> str:
        if not encoding and self._duckdb_decodes(path):
            return path
        has_cr = has_cr_line_ends(self._head(path))
        blocks = ((text.replace("\r", "\n") if has_cr else text).encode() for text in self._read(path, encoding))
        return self._copy(re.sub(r"(?i)\.(?:gz|zst)$", "", path), blocks)

    def _copy(self, path: str, blocks: Iterator[bytes]) -> str:
        copy = self._copies.enter_context(tempfile.TemporaryFile(prefix="loggos-sql-"))  # noqa: SIM115
        for block in blocks:
            self._copied_bytes += copy.write(block)
            if self._is_confined and self._copied_bytes > _CONFINED_COPY_BYTES:
                raise SqlError(f"{path} is too large to be converted to UTF-8 here: run the query with `loggos sql`")
        copy.seek(0)
        # The copy has no name, so a query that is killed leaves nothing behind.
        return self._listing.add_copy(path, f"/dev/fd/{copy.fileno()}")


def _local_versions(paths: Iterable[str]) -> _Versions:
    versions = {}
    for path in paths:
        with suppress(OSError):  # It is a URL, or has been deleted.
            status = os.stat(path)
            versions[path] = (status.st_ino, status.st_size, status.st_mtime_ns)
    return versions


def _delimiter(options: Mapping[str, Any]) -> str:
    return str(options.get("delim", "")).replace(r"\t", "\t")


def _csv_options(options: Mapping[str, Any]) -> CsvOptions:
    """Return the options of a call as those of the reader of jobs. Raises SqlError."""
    for name in _OWN_OPTIONS:
        if options.get(name, "keep") not in CHOICES:
            raise SqlError(f"{name}={options[name]!r} is no option of read_csv: pass {name}='skip' or {name}='keep'")
    header = None if options.get("header") is None else bool(options["header"])
    choices = [options.get(name, "") for name in _OWN_OPTIONS]
    return CsvOptions(_delimiter(options), True, header, options.get("skip", 0), *choices)


def _as_recorded(options: dict[str, Any], layouts: list[PartLayout | None]) -> dict[str, Any]:
    """Return the options for DuckDB's reader, with the layout that a job has recorded for all the files."""
    layout, *others = set(layouts)
    if layout is None or others:
        return options
    quote = '"' if layout.is_quoted else ""
    return {"header": layout.has_header, "delim": layout.delimiter, "quote": quote, "skip": 0} | options


def _suits_shared_reader(options: Mapping[str, Any]) -> bool:
    are_known = options.keys() <= _SHARED_OPTIONS and options.get("header", True) in (True, False)
    are_known = are_known and options.get("skip", 0) in range(SKIP_MAX + 1)
    return are_known and len(_delimiter(options)) <= 1 and bool(options.get("union_by_name", True))


def _spelling(options: Mapping[str, Any]) -> Spelling:
    decimal = options.get("decimal_separator") or {",": ".", ".": ","}.get(options.get("thousands", ""), "")
    return Spelling(decimal, tuple(options[name] for name in _FORMATS if "%" in str(options.get(name))))


def _lacks_format(kind: str, options: Mapping[str, Any]) -> bool:
    return bool(_TEMPORAL.fullmatch(kind)) and ("dateformat" if kind.upper() == "DATE" else "timestampformat") not in options


def _call_sql(function: str, paths: list[str], options: dict[str, Any]) -> str:
    """Return a call of DuckDB's reader that has the column FILE, and none for partition folders."""
    others = {name: value for name, value in options.items() if name not in HIVE_OPTIONS}
    return call_sql(function, list(map(for_duckdb, paths)), others | {"filename": FILE, "hive_partitioning": False})
