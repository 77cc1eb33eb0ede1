"""A table stays small, and upkeep disturbs neither readers nor other writers."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import mean

import pytest
from pyiceberg.avro.file import AvroFile

from loggos.analytics.tables.data_files import read_data_files
from loggos.analytics.tables.file_io import TableFileIO
from loggos.analytics.tables.pointers import Pointers, path_of
from loggos.analytics.tables.policy import (
    DAY_MS,
    KEEP_MS,
    KEEP_STEPS,
    MERGE_BYTES_MAX,
    RECENT_SNAPSHOTS_MAX,
    LiveFile,
    files_to_merge,
    snapshots_to_keep,
)
from loggos.analytics.tables.sink import Sink, SinkOptions, store_of
from loggos.analytics.tables.store import Commit, TableStore
from tests.analytics.tables.kit import Clock, Numbers, column, load, summary
from tests.analytics.tables.test_exactly_once import Stepped


class Driven:
    """A sink whose source and clock the test advances."""

    def __init__(self, store):
        self.source = Numbers()
        self.clock = Clock()
        self.sink = Sink(self.source, store, SinkOptions(), now_ms=self.clock)

    def rounds(self, count, records=1, every_ms=1000):
        for _ in range(count):
            self.source.end += records
            self.clock.ms += every_ms
            self.sink.round()


@pytest.mark.parametrize("rows_max", [1, 100, 10_000, 1_000_000])
def test_a_day_of_merges_rewrites_each_row_a_few_times(rows_max):
    draw = random.Random(1)
    files = set()
    rewritten = 0
    for minute in range(1, 1441):
        rows = draw.randint(1, rows_max)
        files.add(LiveFile(str(minute), rows, rows * 30, 0))
        while small := files_to_merge(files, today=minute // 1440):
            rows = sum(file.rows for file in small)
            assert rows * 30 <= MERGE_BYTES_MAX
            files = files.difference(small) | {LiveFile(f"{minute}+{rewritten}", rows, rows * 30, 0)}
            rewritten += rows
    assert rewritten <= 4 * sum(file.rows for file in files)
    assert sum(file.size_bytes < MERGE_BYTES_MAX // 4 for file in files) <= 1


def test_frequent_commits_keep_few_snapshots_and_the_horizon_follows():
    times = []
    for now in range(0, 3 * KEEP_MS, 5000):
        times.append(now)
        times = [times[index] for index in sorted(snapshots_to_keep(times, now, KEEP_MS))]
        assert len(times) <= RECENT_SNAPSHOTS_MAX + KEEP_STEPS + 2
        assert min(now, KEEP_MS) <= now - times[0] <= KEEP_MS + KEEP_MS // KEEP_STEPS


@pytest.mark.process
def test_a_snapshot_stays_readable_for_the_keep_time_after_its_successor_or_while_it_is_tagged(client, name):
    driven = Driven(store_of(client, name))
    driven.rounds(2)
    tagged = load(client, name).current_snapshot().snapshot_id
    load(client, name).manage_snapshots().create_tag(tagged, "audit").commit()
    driven.clock.ms += 2 * DAY_MS  # past the real time, at which pyiceberg has committed
    driven.rounds(9)
    driven.rounds(1, records=0, every_ms=5 * KEEP_MS)
    reader = load(client, name)
    driven.rounds(1)
    assert summary(client, name)["snapshots"][-1]["operation"] == "replace"
    driven.rounds(1, records=0, every_ms=KEEP_MS - 1)
    assert reader.scan().to_arrow().num_rows == 11
    driven.rounds(1, records=0, every_ms=KEEP_MS)
    with pytest.raises(FileNotFoundError):
        reader.scan().to_arrow()
    assert column(client, name) == list(range(12))
    assert load(client, name).scan(snapshot_id=tagged).to_arrow().num_rows == 2


@pytest.mark.process
def test_the_files_of_a_commit_that_can_still_succeed_stay_however_old_they_are(client, name):
    store = store_of(client, name)
    driven = Driven(store)
    driven.rounds(1)
    base = store.load()
    ((manifest, files),) = store.contents(base).items()
    paused = Commit(store, base)
    paused.add_file(base.metadata.schema(), files[0].day, read_data_files(store.io, files[:1], base.metadata.schema()))
    paused.rewrite([manifest], files)
    stray = f"{base.pointer.directory}/data/stray"
    client.fs.pipe_file(stray, b"")
    driven.rounds(1, records=0, every_ms=30 * DAY_MS)
    assert client.fs.exists(stray)
    paused.publish(driven.clock())
    driven.rounds(1, records=0, every_ms=DAY_MS)
    assert column(client, name) == [0]
    assert not client.fs.exists(stray)


@pytest.mark.process
def test_the_manifests_of_many_days_are_merged(client, name):
    Driven(store_of(client, name)).rounds(11, every_ms=DAY_MS)
    table = load(client, name)
    assert len(table.current_snapshot().manifests(table.io)) == 2
    assert len(table.scan("n = 4").plan_files()) == 1
    assert column(client, name) == list(range(11))


@pytest.mark.process
def test_two_sinks_on_a_busy_topic_do_not_defeat_each_others_merges_for_ever(client, name):
    driven = Driven(store_of(client, name))
    driven.rounds(2)
    driven.clock.ms += DAY_MS
    turns = [threading.Semaphore(1), threading.Semaphore(0)]
    has_ended = threading.Event()
    first_file = path_of(min(task.file.file_path for task in load(client, name).scan().plan_files()))

    class SlowMerges:
        """Files with which a merge takes until the other sink has begun its own. Meanwhile a record arrives."""

        def __init__(self, number):
            self.number = number

        def __getattr__(self, attribute):
            return getattr(client.fs, attribute)

        def cat_file(self, path, *span):
            if path == first_file and not has_ended.is_set():
                driven.source.end += 1
                assert driven.source.end < 10, "no merge succeeds"
                turns[1 - self.number].release()
                turns[self.number].acquire()
            return client.fs.cat_file(path, *span)

    def run(number):
        store = TableStore(Pointers(client), TableFileIO(fs=SlowMerges(number)), name)
        turns[number].acquire()
        try:
            Sink(driven.source, store, SinkOptions(), now_ms=driven.clock).run()
        finally:
            has_ended.set()
            turns[1 - number].release()

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(run, range(2)))
    driven.rounds(1)
    assert [each["operation"] for each in summary(client, name)["snapshots"]].count("replace") == 1
    assert column(client, name) == list(range(driven.source.end))


@pytest.mark.full
@pytest.mark.process
def test_files_and_work_are_bounded_after_1000_commits(client, name):
    operations = []

    def count(method, operation):
        operations.append(method)
        return operation()

    driven = Driven(TableStore(Stepped(Pointers(client), count), TableFileIO(fs=Stepped(client.fs, count)), name))
    work = []
    for hundred in range(1, 11):
        operations.clear()
        began = time.process_time()
        driven.rounds(100, records=100, every_ms=60_000)
        cpu_ms = (time.process_time() - began) * 10
        table = summary(client, name)
        files = len(client.fs.find(f"/tables/{name}"))
        work.append(len(operations) / 100)
        print(f"{hundred}00 commits: {files} files, {table['files']} live; {work[-1]} operations and {cpu_ms:.0f} ms of CPU each")
        assert files < 350 and table["files"] < 30
        assert client.fs.size(path_of(table["metadata_location"])) < 64 << 10
    assert mean(work[-3:]) < 1.2 * mean(work[1:4])
    assert column(client, name) == list(range(100_000))


@pytest.mark.process
def test_a_manifest_names_its_schema(client, name):
    store = store_of(client, name)
    Driven(store).rounds(1)
    version = store.load()
    (manifest,) = store.contents(version)
    with AvroFile(store.io.new_input(manifest.manifest_path)) as file:
        assert file.header.meta["schema-id"] == str(version.metadata.current_schema_id)
