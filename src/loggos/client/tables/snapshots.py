"""The schema and the data files of a table's snapshot, for a query engine that reads the Parquet files itself."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pyarrow as pa
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFileContent, FileFormat

from loggos.client.tables.catalog import LoggosCatalog
from loggos.client.tables.pointers import TableError, path_of

if TYPE_CHECKING:
    from loggos.client.cluster import Cluster


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A Parquet file of a table. `path` is its path in Loggos files, such as /tables/orders/…."""

    path: str
    rows: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class TableSnapshot:
    """A table's contents at one commit. `snapshot_id` is None if nothing was ever written to the table.

    A file lacks the columns that were added after it was written, and all files may lack one. Such values are null.
    """

    snapshot_id: int | None
    schema: pa.Schema
    files: tuple[SnapshotFile, ...]


def read_snapshot(cluster: Cluster, name: str, snapshot_id: int | None = None) -> TableSnapshot:
    """Return a snapshot of the table `name`, by default the current one, with the table's current schema.

    Raises TableNotFound, or TableError if reading the files' columns by name would give wrong rows.
    """
    catalog = LoggosCatalog(cluster=cluster)
    table = catalog.table_at(catalog.pointers.get(name))
    snapshot = table.current_snapshot() if snapshot_id is None else table.snapshot_by_id(snapshot_id)
    if snapshot is None and snapshot_id is not None:
        raise TableError(f"table {name} has no snapshot {snapshot_id}: `loggos table show {name}` lists those that are kept")
    if has_renamed_columns(table.metadata):
        raise TableError(f"a column of table {name} was renamed or replaced: read the table with pyiceberg or Spark")
    manifests = snapshot.manifests(table.io) if snapshot else []
    files = [entry.data_file for manifest in manifests for entry in manifest.fetch_manifest_entry(table.io)]
    if any(file.content != DataFileContent.DATA or file.file_format != FileFormat.PARQUET for file in files):
        raise TableError(f"table {name} has delete files, or files that are not Parquet: read it with pyiceberg or Spark")
    return TableSnapshot(
        snapshot.snapshot_id if snapshot else None,
        schema_to_pyarrow(table.schema(), include_field_ids=False),
        tuple(SnapshotFile(path_of(file.file_path), file.record_count, file.file_size_in_bytes) for file in files),
    )


def has_renamed_columns(metadata: Any) -> bool:
    """Return whether, over a table's history, a column has had two names or a name has meant two columns."""
    pairs = {(schema.find_field(name).field_id, name) for schema in metadata.schemas for name in schema.column_names}
    return not len(pairs) == len({field_id for field_id, _ in pairs}) == len({name for _, name in pairs})
