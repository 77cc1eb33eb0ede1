"""A replica's data outside its volumes outlasts the replica, however that ends."""

import os
import signal
import sqlite3
import time
from contextlib import closing
from dataclasses import replace

import pytest

from loggos.fleet.runner.client import shut_down_runner
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.ownership import take_over
from loggos.fleet.runner.processes import send_signal
from loggos.fleet.runner.sandbox import scratch_removal_steps
from loggos.fleet.runner.set_aside import GUARD_FILE, REPLICAS_MAX, Guard, set_aside_guards, write_guard
from tests.fleet.runner.harness import may_change_users, runner_in, runner_listens
from tests.fleet.runner.test_written_files import BUILT_NS, LOADING_NS, READY_NS, SERVING_NS, STARTED_NS, write
from tests.waiting import wait_for

GUARD = Guard(1, "shop.web", STARTED_NS, READY_NS)


@pytest.fixture
def layout(tmp_path):
    layout = Layout(tmp_path / "runner")
    layout.create()
    return layout


def end(layout, guard=GUARD):
    write(layout.task(guard.task) / "work/media/photo", SERVING_NS)
    write_guard(layout.task(guard.task), guard)
    list(scratch_removal_steps(layout, guard.task))


def files(top):
    return sorted(path.relative_to(top).as_posix() for path in top.rglob("*") if path.is_file())


def test_only_data_is_set_aside_and_no_secret(layout):
    home = layout.task(1)
    for name in "secrets/key", "container/config.json", "container/upper/srv/upload", "work/site.log", "work/scratch/a", "tmp/a":
        write(home / name, SERVING_NS)
    write(home / "work/site.py", BUILT_NS)
    write(home / "work/notes.db", LOADING_NS, is_database=True)
    write(home / "work/notes.db-journal", SERVING_NS)
    end(layout, replace(GUARD, disposable=("scratch/",)))
    data = ["container/upper/srv/upload", GUARD_FILE, "work/media/photo", "work/notes.db", "work/notes.db-journal"]
    assert files(layout.set_aside / GUARD.key) == data and not home.exists()


def test_a_database_that_came_with_the_code_stays_with_its_wal(layout):
    path = layout.task(1) / "work/notes.db"
    write(path, BUILT_NS, is_database=True)
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode = WAL; INSERT INTO notes VALUES ('new')")
        os.utime(path, ns=(BUILT_NS, BUILT_NS))
        end(layout)
        with closing(sqlite3.connect(layout.set_aside / GUARD.key / "work/notes.db")) as kept:
            assert kept.execute("SELECT text FROM notes").fetchall() == [("new",)]


@pytest.mark.parametrize("changes", [{"disposable": ("media",)}, {"waived_until_ns": 2**63}])
def test_what_the_owner_has_given_up_is_deleted(layout, changes):
    end(layout, replace(GUARD, **changes))
    assert files(layout.root) == []


def test_consent_to_discard_expires(layout):
    end(layout, replace(GUARD, waived_until_ns=time.time_ns() - 1))
    assert len(set_aside_guards(layout)) == 1


def test_at_a_bound_the_earlier_data_stays_and_the_loss_is_recorded(layout):
    end(layout, replace(GUARD, disk_bytes=4))
    end(layout, replace(GUARD, task=2, disk_bytes=4))
    assert [(each.task, each.has_overflowed) for each in set_aside_guards(layout)] == [(1, True)]
    for task in range(3, REPLICAS_MAX + 5):
        end(layout, replace(GUARD, task=task, workload="other"))
    assert 2 <= len(set_aside_guards(layout)) <= REPLICAS_MAX + 1 and files(layout.tasks) == []


def test_data_that_cannot_be_moved_is_not_deleted(layout):
    layout.set_aside.rmdir()
    end(layout)
    assert files(layout.task(1)) == [GUARD_FILE, "work/media/photo"]


@pytest.mark.skipif(not may_change_users(), reason="cannot give files to other users")
def test_an_installed_runner_keeps_the_data_after_a_power_cut(layout):
    end(layout)
    write(layout.task(2) / "work/photo", SERVING_NS)
    write_guard(layout.task(2), replace(GUARD, task=2))
    for path in layout.lock, layout.shims_lock:
        path.touch()
    take_over(layout, node_uid=1)
    assert "work/media/photo" in files(layout.set_aside / GUARD.key) and "work/photo" in files(layout.task(2))


@pytest.mark.process
@pytest.mark.parametrize("way", ["stop", "shutdown", "killed shim", "killed shim and runner"])
def test_every_way_of_ending_a_replica_keeps_its_data(tmp_path, way):
    with runner_in(tmp_path) as runner:
        task = runner.start("sleep 600", restarts=True, stop_ms=0)
        shim, server = runner.ancestors(task)
        runner.call("guard", task, 0)
        write(runner.layout.task(task) / "work/photo", time.time_ns())
        if way == "stop":
            runner.call("stop", task)
        elif way == "shutdown":
            shut_down_runner(tmp_path, grace_ms=0)
        elif way == "killed shim":
            send_signal(shim, signal.SIGKILL)
        else:
            for process, number in (server, signal.SIGSTOP), (shim, signal.SIGKILL), (server, signal.SIGKILL):
                send_signal(process, number)
            wait_for(lambda: not runner_listens(runner))
        runner.ended(task)
        runner.call("forget", task)
        [guard] = runner.call("set_aside")
        assert runner.call("written_files", task, 0, (), 10, guard.key) == {"databases": [], "files": ["photo"]}
        assert runner.call("read_written", task, "photo", 0, 10, guard.key) == b"data"
        runner.call("delete_set_aside", guard.key)
        wait_for(lambda: not any(runner.layout.set_aside.iterdir()))
