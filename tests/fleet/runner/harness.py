"""A real runner for tests, with blocking calls, and what this machine lets it do."""

import asyncio
import gzip
import itertools
import os
import shutil
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from functools import cache
from pathlib import Path

from loggos.fleet.runner import landlock
from loggos.fleet.runner.cgroups import claim_cgroup, own_directories
from loggos.fleet.runner.client import RunnerClient, shut_down_runner
from loggos.fleet.runner.containers import find_runc
from loggos.fleet.runner.interface import Launch
from loggos.fleet.runner.processes import descendants, read_process
from loggos.fleet.runner.protocol import socket_address
from loggos.fleet.runner.settings import IDS, RunnerSettings
from tests.waiting import wait_for

DEADLINE_S = 60
_ids = itertools.count(1)


@cache
def may_use_cgroups():
    """May a runner that a test starts create cgroups? Under version 2 it would need a cgroup of its own."""
    if not Path("/sys/fs/cgroup/memory").is_dir():
        return False
    cgroup = claim_cgroup(f"loggos-probe-{os.getpid()}")
    return cgroup is not None and cgroup.remove()


@cache
def may_redirect():
    """Should direct connections work? This does not try them, so that a defect cannot skip its own tests."""
    if os.geteuid() != 0 or not may_use_cgroups() or "" not in own_directories(Path("/proc/self")):
        return False
    packed = Path("/proc/config.gz")
    options = gzip.decompress(packed.read_bytes()).split() if packed.exists() else ()
    return {b"CONFIG_CGROUP_BPF=y", b"CONFIG_INET_DIAG_DESTROY=y"} <= set(options)


@cache
def may_run_containers():
    """Are runc and a static BusyBox installed, and may this user create the namespaces and mounts of a container?"""
    busybox = shutil.which("busybox")
    if not (find_runc() and busybox and shutil.which("unshare")):
        return False
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    command = ["unshare", *user, "--pid", "--fork", "--mount-proc", "--ipc", "--uts", "true"]
    is_static = b"ld-linux" not in Path(busybox).read_bytes()[:8192]
    return is_static and subprocess.run(command, capture_output=True, check=False).returncode == 0


def may_hide_files():
    return landlock.is_available()


def is_running(process):
    """Has this very process neither ended nor become a zombie?"""
    present = read_process(process.pid)
    return present is not None and present.started == process.started and present.resident_bytes > 0


def runner_listens(runner):
    with socket.socket(socket.AF_UNIX) as connection, socket_address(runner.layout.socket) as address:
        return connection.connect_ex(address) == 0


class Harness:
    def __init__(self, directory, **settings):
        self.client = RunnerClient(directory, **{"owner_pid": os.getpid(), **settings})
        self.layout = self.client.layout

    def call(self, name, *arguments):
        return asyncio.run(getattr(self.client, name)(*arguments))

    def start(self, command, **fields):
        """Start a shell script, or a program with its arguments, and return the task's id."""
        words = ("sh", "-c", command) if isinstance(command, str) else tuple(command)
        defaults = {"task": next(_ids), "cpu_milli": 100, "memory_mib": 256, "processes_max": 100, "stop_ms": 600_000}
        launch = Launch(command=words, **{"name": "test"} | defaults | fields)
        self.call("start", launch)
        return launch.task

    def wait(self, task, condition):
        """Return the first status of a task that meets a condition."""
        give_up = time.monotonic() + DEADLINE_S
        version = 0
        while True:
            status = self.call("status", version, 1000)
            [found] = [each for each in status.tasks if each.task == task]
            if condition(found):
                return found
            assert found.phase != "ended" and time.monotonic() < give_up, (found, self.output(task, "stderr"))
            version = status.version

    def running(self, task):
        return self.wait(task, lambda status: status.phase == "running")

    def ended(self, task):
        return self.wait(task, lambda status: status.phase == "ended").exit

    def output(self, task, stream="stdout"):
        return self.call("read_log", task, stream, 0, 1 << 20).data.decode()

    def lines(self, task, count=1):
        """Wait until a task has printed `count` lines, and return them."""
        wait_for(lambda: self.output(task).count("\n") >= count or self.wait(task, bool).phase == "ended")
        assert self.output(task).count("\n") >= count, (self.wait(task, bool), self.output(task, "stderr"))
        return self.output(task).splitlines()

    def printed_processes(self, task, count=1):
        """Return the processes whose pids a task prints."""
        return [read_process(int(line)) for line in self.lines(task, count)]

    def ancestors(self, task):
        """Return the shim and the runner of a running task."""
        shim = read_process(read_process(self.running(task).pid).parent)
        return shim, read_process(shim.parent)

    def start_leased(self, command, **fields):
        """Start a task that prints, with a short lease, and return it with its processes, shim and runner.

        If the lease is nearly over by then, a longer one is tried. That repeats only the set-up, before the test's fault.
        """
        for lease_ms in (700, 5_000, 30_000):
            deadline_ms = self.client.now_ms() + lease_ms
            task = self.start(command, deadline_ms=deadline_ms, **fields)
            wait_for(lambda task=task: self.output(task) or self.wait(task, bool).phase == "ended")
            first = read_process(self.wait(task, bool).pid)
            if first and (shim := read_process(first.parent)):
                found = (task, descendants(shim.pid), shim, read_process(shim.parent))
                if self.client.now_ms() < deadline_ms - 200:
                    return found
        raise AssertionError(self.output(task, "stderr"))


@contextmanager
def runner_in(directory, **settings):
    harness = Harness(directory, **settings)
    try:
        yield harness
    finally:
        shut_down_runner(directory, grace_ms=0)
    assert harness.layout.own_log.read_text() == ""


@contextmanager
def managed_runner(directory, wrapper=(), **settings):
    """Run a runner as a service manager does. The harness has its `process`, and the socket of its `notifications`."""
    harness = Harness(directory, may_start=False)
    command = [*wrapper, *RunnerSettings(str(directory), **settings).command()]
    with tempfile.TemporaryDirectory() as short, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as harness.notifications:
        harness.notifications.bind(f"{short}/notify")
        harness.notifications.settimeout(DEADLINE_S)
        variables = {**os.environ, "NOTIFY_SOCKET": f"{short}/notify", "WATCHDOG_USEC": "60000000"}
        with subprocess.Popen(command, env=variables) as harness.process:
            try:
                assert harness.notifications.recv(4096) == b"READY=1"
                yield harness
            finally:
                shut_down_runner(directory, grace_ms=0)


@cache
def may_change_users():
    """Is this root, with all ids and the right to mount?"""
    if os.geteuid() != 0 or not (shutil.which("unshare") and shutil.which("setpriv")):
        return False
    command = ["unshare", "--mount", "setpriv", f"--reuid={IDS[1]}", "true"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0
