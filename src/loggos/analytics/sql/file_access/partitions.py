"""Makes SQL columns from Hive-style folders, such as `year=2026`, in the paths of the files that a query reads.

DuckDB's own `hive_partitioning` replaces a file's column of the same name, and finds nothing unless all paths have the same
folders. The columns here are SQL expressions on the column FILE, which has each row's path. DuckDB can therefore still skip the
files that a condition excludes.

Names and values are percent-*encoded* in the paths. A column's type is inferred from its values, unless the user has *stated* it
in the option `hive_types`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final
from urllib.parse import unquote

from loggos.analytics.sql.file_access.column_names import FILE
from loggos.analytics.sql.language.statements import quote_text
from loggos.base.tabular.datasets import are_integers, partition_folders, partition_value, partition_values
from loggos.client.errors import SqlError

HIVE_OPTIONS: Final = ("hive_partitioning", "hive_types", "hive_types_autocast")
_TIME_FORMATS: Final = {"DATE": "%Y-%m-%d", "TIMESTAMP": "%Y-%m-%d %H:%M:%S"}


@dataclass(slots=True)
class Partition:
    """One partition column, whose name and values are spelled in the paths as `encoded_names` and `encoded_values`."""

    name: str
    encoded_names: set[str] = field(default_factory=set)
    encoded_values: set[str] = field(default_factory=set)
    type: str = "VARCHAR"

    def text_in(self, path: str) -> str | None:
        """Return the value in a file's path. "NULL" is a missing value only if a type other than text was stated."""
        values = {name.lower(): value for name, value in partition_values(path).items()}
        value = values.get(self.name.lower())
        return None if value == "NULL" and self.type != "VARCHAR" else value

    def text(self) -> str:
        """Return SQL for the value as text, which is NULL if the row's path has no such folder."""
        names = "|".join(map(re.escape, sorted(self.encoded_names)))
        # The pattern finds the last folder with one of these names, and captures "=VALUE". Capturing the "=" distinguishes an
        # empty value from a missing folder, for which the result is "". The next line turns "" into NULL, and drops the "=".
        folder = f"regexp_extract({FILE}, {quote_text(f'(?s)^(?:.*/)?(?:{names})(=[^/]*)/')}, 1)"
        encoded = f"substr(nullif({folder}, ''), 2)"
        branches = []  # The values are decoded here in Python. Each one that decoding changes gets a branch of a CASE.
        for spelling in sorted(self.encoded_values):
            value = partition_value(spelling)
            if value != spelling:
                branches.append(f"WHEN {quote_text(spelling)} THEN {'NULL' if value is None else quote_text(value)}")
        return f"(CASE {encoded} {' '.join(branches)} ELSE {encoded} END)" if branches else encoded

    def value(self) -> str:
        """Return SQL for the value in the column's type."""
        if self.type == "VARCHAR":
            return self.text()
        # The values "" and "NULL" count as missing. They occur here only with a stated type, since the inferred one would be
        # text.
        return f"CAST(nullif(nullif({self.text()}, ''), 'NULL') AS {self.type})"


def partitions_of(paths: Sequence[str], options: Mapping[str, Any]) -> list[Partition]:
    """Return the partition columns of these files, sorted by name. `options` are those of the SQL call that reads them.

    Raises SqlError if `hive_types` names a column that no folder has.
    """
    if not options.get("hive_partitioning", True):
        return []
    partitions: dict[str, Partition] = {}
    for path in one_of_each_folder(paths):
        for encoded_name, encoded_value in partition_folders(path):
            name = unquote(encoded_name)
            partition = partitions.setdefault(name.lower(), Partition(name))
            partition.encoded_names.add(encoded_name)
            partition.encoded_values.add(encoded_value)
    stated = {name.lower(): str(kind) for name, kind in dict(options.get("hive_types") or {}).items()}
    if unknown := stated.keys() - partitions.keys():
        raise SqlError(f"no file is in a folder {min(unknown)}=…: remove that name from hive_types")
    for name, partition in partitions.items():
        inferred = _type_of(partition.encoded_values) if options.get("hive_types_autocast", True) else "VARCHAR"
        partition.type = stated.get(name, inferred)
    return sorted(partitions.values(), key=lambda partition: partition.name)


def one_of_each_folder(paths: Sequence[str]) -> Collection[str]:
    """Return one path for each folder, since its files have the same partition values."""
    return {path.rpartition("/")[0]: path for path in paths}.values()


def _type_of(encoded_values: Collection[str]) -> str:
    """Return the SQL type that fits all values of a partition column."""
    values = [value for value in encoded_values if partition_value(value) is not None]
    if not values:
        return "VARCHAR"
    if are_integers(map(partition_value, values)):
        return "BIGINT"
    fitting = (kind for kind, format in _TIME_FORMATS.items() if all(_is_time(value, format) for value in values))
    return next(fitting, "VARCHAR")


def _is_time(text: str, format: str) -> bool:
    try:
        datetime.strptime(text, format)
    except ValueError:
        return False
    return True
