"""The parts of the runner that need no runner: backoff, signals, ports, logs, messages, and cgroup v2 against fake files."""

import os
import signal
import socket
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from loggos.fleet.runner.cgroups import CgroupV1, CgroupV2, claim_cgroup
from loggos.fleet.runner.interface import Launch, TaskStatus
from loggos.fleet.runner.landlock import is_exposed
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.logs import SEGMENT_BYTES, LogBudget, LogWriter, read_log
from loggos.fleet.runner.ports import PortPool
from loggos.fleet.runner.processes import read_process, rollup_bytes, send_signal
from loggos.fleet.runner.protocol import launch_from_json, launch_to_json, status_from_json, status_to_json
from loggos.fleet.runner.settings import PORTS
from loggos.fleet.runner.shim import BACKOFF_MS_MAX, backoff_ms
from loggos.node.ports import is_free
from tests.reserved_ports import free_ports

LAUNCH = Launch(7, "api", ("true",), cpu_milli=500, memory_mib=64, processes_max=10, stop_ms=1, files={"key": b"\xff"})


def test_backoff_is_capped_and_never_gives_up():
    """(supervisor#487)"""
    assert [backoff_ms(failures) for failures in (0, 1, 2, 8, 10**9)] == [200, 400, 800, BACKOFF_MS_MAX, BACKOFF_MS_MAX]


def test_a_reused_pid_is_not_signalled():
    """(nomad#23969)"""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        process = read_process(child.pid)
        send_signal(replace(process, started="an earlier process with this pid"), signal.SIGKILL)
        send_signal(process, signal.SIGTERM)
        assert child.wait() == -signal.SIGTERM


def test_ports_are_below_the_ephemeral_range_and_the_least_recently_used_is_first():
    """(nomad#2500)"""
    assert PORTS[1] < 32_768
    first, *_ = free_ports(3)
    pool = PortPool(range(first, first + 3))
    a = pool.reserve(0)
    pool.release(a)
    b, c, again = (pool.reserve(0) for _ in range(3))
    assert (len({a, b, c}), again) == (3, a)
    with pytest.raises(OSError, match="is free"):
        pool.reserve(0)
    for port in (c, a, b):
        pool.release(port)
    for expected in (c, a, b):
        assert pool.reserve(0) == expected
        pool.release(expected)


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_two_runners_do_not_share_a_port_that_is_not_yet_bound():
    [port] = free_ports(1)
    one, other = (PortPool(range(port, port + 1)) for _ in range(2))
    one.reserve(0)
    for wanted in (0, port):
        with pytest.raises(OSError, match="port"):
            other.reserve(wanted)
    one.release(port)
    other.release(other.reserve(0))


@pytest.mark.parametrize("host", ["127.0.0.1", *(["::1"] if is_free("::1", 0) else [])])
def test_a_port_with_a_listener_of_either_family_is_not_given_to_a_task(host):
    [port] = free_ports(1)
    pool = PortPool(range(port, port + 1))
    with socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET):
        for wanted in (0, port):
            with pytest.raises(OSError, match="port"):
                pool.reserve(wanted)
    pool.release(pool.reserve(0))


def test_a_log_is_read_across_segments(tmp_path):
    assert read_log(tmp_path / "none", "stdout", 5, 10).end == 0
    LogWriter(tmp_path, "stdout").write(bytes(SEGMENT_BYTES - 2) + b"abcd")
    assert [read_log(tmp_path, "stdout", *asked).data for asked in ((-4, 3), (-1, 9), (1 << 40, 9))] == [b"abc", b"d", b""]


def test_the_output_of_ended_tasks_goes_first(tmp_path):
    """Logs are bounded in total (moby#27957)."""
    layout = Layout(tmp_path)
    layout.create()
    budget = LogBudget(layout, bytes_max=SEGMENT_BYTES + 10_000)
    for task, size in ((1, 6_000), (2, 6_000)):
        budget.open(task)
        LogWriter(layout.output(task), "stderr").write(bytes(size))
        budget.close(task)
    budget.open(3)
    running = LogWriter(layout.output(3), "stdout")
    running.write(bytes(SEGMENT_BYTES + 3_000))
    budget.trim([3])
    assert sorted(path.name for path in layout.logs.iterdir()) == ["2", "3"]
    running.write(bytes(SEGMENT_BYTES))
    budget.trim([3])
    assert [path.name for path in layout.logs.iterdir()] == ["3"]
    assert read_log(layout.output(3), "stdout", 0, 1).offset == SEGMENT_BYTES


def test_a_path_is_hidden_only_if_its_permissions_do_not_protect_it(tmp_path):
    """Hiding /etc/loggos would keep a task from reading an /etc/resolv.conf that is replaced after its start."""
    (tmp_path / "closed").mkdir(mode=0)
    exposed = [is_exposed(tmp_path / name) for name in (".", "created later", "closed", "closed/key")]
    (tmp_path / "closed").rmdir()
    assert exposed == [True, True, os.geteuid() == 0, os.geteuid() == 0]


def test_messages_tolerate_another_release():
    values = launch_to_json(LAUNCH)
    assert "bundle" not in values
    assert launch_from_json(values) == LAUNCH
    with pytest.raises(ValueError, match="the runner is too old for devices"):
        launch_from_json(values | {"devices": []})
    assert status_from_json(status_to_json(TaskStatus(1, "running")) | {"later": 1}) == TaskStatus(1, "running")


def test_the_runner_imports_only_the_standard_library():
    code = "import sys, loggos.fleet.runner.server; print(*{name.partition('.')[0] for name in sys.modules})"
    source = Path(__file__).parents[3] / "src"
    names = set(subprocess.check_output([sys.executable, "-S", "-c", code], cwd=source, text=True).split())
    assert names - sys.stdlib_module_names == {"loggos", "__main__"}
    assert "asyncio" not in names


@pytest.fixture
def unit(tmp_path):
    """The files of a delegated cgroup of version 2, with a /proc/self beside it."""
    own = tmp_path / "cgroup" / "loggos-runner.service"
    own.mkdir(parents=True)
    (tmp_path / "cgroup" / "cgroup").write_text("0::/system.slice/loggos-runner.service\n")
    (tmp_path / "cgroup" / "mountinfo").write_text(f"35 24 0:30 /system.slice {own.parent} rw shared:9 - cgroup2 cgroup2 rw\n")
    for name, content in (("controllers", "cpu io memory pids"), ("subtree_control", ""), ("procs", os.getpid())):
        (own / f"cgroup.{name}").write_text(f"{content}\n")
    return own


def files_below(directory):
    return {str(path.relative_to(directory)): path.read_text() for path in directory.rglob("*") if path.is_file()}


def test_v2_moves_the_runner_to_a_leaf_and_sets_limits(unit):
    before = files_below(unit)
    cgroup = claim_cgroup("tasks", proc=unit.parent).child("task-7")
    cgroup.create()
    (cgroup.path / "memory.swap.max").write_text("max")
    cgroup.set_weight(LAUNCH.cpu_milli)
    cgroup.limit(LAUNCH)
    cgroup.limit_processes(10)
    assert files_below(unit) == before | {
        "cgroup.subtree_control": "+memory +cpu +pids",
        "tasks-runner/cgroup.procs": str(os.getpid()),
        "tasks/cgroup.subtree_control": "+memory +cpu +pids",
        "tasks/cpu.weight": "50",
        "tasks/task-7/cpu.weight": "50",
        "tasks/task-7/memory.max": str(64 << 20),
        "tasks/task-7/memory.swap.max": "0",
        "tasks/task-7/pids.max": "10",
    }
    cgroup.limit(replace(LAUNCH, cpu_limit_milli=200))
    assert (cgroup.mode, (cgroup.path / "cpu.max").read_text()) == ("cgroup v2", "20000 100000")


@pytest.mark.parametrize(
    ("name", "content"),
    [("cgroup.procs", f"1\n{os.getpid()}\n"), ("cgroup.controllers", "memory pids")],
    ids=["shared", "no-cpu"],
)
def test_v2_is_left_alone_if_it_is_shared_or_lacks_a_controller(unit, name, content):
    (unit / name).write_text(content)
    before = files_below(unit)
    assert claim_cgroup("tasks", proc=unit.parent) is None
    assert files_below(unit) == before


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_v1_accepts_a_quota_above_that_of_the_node_s_own_container(tmp_path):
    (tmp_path / "cpu.cfs_quota_us").symlink_to("/proc/self/oom_score_adj")  # which also rejects a large number with EINVAL
    CgroupV1({"cpu": tmp_path, "memory": tmp_path}).limit(replace(LAUNCH, cpu_limit_milli=4_000))


def test_polling_does_not_count_mapped_files():
    rollup = b"1000-2000 ---p 0 00:00 0 [rollup]\nRss: 990 kB\nPss: 900 kB\nPss_Anon: 60 kB\nPss_File: 800 kB\nPss_Shmem: 40 kB\n"
    assert (rollup_bytes(rollup), rollup_bytes(b"")) == (100 << 10, None)


def test_v2_counters(tmp_path):
    (tmp_path / "memory.events").write_text("low 0\nhigh 0\nmax 40\noom 3\noom_kill 2\noom_group_kill 0\n")
    (tmp_path / "memory.current").write_text("9000\n")
    (tmp_path / "memory.stat").write_text("anon 5000\ninactive_file 3000\n")
    (tmp_path / "cpu.stat").write_text("usage_usec 1500000\nuser_usec 1000000\n")
    assert (CgroupV2.at(tmp_path).oom_kills(), CgroupV2.at(tmp_path).usage()) == (2, (1500, 6000))
