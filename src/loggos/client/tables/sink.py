"""Copies a topic into an Iceberg table, exactly once.

The sink works in rounds, and carries no position from one to the next. A round loads the table, reads the topic from the offsets
in the table's properties, and commits the rows together with the offsets after them, on top of exactly the version that it
loaded (rules S1 and S2). So a conflict, a lost reply and a crash all have the same remedy: another round.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
import pyarrow as pa
from msgspec.structs import replace
from pyiceberg.manifest import ManifestContent

from loggos.client.errors import ConnectError, OutcomeUnknown, VersionChanged
from loggos.client.streams.arrow_batches import OffsetRange
from loggos.client.tables.columns import RECORD_COLUMNS, RECORD_SCHEMA, Column, with_columns
from loggos.client.tables.file_io import TableFileIO
from loggos.client.tables.pointers import TOPIC_PROPERTY, Pointers, TableError, TableNotFound, check_name
from loggos.client.tables.policy import DAY_MS
from loggos.client.tables.progress import GROUP_PREFIX, Progress, RecordsMissing
from loggos.client.tables.rows import RowBuilder
from loggos.client.tables.source import ReadFailed, TopicSource
from loggos.client.tables.store import KEEP_PROPERTY, Commit, TableStore, Version
from loggos.client.tables.upkeep import Upkeep

if TYPE_CHECKING:
    from loggos.client.cluster import Cluster

COLUMNS_PROPERTY: Final = "loggos.columns"  # "declared" from the first time that a sink is given columns
ROUND_BYTES_MAX: Final = 512 << 20  # of rows as Arrow, which compress to about a block; a failure repeats no more than this
LAST_ROUND_S: Final = 2.0  # for reading after a request to stop; the fleet allows 10 s between SIGTERM and SIGKILL
ONCE_PATIENCE_S: Final = 60.0  # how long a single run retries without success; many times as long as a change of leader
_UPKEEP_ATTEMPTS: Final = 5  # outlasts the appends of a few other sinks; another program's commits must not stop the copying
_RETRY_S_MIN: Final = 0.2  # about one election
_RETRY_S_MAX: Final = 10.0  # how late a sink notices the end of a long outage
_logger = logging.getLogger("loggos.client.tables")


@dataclass(frozen=True, slots=True)
class SinkOptions:
    """The options of `loggos table sink`. Without `keep_ms`, the table keeps its setting."""

    columns: Sequence[Column] = ()
    keep_ms: int | None = None
    skip_missing: bool = False
    round_bytes: int = ROUND_BYTES_MAX


class Copied(NamedTuple):
    """The rows that a round committed, how many of them are error rows, and how many offsets it left for the next round."""

    rows: int
    errors: int
    behind: int


def _wall_clock_ms() -> int:
    return time.time_ns() // 1_000_000


class Sink:
    """Copies a topic into a table. Any number of sinks may do so at once. `report` is called after each commit of rows."""

    def __init__(
        self,
        source: TopicSource,
        store: TableStore,
        options: SinkOptions,
        report: Callable[[Copied], object] = lambda _: None,
        now_ms: Callable[[], int] = _wall_clock_ms,
    ) -> None:
        self._source = source
        self._store = store
        self._options = options
        self._report = report
        self._now_ms = now_ms
        self._upkeep = Upkeep(store, now_ms)
        self._stopping = threading.Event()
        self._has_seen_table = False
        self._goal: dict[int, int] | None = None  # where the partitions ended when the sink last began to catch up

    def stop(self) -> None:
        """Make `run` commit the records that it can read at once, and return. Any thread may call this."""
        self._stopping.set()

    def run(self, every_s: float | None = None) -> None:
        """Copy new records every `every_s` seconds, through any outage, until `stop`. With None, catch up once and return.

        Raises RecordsMissing, TableError, TopicError, Refused or PermissionError if the sink cannot continue.
        """
        with closing(self._source):
            while True:
                began = time.monotonic()
                is_last = self._stopping.is_set()
                has_caught_up = self._round_with_retries(ONCE_PATIENCE_S if every_s is None else float("inf"))
                if is_last or (has_caught_up and every_s is None):
                    return
                if has_caught_up and every_s is not None:
                    self._stopping.wait(began + every_s - time.monotonic())

    def _round_with_retries(self, patience_s: float) -> bool:
        deadline = float("inf")
        delay_s = _RETRY_S_MIN
        while True:
            try:
                return self.round()
            except VersionChanged:
                _logger.info("another sink committed to table %s first; continuing from its offsets", self._store.name)
                time.sleep(_RETRY_S_MIN)
                return False
            except (ConnectError, OutcomeUnknown, ReadFailed, OSError) as error:
                deadline = min(deadline, time.monotonic() + patience_s)
                if isinstance(error, PermissionError) or self._stopping.is_set() or time.monotonic() > deadline:
                    raise
                _logger.warning("table %s: %s; trying again in %g s", self._store.name, error, delay_s)
            self._stopping.wait(delay_s)
            delay_s = min(2 * delay_s, _RETRY_S_MAX)

    def round(self) -> bool:
        """Make one attempt to commit new records and do the upkeep. Return whether the table has caught up."""
        topic_id = self._source.topic_id()
        base = self._load_or_create()
        stored = Progress.from_properties(base.metadata.properties)
        available = self._source.available(stored.offsets if stored.topic_id == topic_id else {})
        start, gaps = stored.resumed(topic_id, available)
        if gaps and not self._options.skip_missing:
            raise RecordsMissing(
                f"table {self._store.name} cannot continue with topic {self._source.topic}: {'; '.join(gaps)}. "
                "Accept that with --skip-missing, or start a new table with --table"
            )
        commit = Commit(self._store, base)
        progress = self._copy(commit, base, start, available)
        if progress != stored and self._source.topic_id() != topic_id:
            raise ReadFailed(f"topic {self._source.topic} was created again while it was read")
        version = commit.publish(self._now_ms())

        for gap in gaps:
            _logger.warning("table %s has a gap: %s", self._store.name, gap)
        if rows := sum(file.record_count for file in commit.added):
            behind = sum(each.end - progress.offsets[each.partition] for each in available)
            self._report(Copied(rows, progress.errors - stored.errors, behind))
        self._source.show_lag(GROUP_PREFIX + self._store.name, progress.offsets)
        self._do_upkeep(version)
        return self._has_reached_goal(progress.offsets, available)

    def _do_upkeep(self, version: Version) -> None:
        """Do the upkeep, and repeat it after a conflict.

        The winner of the conflict is by then busy with the same merge. If the loser appended rows next, that merge would fail
        too, and on a busy topic the two sinks would defeat each other for ever.
        """
        for _ in range(_UPKEEP_ATTEMPTS):
            if self._stopping.is_set():
                return
            try:
                self._upkeep.run(version)
                return
            except VersionChanged:
                _logger.info("another commit to table %s came before a merge", self._store.name)
                version = self._load_or_create()

    def _has_reached_goal(self, offsets: Mapping[int, int], available: Sequence[OffsetRange]) -> bool:
        """Return whether the sink has caught up. The goal stays fixed, so a single run ends even if producers are faster."""
        goal = self._goal or {each.partition: each.end for each in available}
        is_reached = all(offsets[each.partition] >= min(goal.get(each.partition, 0), each.end) for each in available)
        self._goal = None if is_reached else goal
        return is_reached

    def _settings(self) -> dict[str, str]:
        settings = {TOPIC_PROPERTY: self._source.topic}
        if self._options.columns:
            settings[COLUMNS_PROPERTY] = "declared"
        if self._options.keep_ms is not None:
            settings[KEEP_PROPERTY] = str(self._options.keep_ms)
        return settings

    def _load_or_create(self) -> Version:
        name = self._store.name
        version = self._store.load()
        if version is None:
            if self._has_seen_table:
                raise TableNotFound(f"table {name} was deleted: start the sink again to copy the topic into a new one")
            version = self._store.create(with_columns(RECORD_SCHEMA, self._options.columns, 0), self._settings(), self._now_ms())
        self._has_seen_table = True
        metadata = version.metadata
        if metadata.properties.get(TOPIC_PROPERTY) != self._source.topic:
            raise TableError(f"table {name} exists, and is not a copy of topic {self._source.topic}: name another with --table")
        has_own_columns = RECORD_COLUMNS.issubset(metadata.schema().column_names)
        has_own_layout = metadata.format_version == 2 and len(metadata.partition_specs) == 1 and has_own_columns
        # Merging the files of a table with delete files would bring the deleted rows back.
        if not has_own_layout or any(manifest.content != ManifestContent.DATA for manifest in self._store.contents(version)):
            raise TableError(
                f"another program has changed the layout of table {name}, or added delete files: start a new table with --table"
            )
        return version

    def _copy(self, commit: Commit, base: Version, start: Progress, available: Sequence[OffsetRange]) -> Progress:
        """Add the records after `start` to the commit, with their columns and the progress after them, which is returned."""
        metadata = base.metadata
        now_ms = self._now_ms()
        infers = not self._options.columns and COLUMNS_PROPERTY not in metadata.properties
        schema = with_columns(metadata.schema(), self._options.columns, metadata.last_column_id)
        builder = RowBuilder(schema, metadata.last_column_id, now_ms, infers=infers)
        offsets = dict(start.offsets)
        with closing(self._rows(builder, offsets, available)) as rows:
            for file_schema, batches in groupby(rows, lambda _: builder.schema):  # An inferred column starts another file.
                commit.add_file(file_schema, now_ms // DAY_MS, batches)
        progress = replace(start, offsets=offsets, errors=start.errors + builder.errors)
        commit.set_schema(builder.schema)
        commit.set_properties(self._settings() | progress.to_properties())
        return progress

    def _rows(
        self, builder: RowBuilder, offsets: dict[int, int], available: Sequence[OffsetRange]
    ) -> Generator[pa.RecordBatch, None, None]:
        """Yield the rows of one round, and advance `offsets` past them."""
        began = time.monotonic()
        size_bytes = 0
        with closing(self._source.read([each._replace(start=offsets[each.partition]) for each in available])) as batches:
            for records in batches:
                rows = builder.build(records)
                offsets |= _offsets_after(records)
                yield rows
                size_bytes += rows.get_total_buffer_size()
                is_out_of_time = self._stopping.is_set() and time.monotonic() - began > LAST_ROUND_S
                if size_bytes >= self._options.round_bytes or is_out_of_time:
                    return
        offsets |= {each.partition: each.end for each in available}  # past transaction markers and aborted records


def _offsets_after(records: pa.RecordBatch) -> dict[int, int]:
    partitions = records["partition"].to_numpy()
    ends_of_runs = np.flatnonzero(np.diff(partitions, append=-1))
    following = records["offset"].to_numpy()[ends_of_runs] + 1
    return dict(zip(partitions[ends_of_runs].tolist(), following.tolist(), strict=True))


def source_of(cluster: Cluster, topic: str) -> TopicSource:
    """Return a topic on the brokers that a connection uses."""
    brokers = cluster._shared_brokers()
    return TopicSource(topic, brokers.servers, brokers.settings)


def store_of(cluster: Cluster, table: str) -> TableStore:
    """Return a table in the cluster of a connection. It need not exist yet."""
    return TableStore(Pointers(cluster), TableFileIO(fs=cluster.fs), check_name(table))
