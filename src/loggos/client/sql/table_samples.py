"""Samples the `json` columns of an Iceberg table at both of its ends. Nulls do not count, so a rare column gets a type too."""

from __future__ import annotations

import threading
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from typing import Any, Final

import duckdb
import pyarrow.parquet as pq

from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.sql.json_columns import parse_values
from loggos.client.sql.topics import SAMPLE_BYTES_MAX, SAMPLE_RECORDS
from loggos.client.tables.snapshots import TableSnapshot
from loggos.client.tables.store import sequence_number_of

SAMPLE_ROW_GROUPS: Final = 16  # from each end; each costs a request, so further ones are read only for columns without a value


def sample_table(
    files: LoggosFileSystem, snapshot: TableSnapshot, columns: list[str], cancelled: threading.Event
) -> list[dict[str, Any]]:
    """Return an object for each sampled value of `columns`, with the column's name as its only key."""
    paths = sorted((file.path for file in snapshot.files), key=lambda path: sequence_number_of(path) or 0)
    objects: list[dict[str, Any]] = []
    for step in (1, -1):
        if not columns:
            break
        stored = {name: column for column in columns for name in (column, snapshot.escaped_names.get(column, column))}
        texts = _first_texts(_row_groups(files, paths, step, cancelled), stored, step)
        objects += [{column: value} for column in texts for value in parse_values(texts[column])]
        columns = [column for column in columns if texts.get(column)]  # The others are null in every file.
    return objects


def _row_groups(files: LoggosFileSystem, paths: list[str], step: int, cancelled: threading.Event) -> Iterator[tuple[Any, int]]:
    """Yield the open file and the number of each row group, backwards if `step` is -1."""
    for path in paths[::step]:
        with files.open(path, "rb") as opened:
            file = pq.ParquetFile(opened, pre_buffer=False)
            for number in range(file.num_row_groups)[::step]:
                if cancelled.is_set():
                    raise duckdb.InterruptException
                yield file, number


def _first_texts(groups: Iterator[tuple[Any, int]], stored: Mapping[str, str], step: int) -> dict[str, list[bytes]]:
    """Return each column's first values, up to the sample's limits. `stored` maps the names in the files to the columns."""
    texts: dict[str, list[bytes]] = defaultdict(list)
    sizes: Counter[str] = Counter()
    wanted = set(stored.values())
    share_bytes = SAMPLE_BYTES_MAX // len(wanted)
    for count, (file, number) in enumerate(groups, 1):
        names = [name for name in file.schema_arrow.names if stored.get(name) in wanted]
        group = file.read_row_group(number, names, use_threads=False)
        for name in names:
            column = stored[name]
            values = group[name].drop_null()
            for index in range(len(values))[::step]:
                text = values[index].as_py().encode()
                texts[column].append(text)
                sizes[column] += len(text)
                if len(texts[column]) >= SAMPLE_RECORDS or sizes[column] >= share_bytes:
                    wanted.discard(column)
                    break
        if count >= SAMPLE_ROW_GROUPS:
            wanted -= texts.keys()
        if not wanted:
            break
    return texts
