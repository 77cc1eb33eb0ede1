"""The life of a task in a real runner."""

import json
import os
import signal
import socket
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from loggos.fleet.runner.interface import RunnerUnavailableError
from loggos.fleet.runner.processes import send_signal
from loggos.fleet.runner.protocol import socket_address
from tests.fleet.runner.harness import Harness, is_running, may_hide_files, may_use_cgroups, runner_in, runner_listens
from tests.reserved_ports import free_ports
from tests.waiting import wait_for

pytestmark = pytest.mark.process
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

STUBBORN = "trap '' TERM; echo $$; exec sleep 600"
ESCAPING = """(setsid sh -c 'trap "" TERM; echo $$; exec sleep 600' &); echo $$; exec sleep 600"""  # an orphan in another session


def test_a_task_gets_its_variables_and_secrets_and_nothing_else(runner):
    script = 'env; ls -l "$LOGGOS_SECRETS"; cat "$LOGGOS_SECRETS/key" prepared; echo failed >&2; exit 3'
    prepare = ("sh", "-c", "echo $EXTRA > prepared")
    task = runner.start(
        script, environment={"A": "ü"}, files={"key": b"secret\n"}, port=0, prepare=prepare, prepare_environment={"EXTRA": "x"}
    )
    last = runner.ended(task)
    assert (last.ending, last.code) == ("exited", 3)
    *lines, listing, secret, prepared = runner.lines(task)
    names = {line.partition("=")[0] for line in lines if "=" in line} - {"PWD", "SHLVL", "_"}
    assert names == {"A", "PORT", "LOGGOS_SECRETS", "PATH", "HOME", "TMPDIR", "LANG"}
    assert ("A=ü" in lines, listing[:10], secret, prepared) == (True, "-r--------", "secret", "x")
    assert runner.output(task, "stderr") == "failed\n"
    assert not runner.layout.secrets(task).exists()


def test_a_command_without_a_shell_gets_its_address(runner):
    words = ["echo", "$LOGGOS_HOST:${PORT}", "--port=$PORT", "$PORTS", "$$PORT", "$HOME", "-c", "$PORT"]
    task = runner.start(words, port=0, environment={"LOGGOS_HOST": "host"})
    runner.ended(task)
    port = runner.wait(task, bool).port
    assert runner.lines(task) == [f"host:{port} --port={port} $PORTS $$PORT $HOME -c $PORT"]


def test_calls_are_idempotent(runner):
    task = runner.start("echo first")
    runner.start("echo second", task=task)
    runner.ended(task)
    runner.call("stop", task)
    assert runner.ended(task).ending == "exited"
    for _ in range(2):
        runner.call("forget", task)
    assert task not in [status.task for status in runner.call("status").tasks]
    assert runner.output(task) == "first\n"
    runner.ended(runner.start("echo 3", task=task))
    assert runner.output(task) == "3\n"


def test_a_task_that_was_stopped_first_never_starts(runner):
    runner.call("stop", 1 << 40)
    task = runner.start("echo started", task=1 << 40)
    assert (runner.ended(task).ending, runner.output(task)) == ("stopped", "")


@pytest.mark.parametrize(
    ("fields", "detail"),
    [
        ({"command": ["no-such-program"]}, "cannot run 'no-such-program': No such file or directory"),
        ({"command": []}, "the command is empty"),
        ({"command": ["a\0b"]}, "embedded null"),
        ({"prepare": ("sh", "-c", "echo no wheel >&2; exit 2")}, "its preparation failed with exit code 2: no wheel"),
        ({"directory": "/no/such/directory"}, "/no/such/directory: No such file or directory"),
        ({"files": {"../key": b""}}, "'../key' is not a file name"),
        ({"port": 70_000}, "malformed"),
    ],
)
def test_a_start_that_fails_says_why_and_is_not_repeated(runner, fields, detail):
    last = runner.ended(runner.start(**{"command": "true", "restarts": True} | fields))
    assert last.ending == "not_started"
    assert detail in last.detail


def test_a_fixed_port_that_is_taken_is_named(runner):
    [port] = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        last = runner.ended(runner.start("true", port=port))
    assert last.ending == "not_started"
    assert last.detail.startswith(f"cannot use port {port}: Address already in use")
    assert runner.lines(runner.start("echo $PORT", port=port)) == [str(port)]


def test_a_service_is_restarted_in_place(runner):
    """Also after exit code 0, and on the same port (supervisor#487)."""
    task = runner.start("echo $PORT", restarts=True, port=0)
    status = runner.wait(task, lambda status: status.restarts >= 1 and status.phase == "backoff")
    assert (status.exit.ending, set(runner.lines(task, 2))) == ("exited", {str(status.port)})
    runner.call("stop", task)
    assert runner.ended(task).ending == "stopped"


def test_a_child_may_finish_its_shutdown_after_its_parent_has_exited(runner):
    task = runner.start("""sh -c 'trap "sleep 0.1; echo done; exit" TERM; echo ready; while :; do sleep 0.05; done' & wait""")
    runner.lines(task)
    runner.call("stop", task)
    last = runner.ended(task)
    assert (last.ending, last.code, runner.lines(task)) == ("stopped", -signal.SIGTERM, ["ready", "done"])


@linux_only
def test_stopping_ends_every_process(either):
    """Including an orphan that has left the group and ignores SIGTERM (supervisor#1101)."""
    task = either.start(ESCAPING, stop_ms=50)
    processes = either.printed_processes(task, 2)
    either.call("stop", task)
    assert either.ended(task).ending == "stopped"
    assert not any(map(is_running, processes))


@linux_only
def test_a_task_that_exits_takes_its_leftovers_with_it(either):
    task = either.start("setsid sleep 600 & echo $!; exit 4", stop_ms=50)
    last = either.ended(task)
    assert (last.ending, last.code, either.printed_processes(task)) == ("exited", 4, [None])


def test_a_stop_right_after_the_start_is_not_missed(runner):
    """SIGTERM arrives between fork and exec. If it were lost, the task would run for its whole grace."""
    for _ in range(5):
        task = runner.start(["sleep", "600"])
        runner.call("stop", task)
        assert runner.ended(task).ending == "stopped"


def test_a_task_that_runs_too_long_is_stopped(runner):
    assert runner.ended(runner.start(["sleep", "600"], run_ms=50)).ending == "timed_out"


def test_renewals_keep_a_lease_and_its_end_stops_the_task(runner):
    """The lease runs on the kernel's clock, so it is long enough for a busy machine to start two tasks and renew one.

    The warning comes an hour before the deadline, so that the kill cannot overtake it.
    """
    hour_ms = 3_600_000
    runner.ended(runner.start(["true"]))  # the start of the runner does not count against the lease
    expiry_ms = runner.client.now_ms() + 8_000
    renewed = runner.start(["sleep", "600"], deadline_ms=expiry_ms + hour_ms, warning_ms=hour_ms)
    runner.call("renew", {renewed: expiry_ms + 2 * hour_ms})
    expiring = runner.start(["sleep", "600"], deadline_ms=expiry_ms + hour_ms + 100, warning_ms=hour_ms)
    runner.running(expiring)
    assert runner.ended(expiring).ending == "lease_expired"
    assert runner.client.now_ms() >= expiry_ms
    runner.call("stop", renewed)
    assert runner.ended(renewed).ending == "stopped"


def test_a_task_whose_lease_is_over_does_not_start(runner):
    task = runner.start("echo started", deadline_ms=runner.client.now_ms())
    assert (runner.ended(task).ending, runner.output(task)) == ("lease_expired", "")


@linux_only
def test_the_kernel_ends_a_lease_while_the_runner_and_the_shim_are_stopped(runner):
    """F6. Other tasks are not affected."""
    bystander = runner.start(["sleep", "600"])
    task, processes, shim, process = runner.start_leased(f"sleep 600 & {STUBBORN}")
    try:
        send_signal(process, signal.SIGSTOP)
        send_signal(shim, signal.SIGSTOP)
        wait_for(lambda: not any(map(is_running, processes)))
    finally:
        send_signal(shim, signal.SIGCONT)
        send_signal(process, signal.SIGCONT)
    assert (len(processes), runner.ended(task).ending) == (2, "lease_expired")
    runner.running(bystander)


@linux_only
def test_the_death_of_a_shim_ends_its_task(either):
    task = either.start(ESCAPING)
    processes = either.printed_processes(task, 2)
    send_signal(either.ancestors(task)[0], signal.SIGKILL)
    assert either.ended(task).ending == "lost"
    assert not any(map(is_running, processes))


@linux_only
@pytest.mark.parametrize("with_shim", [False, True])
def test_after_a_crash_tasks_are_dead_before_they_are_reported_lost(tmp_path, with_shim):
    if with_shim and not may_use_cgroups():
        pytest.skip("this user may not create cgroups")
    with runner_in(tmp_path, may_use_cgroups=with_shim) as runner:
        finished = runner.start("echo kept; exit 5")
        runner.ended(finished)
        task = runner.start(ESCAPING, files={"key": b"secret"})
        processes = runner.printed_processes(task, 2)
        shim, process = runner.ancestors(task)
        send_signal(process, signal.SIGSTOP)
        send_signal(shim, signal.SIGKILL if with_shim else signal.SIGSTOP)
        send_signal(process, signal.SIGKILL)
        wait_for(lambda: not runner_listens(runner))
        assert runner.ended(task).ending == "lost"
        assert not any(map(is_running, processes))
        assert not runner.layout.secrets(task).exists()
        assert (runner.ended(finished).code, runner.output(finished)) == (5, "kept\n")


def test_a_runner_ends_with_its_owner(tmp_path):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as owner, runner_in(tmp_path, owner_pid=owner.pid) as runner:
        task = runner.start("echo $$; exec sleep 600")
        processes = [*runner.printed_processes(task), *runner.ancestors(task)]
        owner.kill()
        owner.wait()
        wait_for(lambda: not any(map(is_running, processes)))


@pytest.mark.full
def test_a_runner_without_an_owner_exits_when_nothing_uses_it(tmp_path):
    with runner_in(tmp_path, owner_pid=0) as runner:
        task = runner.start(["sleep", "600"])
        _, process = runner.ancestors(task)
        runner.call("stop", task)
        wait_for(lambda: not is_running(process))
        assert runner.ended(task).ending == "stopped"


@pytest.mark.full
def test_the_command_runs_one_runner_until_sigterm(tmp_path):
    runner = Harness(tmp_path, may_start=False)
    with pytest.raises(RunnerUnavailableError, match="it is not running"):
        runner.call("status")
    command = [sys.executable, "-m", "loggos", "runner", "--directory", str(tmp_path)]
    with subprocess.Popen(command) as first:
        try:
            wait_for(lambda: runner_listens(runner))
            [process] = runner.printed_processes(runner.start("echo $$; exec sleep 600"))
            second = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        finally:
            first.terminate()
    assert (second.returncode, "another runner uses" in second.stderr) == (1, True)
    assert (first.returncode, is_running(process)) == (0, False)


@pytest.mark.parametrize(
    ("request_line", "error"),
    [
        (b"garbage", "malformed"),
        (b"[]", "malformed"),
        (b'{"protocol":1,"call":"stop","task":"../x"}', "malformed"),
        (b'{"protocol":1,"call":"pause"}', "does not know the call 'pause'"),
        (b'{"protocol":2,"call":"status"}', "speaks protocol 1, not 2"),
    ],
)
def test_a_bad_request_is_refused(runner, request_line, error):
    runner.call("status")
    with socket.socket(socket.AF_UNIX) as connection, socket_address(runner.layout.socket) as address:
        connection.connect(address)
        connection.sendall(request_line + b"\n")
        assert error in json.loads(connection.recv(4096))["error"]


def test_only_a_shared_directory_lets_the_group_in(runner, tmp_path):
    def modes(layout):
        return [stat.S_IMODE(path.stat().st_mode) for path in (layout.socket, layout.downloads, layout.tasks)]

    runner.call("status")
    assert modes(runner.layout) == [0o600, 0o700, 0o700]
    tmp_path.chmod(0o2770)
    with runner_in(tmp_path) as shared:
        shared.call("status")
        assert [mode & 0o777 for mode in modes(shared.layout)] == [0o660, 0o770, 0o700]


@pytest.mark.skipif(not may_hide_files(), reason="the kernel has no Landlock")
def test_the_node_s_files_are_hidden(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "key").write_text("private\n")
    (tmp_path / "other").write_text("public\n")
    with runner_in(tmp_path / "data" / "runner", hidden=[tmp_path / "data"]) as runner:
        script = f"cat {tmp_path}/data/key {tmp_path}/other; echo own > a; mkdir b; ln a b/a; cat b/a"
        task = runner.start(script)
        runner.ended(task)
        assert runner.lines(task) == ["public", "own"]
        assert "Permission denied" in runner.output(task, "stderr")


@linux_only
def test_an_idle_runner_is_small_and_tasks_yield_to_the_node(runner):
    task = runner.start("echo $$; exec sleep 600")
    [process] = runner.printed_processes(task)
    assert runner.ancestors(task)[1].resident_bytes < 25 << 20
    assert os.getpriority(os.PRIO_PROCESS, process.pid) == min(os.nice(0) + 5, 19)
    assert int(Path(f"/proc/{process.pid}/oom_score_adj").read_text()) >= 800
    wait_for(lambda: len(os.listdir(f"/proc/{process.pid}/fd")) == 3)


def test_a_flood_of_output_is_rotated(runner):
    """Logs are bounded by default (moby#27957)."""
    size = 9 << 20
    task = runner.start(f"head -c {size} /dev/zero; echo end")
    runner.ended(task)
    assert sum(path.stat().st_size for path in runner.layout.output(task).iterdir()) <= 8 << 20
    first = runner.call("read_log", task, "stdout", 0, 10)
    assert (first.offset, first.end, runner.call("read_log", task, "stdout", -4, 10).data) == (2 << 20, size + 4, b"end\n")
