"""A runner, a shim or a command with heartbeats that hangs is replaced."""

import itertools
import json
import signal
import socket
import sys
import time

import pytest

from loggos.fleet.runner.interface import RunnerUnavailableError
from loggos.fleet.runner.processes import send_signal
from loggos.fleet.runner.protocol import VERSION, encode, socket_address
from loggos.fleet.runner.trees import STEP_FILES, STEP_S, removal_steps
from tests.fleet.runner.harness import is_running, runner_in
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

HANG_MS = 600


def test_a_hung_runner_is_replaced_by_the_client_that_may_start_one(tmp_path):
    with runner_in(tmp_path, hang_ms=HANG_MS) as runner:
        task = runner.start(["sleep", "600"])
        _, process = runner.ancestors(task)
        runner.call("status", runner.call("status").version, 2 * HANG_MS)  # a long poll is no hang
        send_signal(process, signal.SIGSTOP)
        try:
            with pytest.raises(RunnerUnavailableError):
                runner.call("status")
        finally:
            send_signal(process, signal.SIGCONT)
        assert (runner.ended(task).ending, is_running(process)) == ("lost", False)


def test_a_hung_shim_is_killed_but_not_one_that_was_paused_with_its_runner(tmp_path):
    with runner_in(tmp_path, hang_ms=HANG_MS) as runner:
        hung, paused = (runner.start("echo $$; exec sleep 600") for _ in range(2))
        [process] = runner.printed_processes(hung)
        together = runner.ancestors(paused)
        for each in reversed(together):
            send_signal(each, signal.SIGSTOP)
        time.sleep(2 * HANG_MS / 1000)
        for each in together:
            send_signal(each, signal.SIGCONT)
        send_signal(runner.ancestors(hung)[0], signal.SIGSTOP)
        last = runner.ended(hung)
        assert (last.ending, last.detail, is_running(process)) == ("lost", "its shim hung, and was killed", False)
        runner.running(paused)


@pytest.mark.parametrize("hang", ["time.sleep(600)", "while True: pass"])
def test_a_command_whose_heartbeats_end_is_restarted(runner, hang):
    beat = "os.write(int(os.environ['LOGGOS_HEARTBEAT_FD']), b'.'); time.sleep(0.02)"
    script = f"import os, time\nfor _ in range(70): {beat}\nprint('hanging', flush=True)\n{hang}"
    task = runner.start([sys.executable, "-S", "-c", script], watchdog_ms=300, restarts=True)
    assert runner.wait(task, lambda status: status.restarts).exit.detail == "it hung for 0.3 s"
    assert runner.lines(task)[0] == "hanging"
    runner.call("stop", task)


def test_a_step_of_a_removal_is_short_on_a_slow_disk(tmp_path):
    for number in range(20):
        (tmp_path / str(number)).touch()
    slow_clock = itertools.count(step=STEP_S / 4)
    steps = removal_steps(tmp_path, lambda: next(slow_clock))
    next(steps)
    assert 15 <= len(list(tmp_path.iterdir())) < 20
    list(steps)
    assert not tmp_path.exists()


def test_the_runner_answers_while_it_removes_the_files_of_a_dead_shim(runner):
    task = runner.start(f"seq {8 * STEP_FILES} | xargs touch; echo $$; exec sleep 600")
    [command] = runner.printed_processes(task)
    shim, process = runner.ancestors(task)
    with socket.socket(socket.AF_UNIX) as call, socket_address(runner.layout.socket) as address:
        send_signal(process, signal.SIGSTOP)  # so that it finds the death and the call together
        try:
            send_signal(shim, signal.SIGKILL)
            wait_for(lambda: not is_running(command))
            call.connect(address)
            call.sendall(encode({"protocol": VERSION, "call": "status", "after": 0, "wait_ms": 0}))
        finally:
            send_signal(process, signal.SIGCONT)
        with call.makefile() as answer:
            assert json.load(answer)["result"]["tasks"][-1]["phase"] == "running"
    assert runner.ended(task).detail == "its shim died"
    assert [path.name for path in runner.layout.task(task).iterdir()] == ["status.json"]
