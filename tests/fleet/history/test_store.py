"""One node's database, and the sum over several."""

import gzip
import resource
import signal

import msgspec
import pytest
from msgspec.structs import replace

from loggos.fleet.agent.messages import MESSAGE_BYTES_MAX
from loggos.fleet.history.api import select
from loggos.fleet.history.archive import next_file
from loggos.fleet.history.endpoints import Query
from loggos.fleet.history.merge import MergedHistory
from loggos.fleet.history.series import UNITS, Key, Sample
from loggos.fleet.history.store import DAY_S, SERIES_MAX, HistoryError, HistoryStore
from loggos.node.api import ApiError

T0 = 20_000 * DAY_S
CPU = Key("service", "api", "cpu")


@pytest.fixture
def open_store(tmp_path):
    stores = []

    def opened(name="one", sample_s=10, **options):
        stores.append(HistoryStore(tmp_path / f"{name}.sqlite", sample_s, **options))
        return stores[-1]

    yield opened
    for store in stores:
        store.close()


def query(stores, seconds, step_s=0, scope="service", metric="cpu", sample_s=10):
    """Return the points of all series of one metric, from T0 on, as (time after T0, mean, maximum)."""
    selection = select(Query(scope, (), (metric,), start_s=T0, step_s=step_s), T0 + seconds + 1, sample_s)
    merged = MergedHistory(selection.step_s)
    for store in stores:
        page = store.read(selection)
        merged.add(page)
        while page.next_s:
            assert len(msgspec.msgpack.encode(page)) < MESSAGE_BYTES_MAX
            merged.add(page := store.read(replace(selection, start_s=page.next_s)))
    return [(point.time_s - T0, point.mean, point.max) for series in merged.series([metric]) for point in series.points]


def test_each_resolution_keeps_the_mean_and_the_maximum_across_a_restart(open_store):
    store = open_store()
    for number in range(60):
        store.add(T0 + 10 * number, Sample({CPU: 31.0 if number == 3 else 1.0}))
        if number == 10:
            store.close()
    assert query([store], 40) == [(0, 1, 1), (10, 1, 1), (20, 1, 1), (30, 31, 31)]
    assert query([store], 120, 60) == [(0, 6, 31), (60, 1, 1)]
    assert query([store], DAY_S) == [(0, 2, 31), (300, 1, 1)]
    assert query([store], 30 * DAY_S) == [(0, 1.5, 31)]


def test_a_service_that_moves_counts_once_and_a_node_that_was_down_keeps_its_size(open_store):
    first, second = open_store("first"), open_store("second")
    size = Key("files", "all", "size")
    for number in range(30):
        if number < 15:
            first.add(T0 + 10 * number, Sample({CPU: 2.0, size: 100}))
        second.add(T0 + 10 * number, Sample({size: 50} if number < 15 else {CPU: 2.0, size: 50}))
    assert query([first, second], 300, 300)[0][1] == 2
    assert query([first, second], 300, 300, "files", "size") == [(0, 150, 150)]


def test_a_quantile_comes_from_all_requests_and_not_from_the_nodes_quantiles(open_store):
    busy, quiet = open_store("busy"), open_store("quiet")
    for time_s in (T0, T0 + 10):
        busy.add(time_s, Sample({}, {"api": {80: 995}}))  # 1.024 ms
    quiet.add(T0, Sample({}, {"api": {160: 10}}))  # 1.05 s
    assert query([busy, quiet], 300, 300, metric="latency_p99") == [(0, 2**10 / 1e6, 2**20 / 1e6)]


def test_a_clock_that_jumps_ahead_and_back_loses_no_history(open_store):
    store = open_store()
    store.add(T0, Sample({CPU: 1.0}))
    store.add(T0 + 3_650 * DAY_S, Sample({CPU: 9.0}))
    store.add(T0, Sample({CPU: 3.0}))
    store.add(T0 + 10, Sample({CPU: 5.0}))
    assert query([store], 20) == [(0, 2, 3), (10, 5, 5)]


def test_only_the_steps_that_were_written_last_are_kept(open_store):
    store = open_store()
    for number in range(1_080):
        store.add(T0 + DAY_S + 10 * number, Sample({}))
    store.add(T0, Sample({CPU: 1.0}))  # after the clock was set back
    selection = replace(select(Query("service"), T0 + 11, 10), end_s=T0 + 2 * DAY_S)
    times = [step.time_s for step in store.read(selection).steps]
    assert (len(times), times[:2]) == (1_080, [T0, T0 + DAY_S + 10])


def test_series_are_bounded_by_scope_and_idle_ones_give_way(open_store):
    store = open_store(sample_s=60)
    store.add(T0, Sample({Key("group", f"g{number}", "lag"): 1.0 for number in range(SERIES_MAX["group"] + 5)} | {CPU: 1.0}))
    assert store.left_out == 5
    assert query([store], 60, sample_s=60) == [(0, 1, 1)]
    for minute in range(1, 62):
        store.add(T0 + 60 * minute, Sample({Key("group", "late", "lag"): 1.0}))
        assert store.left_out == (minute < 60)


def test_the_file_is_bounded_and_a_long_reply_comes_in_pages(open_store, tmp_path):
    store = open_store(bytes_max=512 << 10)
    sample = Sample({Key("service", f"s{number}", "cpu"): 0.1 for number in range(100)})
    for number in range(250):
        store.add(T0 + 10 * number, sample)
    points = query([store], 2_500)
    assert 5_000 < len(points) < 20_000
    assert points[-1][0] == 2_490
    store.close()
    assert (tmp_path / "one.sqlite").stat().st_size < 600 << 10


@pytest.mark.parametrize("offset", [0, 4_096])
def test_a_damaged_file_is_set_aside(open_store, tmp_path, offset):
    store = open_store()
    store.add(T0, Sample({CPU: 1.0}))
    store.close()
    with open(tmp_path / "one.sqlite", "r+b") as file:
        file.seek(offset)
        file.write(b"\xff" * 20_000)
    with pytest.raises(HistoryError):
        store.add(T0 + 10, Sample({CPU: 2.0}))
    store.add(T0 + 20, Sample({CPU: 3.0}))
    assert query([store], 30) == [(20, 3, 3)]
    assert (tmp_path / "one.damaged").exists()


def test_a_disk_that_refuses_writes_loses_only_the_samples_of_that_time(open_store):
    store = open_store()
    store.add(T0, Sample({CPU: 1.0}))
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    assert signal.getsignal(signal.SIGXFSZ) is signal.SIG_IGN
    resource.setrlimit(resource.RLIMIT_FSIZE, (1, limits[1]))
    try:
        with pytest.raises(HistoryError):
            store.add(T0 + 10, Sample({CPU: 2.0, Key("service", "web", "cpu"): 2.0}))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    store.add(T0 + 20, Sample({CPU: 3.0, Key("service", "web", "cpu"): 4.0}))
    assert query([store], 30) == [(0, 1, 1), (20, 3, 3), (20, 4, 4)]


def test_each_day_is_copied_once_it_is_over(open_store):
    store = open_store()
    for time_s in (T0 + 3_600, T0 + DAY_S):
        store.add(time_s, Sample({CPU: 0.5}))
    assert next_file(store, T0 + DAY_S - 1) is None
    day_s, content = next_file(store, T0 + DAY_S + 20)
    assert gzip.decompress(content).decode().splitlines()[1:] == ["2024-10-04T01:00:00Z,service,api,cpu,cores,0.5,0.5,10"]
    store.mark_copied(day_s)
    assert next_file(store, T0 + DAY_S + 20) is None


def test_a_query_gets_a_step_that_is_kept_and_an_unknown_metric_is_refused():
    asked = [(3_600, 0), (3_600, 25), (DAY_S, 60), (30 * DAY_S, 0), (900 * DAY_S, DAY_S)]
    steps = [select(Query("node", since_s=since_s, step_s=step_s), T0, 10).step_s for since_s, step_s in asked]
    assert steps == [10, 30, 300, 3_600, DAY_S]
    with pytest.raises(ApiError, match=", ".join(UNITS["topic"])):
        select(Query("topic", metrics=("cpu",)), T0, 10)
