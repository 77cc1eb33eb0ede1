"""What a node keeps, and what it drops of a flood."""

import os
import time
from contextlib import chdir, contextmanager
from pathlib import Path

import pytest

from loggos.base.errors import InputError
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.logs.entries import Query
from loggos.fleet.runner.interface import LogSource
from loggos.fleet.runner.log_calls import LogCalls
from loggos.fleet.runner.log_capture import BURST_BYTES, Capture, FloodGate
from loggos.fleet.runner.log_limits import equal_share
from loggos.fleet.runner.log_store import LogStore
from loggos.fleet.runner.logs import SEGMENT_BYTES, read_log
from loggos.fleet.specs.workloads import LogRetention
from tests.fleet.logs.stores import T0, WEEK_MS, Node
from tests.waiting import wait_for

LINE = b"x" * 9_999 + b"\n"
DAY_S = 86_400
YEAR_S = 365 * DAY_S


@contextmanager
def unprivileged():
    user = os.geteuid()
    os.seteuid(user or 65_534)
    try:
        yield
    finally:
        os.seteuid(user)


def texts(node, **query):
    return [entry.text for entry in node.page(Query(**{"application": "shop", **query})).entries()]


def test_old_output_goes_without_a_write_and_offsets_stay(tmp_path):
    node = Node(tmp_path)
    running, ended, recent = node.start(1), node.start(2), node.start(3)
    for writer in running, ended, recent:
        writer.write(b"line\n", T0)
    running.rotate()
    for task in 1, 2:
        os.utime(node.layout.output(task) / "stdout.0", (0, time.time() - WEEK_MS / 1000 - 1))
    node.store.on_rotation(1)
    node.store.close(2)
    node.store.close(3)
    node.settle()
    assert [entry.task for entry in node.page().entries()] == [3] and not node.layout.output(2).exists()
    assert node.store.due_ms and not node.page().trimmed_us
    running.write(b"more\n")
    assert read_log(node.layout.output(1), "stdout", 0, 99).offset == len(b"line\n")


@pytest.mark.parametrize("is_while_down", [False, True])
@pytest.mark.parametrize("steps_s", [[9 * YEAR_S], [9 * YEAR_S, -9 * YEAR_S], [-YEAR_S, YEAR_S], [6 * DAY_S]])
def test_no_step_of_the_clock_makes_output_expire_early(tmp_path, steps_s, is_while_down):
    node = Node(tmp_path)
    clocks = [time.time(), 500.0]  # the wall clock and the monotonic one

    def after(elapsed_s, step_s=0):
        clocks[:] = clocks[0] + elapsed_s + step_s, clocks[1] + elapsed_s
        if step_s and is_while_down:
            clocks[1] = 5.0
            node.store = LogStore(node.layout, read_clocks=lambda: clocks)
        node.store.discard([])
        node.settle()
        return texts(node)

    node.store = LogStore(node.layout, read_clocks=lambda: clocks)
    node.start(1).write(b"line\n", T0)
    node.store.close(1)
    assert after(0) == after(2 * DAY_S) == ["line"]
    assert all(after(1, step_s) == ["line"] for step_s in steps_s)
    assert after(4 * DAY_S) == ["line"]
    assert after(3 * DAY_S + 1) == []


def test_output_that_the_disk_keeps_is_not_reported_as_erased(tmp_path):
    tmp_path.chmod(0o777)
    with chdir(tmp_path), unprivileged():
        node = Node(Path())
        node.start(1).write(b"line\n")
        node.store.close(1)
        calls = LogCalls(node.store, print)
        node.layout.logs.chmod(0o500)
        assert not any(calls.erase("shop", [], is_repeated) for is_repeated in (False, True, True))
        node.layout.logs.chmod(0o700)
        wait_for(lambda: calls.erase("shop", [], True), "the erasure")
        assert not node.layout.output(1).exists()


def test_output_of_a_running_task_that_the_disk_keeps_is_not_reported_as_erased(tmp_path):
    tmp_path.chmod(0o777)
    with chdir(tmp_path), unprivileged():
        Path("output").mkdir()
        capture = Capture(Path("output"), LogSource("shop"), 0)
        capture.write("stdout", b"secret\n", 0)
        Path("output").chmod(0o500)
        assert capture.erase() is False
        Path("output").chmod(0o700)
        assert capture.erase() is True
        assert not any(path.read_bytes() for path in Path("output").iterdir())


def test_a_flood_pushes_out_only_its_own_output_and_a_later_runner_says_so(tmp_path):
    node = Node(tmp_path, bytes_max=2 * SEGMENT_BYTES)
    node.start(1).write(b"precious\n", T0)
    node.store.close(1)
    node.start(2, "flood").write(LINE * 700)
    node.store.on_rotation(2)
    node.settle()
    assert sum(path.stat().st_size for path in node.layout.logs.glob("*/*")) <= 2 * SEGMENT_BYTES
    node.store = LogStore(node.layout)
    assert texts(node) == ["precious"] and not node.page().trimmed_us
    assert node.page(Query(application="flood", entries_max=1)).trimmed_us


def test_an_equal_share_cuts_only_the_largest():
    assert [equal_share(amounts, 90) for amounts in ([], [10, 20], [10, 200, 300], [100] * 3)] == [0, 20, 40, 30]


def test_a_later_application_of_the_same_name_sees_nothing_of_the_removed_one(tmp_path):
    node = Node(tmp_path)
    for task, application in ((1, "shop"), (2, "gone"), (3, "shop")):
        node.start(task, application).write(f"task {task}\n".encode(), T0)
        node.store.close(task)
    assert texts(node, first_task=3) == ["task 3"]
    while not node.store.retain({"shop": (3, WEEK_MS, 1 << 30)}):
        pass
    assert [name for name in os.listdir(node.layout.logs) if name.isdecimal()] == ["3"]


def test_2000_lines_a_second_pass_for_ever():
    gate = FloodGate(0)
    assert not any(gate.admit((b"x" * 899 + b"\n") * 200, 100 * step)[1] for step in range(1, 500))


def test_a_flood_loses_whole_lines_and_counts_each():
    gate = FloodGate(0)
    flood = bytes(BURST_BYTES) + b"\nab"
    assert gate.admit(flood, 0) == (flood, 0)
    assert [gate.admit(data, 0) for data in (b"c\nd\ne", b"f", b"\ng")] == [(b"c\n", 2), (b"", 0), (b"", 1)]
    assert gate.admit(b"h\nkept\n", 2_000) == (b"kept\n", 0)


def test_lines_that_the_disk_refuses_are_counted_and_later_ones_are_found(tmp_path):
    node = Node(tmp_path)
    node.start(1)
    capture = Capture(node.layout.output(1), LogSource("shop"), 0)
    (obstacle := node.layout.output(1) / "stdout.0").mkdir()
    capture.write("stdout", b"a\nb\n", 0)
    obstacle.rmdir()
    capture.write("stdout", b"c\n", 0)
    capture.report_losses()
    entries = node.page(Query(application="shop", texts=("c",))).entries()
    assert sorted((entry.stream, entry.dropped) for entry in entries) == [("loggos", 2), ("stdout", 0)]


def test_the_key_sets_time_and_size(tmp_path):
    def read(value):
        text = f'[application]\nname = "shop"\nlogs = {value}\n[service.web]\ncommand = "x"\ncode = false'
        return parse_fleet_file(text, tmp_path / "fleet.toml").specs[0].logs

    assert read('{ keep = "30d", size = "2GiB" }') == LogRetention(30 * 24 * 3_600_000, 2_048) and read("{}") is None
    for value in ('"7d"', "{ days = 7 }", '{ keep = "0s" }', '{ size = "5MiB" }'):
        with pytest.raises(InputError, match=r"fleet\.toml:3"):
            read(value)
