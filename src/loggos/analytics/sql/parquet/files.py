"""Builds the SQL that reads a set of Parquet files as one table, even if their schemas differ.

DuckDB's own reader casts all files to the columns of the first, which can lose data. Here the footers of all files are compared
first. Files with equal schemas form a *group*, which DuckDB reads in one scan. The groups' columns are matched by name, converted
to a common type by `Combiner`, and joined with UNION ALL.

A *partition* is a column that comes from folders such as `year=2026`. A *virtual column*, such as `filename`, says where a row
comes from. A *duration* is stored in Parquet as a plain integer, with its unit only in the file's Arrow metadata, so files with
different units count as different schemas.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

import duckdb

from loggos.analytics.sql.file_access.column_names import FILE, check_spellings, fold_case
from loggos.analytics.sql.file_access.listing import COPY_PREFIX, Files, for_duckdb, from_duckdb, needs_alias
from loggos.analytics.sql.file_access.partitions import HIVE_OPTIONS, Partition, one_of_each_folder, partitions_of
from loggos.analytics.sql.language.statements import call_sql, literal, quote_name, select_sql
from loggos.analytics.sql.parquet.column_types import Combiner, Source, Type, by_name
from loggos.analytics.sql.parquet.footers import dotted_names, duration_units
from loggos.base.tabular.datasets import partition_folders

# Returns a row for each file, whose columns are the fields of _Footer. DuckDB's decimals have at most 38 digits, and an INT64
# without a logical type may be a duration.
_SCHEMAS: Final = """
    SELECT file_name, list(
        (name, type, repetition_type, num_children, converted_type, scale, precision, logical_type, duckdb_type)::VARCHAR
        ORDER BY column_id
    )::VARCHAR, any_value(name) FILTER (precision > 38),
    bool_or(type = 'INT64' AND converted_type IS NULL AND logical_type IS NULL),
    list((name, num_children) ORDER BY column_id)
    FROM parquet_schema(?) GROUP BY file_name
"""
# These options of `read_parquet` are implemented here, and are not passed on to the scans.
_HANDLED_OPTIONS: Final = ("filename", "union_by_name", *HIVE_OPTIONS)
_INTEGERS: Final = {f"{sign}{size}" for sign in ("", "U") for size in ("TINYINT", "SMALLINT", "INTEGER", "BIGINT")}
# Matches the names of partition folders that DuckDB parses in the same way as Loggos.
_PLAIN_FOLDER: Final = re.compile(r"\w+=[^=?\\\n]+")


class _Footer(NamedTuple):
    """What a file's footer says about its columns. `schema` is a text that is equal for files with equal schemas."""

    path: str
    schema: str
    wide_decimal: str | None  # the name of a column that DuckDB rounds
    may_have_durations: bool
    elements: list[tuple[str, int | None]]  # the name and the number of children of each node of the schema, depth first


class _Expression(NamedTuple):
    """The SQL that selects a column from the scan of a group, and its type."""

    sql: str
    type: Type


class _Group(NamedTuple):
    """Files with equal schemas."""

    paths: list[str]
    types: dict[str, Type]  # by column


class ParquetFiles:
    """The files of one call of `read_parquet`, which has these `options`. Their schemas are read here.

    `representatives` maps each of some paths to one with the same schema, which is read in its place.
    """

    def __init__(
        self,
        database: Any,
        files: Files,
        options: Mapping[str, Any],
        warn: Callable[[str], None],
        representatives: Callable[[Sequence[str]], Mapping[str, str]] | None = None,
    ) -> None:
        self._database = database
        self._representatives = representatives
        self._options = options
        self._scan_options = {name: value for name, value in options.items() if name not in _HANDLED_OPTIONS}
        self._has_warned = False
        self._warn = warn
        self._paths = [path for path, size in files if size != 0] or [path for path, _ in files]
        if empty := {path for path, _ in files} - set(self._paths):
            warn(f"{len(empty):,} file(s) such as {min(empty)} are left out, because they have 0 bytes")
        self._units: dict[str, dict[str, str]] = {}  # the unit of each duration, by path and column
        self._groups = [self._describe(paths) for paths in self._paths_by_schema()]
        self._partitions = partitions_of(self._paths, options)

    def direct_call(self) -> str | None:
        """Return SQL that calls DuckDB's own reader, or None if that reader would not read these files correctly.

        The reader needs one schema, plain partitions, and paths that it can open directly. It is preferred to a view because it
        has all virtual columns.
        """
        if len(self._groups) > 1 or not self._has_plain_partitions() or any(map(needs_alias, self._paths)):
            return None
        options = {name: value for name, value in self._options.items() if name not in HIVE_OPTIONS}
        options["hive_partitioning"] = bool(self._partitions)
        if self._partitions:
            options["hive_types"] = {partition.name: partition.type for partition in self._partitions}
        return call_sql("read_parquet", list(map(for_duckdb, self._paths)), options)

    def loss_in_duckdb(self) -> str:
        """Describe a difference between the files that may make DuckDB's own reader change or drop values, or return ""."""
        folders = {fold_case(partition.name) for partition in self._partitions}
        first_names = set(map(fold_case, self._groups[0].types))
        seen: dict[str, tuple[str, str]] = {}  # the first path and type of each column
        for group in self._groups:
            path = group.paths[0]
            for name, kind in group.types.items():
                folded = fold_case(name)
                if folded in folders and self._contradicts_folder(group, name):
                    return f"the column {name} of {path} or a file like it differs from the folder of that name"
                if folded not in first_names and not self._options.get("union_by_name"):
                    return f"{path} has the column {name}, which {self._paths[0]} lacks"
                described = self._units.get(path, {}).get(name) or str(kind)
                other_path, other = seen.setdefault(folded, (path, described))
                # Different integer types are safe, because DuckDB's cast between them fails instead of changing a value.
                are_integers = {described, other} <= _INTEGERS
                if described != other and not are_integers:
                    return f"{name} is {other} in {other_path}, but {described} in {path}"
        return ""

    def _contradicts_folder(self, group: _Group, name: str) -> bool:
        """Return whether a row's column `name` differs from the value in its file's folder `name=value`."""
        partition = next(each for each in self._partitions if fold_case(each.name) == fold_case(name))
        condition = f"{quote_name(name)}::VARCHAR IS DISTINCT FROM {partition.text()}"
        return bool(self._database.execute(f"SELECT 1 FROM {self._scan(group.paths)} WHERE {condition} LIMIT 1").fetchall())

    def query(self, words: Collection[str]) -> str:
        """Return a query for the rows. It has a virtual column, such as `filename`, if the statement's `words` name it.

        The query has one SELECT for each group, which converts the group's columns to the common types, and has NULL for the
        columns that the group lacks.
        """
        expressions = [self._expressions(group) for group in self._groups]
        sources = [self._sources(group, of_group) for group, of_group in zip(self._groups, expressions, strict=True)]
        combiner = Combiner(self._database, self._warn, allows_text=bool(self._options.get("union_by_name")))
        sources_by_column = self._partitions_last(by_name(sources))
        columns = {name: combiner.combine(name, column_sources) for name, column_sources in sources_by_column.items()}
        virtual = self._virtual_columns(words, set(map(fold_case, columns)))
        selects = []
        for group, group_expressions, group_sources in zip(self._groups, expressions, sources, strict=True):
            spellings = {fold_case(name): name for name in group_sources}
            selected = {}
            for name, column in columns.items():
                if name_in_group := spellings.get(fold_case(name)):
                    selected[name] = column.convert(group_expressions[name_in_group].sql, group_sources[name_in_group])
                else:
                    selected[name] = f"CAST(NULL AS {column.type})"
                    self._warn_of_missing(name, group)
            selects.append(select_sql(selected | virtual, self._scan(group.paths)))
        return " UNION ALL ".join(selects)

    def _paths_by_schema(self) -> list[list[str]]:
        """Return the paths of each group of files with equal schemas."""
        # The option `schema` states the columns, and DuckDB finds them in every file by their field ids.
        if "schema" in self._options:
            return [self._paths]
        # DuckDB's `parquet_schema` accepts no key, so each encrypted file is opened with the reader instead.
        if "encryption_config" in self._options:
            schemas = {path: str(self._describe([path]).types) for path in self._paths}
        else:
            schemas = self._read_schemas()
        groups: dict[str, list[str]] = {}
        for path in self._paths:
            groups.setdefault(schemas.get(path, path), []).append(path)
        return list(groups.values())

    def _read_schemas(self) -> dict[str, str]:
        """Return a text for each path that is equal for files with equal schemas, and record the units of durations.

        Raises SqlError if names that differ only in case, such as `id` and `ID`, make it ambiguous which columns match.
        """
        paths = list(dict.fromkeys(self._paths))
        alike = self._representatives(paths) if self._representatives and len(paths) > 1 else {path: path for path in paths}
        rows = self._database.execute(_SCHEMAS, [list(map(for_duckdb, dict.fromkeys(alike.values())))]).fetchall()
        footers = [_Footer(from_duckdb(path), *rest) for path, *rest in sorted(rows)]
        if wide := next((footer for footer in footers if footer.wide_decimal), None):
            problem = f"{wide.wide_decimal} in {wide.path} is a decimal of over 38 digits, which DuckDB rounds to a DOUBLE"
            self._warn(f"{problem}: a job reads it whole")
        by_schema = {footer.schema: footer for footer in footers}
        check_spellings({footer.path: dotted_names(footer.elements) for footer in by_schema.values()})
        with_integers = [footer.path for footer in footers if footer.may_have_durations]
        # Units can differ only if at least two files may have durations.
        if len(with_integers) > 1:
            self._units = duration_units(self._database, with_integers)
        schemas = {footer.path: f"{footer.schema} {self._units.get(footer.path, {})}" for footer in footers}
        return {path: schemas.get(other, other) for path, other in alike.items()}

    def _describe(self, paths: list[str]) -> _Group:
        """Return the group of these paths, with the column types that DuckDB finds in the first file."""
        relation = self._database.sql(f"SELECT * EXCLUDE ({FILE}) FROM {self._scan(paths[:1])}")
        return _Group(paths, dict(zip(relation.columns, relation.types, strict=True)))

    def _scan(self, paths: list[str]) -> str:
        """Return SQL that reads only the stored columns of these files, and each row's path as the column FILE."""
        options = self._scan_options | {"hive_partitioning": False, "filename": FILE}
        return call_sql("read_parquet", list(map(for_duckdb, paths)), options)

    def _has_plain_partitions(self) -> bool:
        """Return whether every path has the same simple folders, none of which has the name of a column."""
        if not self._partitions:
            return True
        names = [partition.name for partition in self._partitions]
        for path in one_of_each_folder(self._paths):
            folders = partition_folders(path)
            are_plain = all(_PLAIN_FOLDER.fullmatch(f"{name}={value}") for name, value in folders)
            if not are_plain or sorted(name for name, _ in folders) != names:
                return False
        return set(map(fold_case, names)).isdisjoint(map(fold_case, self._groups[0].types))

    def _expressions(self, group: _Group) -> dict[str, _Expression]:
        """Return the SQL and the type of each of a group's columns. A file's own column takes precedence over a folder."""
        columns = {name: _Expression(quote_name(name), kind) for name, kind in group.types.items()}
        for partition in self._partitions:
            if fold_case(partition.name) in map(fold_case, group.types):
                continue
            if self._is_text_in_a_file(partition):
                columns[partition.name] = _Expression(partition.text(), duckdb.sqltype("VARCHAR"))
            else:
                columns[partition.name] = _Expression(partition.value(), self._database.sqltype(partition.type))
        return columns

    def _is_text_in_a_file(self, partition: Partition) -> bool:
        """Return whether some file stores a text column with the partition's name. The folders' values are then text too."""
        folded = fold_case(partition.name)
        types = (kind for group in self._groups for name, kind in group.types.items() if fold_case(name) == folded)
        return any(kind.id == "varchar" for kind in types)

    def _sources(self, group: _Group, expressions: Mapping[str, _Expression]) -> dict[str, Source]:
        """Describe each of a group's columns for the `Combiner`: an example file, the type, a query for the values, the unit."""
        scan = self._scan(group.paths)
        path = group.paths[0]
        units = self._units.get(path, {})
        return {
            name: Source(path, kind, f"SELECT {sql} AS v FROM {scan}", units.get(name, ""))
            for name, (sql, kind) in expressions.items()
        }

    def _partitions_last(self, columns: dict[str, list[Source]]) -> dict[str, list[Source]]:
        """Reorder the columns, so that those that exist only as folders follow those that the files store."""
        stored = {fold_case(name) for group in self._groups for name in group.types}
        return dict(sorted(columns.items(), key=lambda column: fold_case(column[0]) not in stored))

    def _virtual_columns(self, words: Collection[str], taken: Collection[str]) -> dict[str, str]:
        """Return SQL, by name, for the virtual columns that the statement's `words` or the option `filename` ask for.

        `taken` has the names of the real columns, which hide the virtual ones.
        """
        # DuckDB opens a path that it cannot escape under an alias with COPY_PREFIX, which the user must not see.
        path = f"replace({FILE}, '{COPY_PREFIX}', '')" if any(map(needs_alias, self._paths)) else FILE
        known = {"filename": path, "file_row_number": "file_row_number"}
        if "file_index" in words:
            known["file_index"] = f"(list_position({literal(self._paths)}, {path}) - 1)::UBIGINT"
        columns = {name: sql for name, sql in known.items() if name in words and name not in taken}
        if "filename" not in self._options:
            return columns
        columns.pop("filename", None)
        if filename := self._options["filename"]:
            columns[filename if isinstance(filename, str) else "filename"] = path
        return columns

    def _warn_of_missing(self, name: str, group: _Group) -> None:
        if not self._has_warned and not self._options.get("union_by_name"):
            self._warn(f"the files differ in their columns, which are matched by name: {name} is NULL for {group.paths[0]}")
        self._has_warned = True
