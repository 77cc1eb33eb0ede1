"""`loggos fleet exec` as a real process, with pipes and with a terminal."""

import os
import random
import select
import subprocess
import sys
import termios
from base64 import b64encode
from contextlib import contextmanager

import psutil
import pytest

from loggos.client.fleet.api import FleetClient
from tests.fleet.image_archives import busybox_layer, oci_members, write_archive
from tests.fleet.runner.harness import may_run_containers
from tests.fleet.running import DEADLINE_S, is_alive, service
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]

PIPES = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
APPLICATION = """
[application]
name = "entered"
build = "echo built > result"
[service.web]
command = "sleep 600"
replicas = 0
memory = "64MiB"
env = { COLOUR = "%s" }
"""


@pytest.fixture(scope="module")
def idle(fleet):
    fleet.apply(service("idle", "false", count=0))
    yield "idle"
    fleet.stop("idle")


@contextmanager
def started(fleet, *words, wrapper=(), **streams):
    command = [*wrapper, sys.executable, "-m", "loggos", "fleet", "exec", *words]
    with subprocess.Popen(command, env=fleet.environment, **streams or PIPES) as process:
        try:
            yield process
        finally:
            process.kill()


def sessions(fleet):
    return [each["name"] for each in fleet.call("fleet.list")["workloads"] if "-exec-" in each["name"]]


def test_pipes_carry_any_bytes_and_the_exit_code_returns(fleet, idle):
    data = random.Random(1).randbytes(2 << 20)
    with started(fleet, idle, "--", "sh", "-c", "cat; echo done >&2; exit 7") as process:
        assert (*process.communicate(data, DEADLINE_S), process.returncode) == (data, b"done\n", 7)
    missing = fleet.cli("fleet", "exec", idle, "--", "no-such-program", check=False)
    assert missing.returncode and "cannot run 'no-such-program'" in missing.stderr
    wait_for(lambda: not sessions(fleet))


def test_it_has_the_application_s_environment_and_survives_a_release(fleet, tmp_path):
    (tmp_path / "fleet.toml").write_text(APPLICATION % "red")
    (tmp_path / "app.py").touch()
    fleet.cli("secret", "set", "KEY", "--app", "entered", input="hidden")
    fleet.cli("fleet", "apply", cwd=tmp_path)
    with started(fleet, "entered") as process:
        os.write(process.stdin.fileno(), b"echo $LOGGOS_WORKLOAD $KEY $(cat result)\n")
        assert process.stdout.readline() == b"entered.web hidden built\n"
        (tmp_path / "fleet.toml").write_text(APPLICATION % "blue")
        fleet.cli("fleet", "apply", cwd=tmp_path)
        assert "hidden" not in fleet.cli("fleet", "logs", *sessions(fleet)).stdout
        assert process.communicate(b"echo $COLOUR\n", DEADLINE_S) == (b"red\n", b"")
    fleet.cli("fleet", "stop", "entered")


def use_terminal(fleet, name, stty):
    def expect(text):
        seen = b""
        while text not in seen:
            assert select.select([master], [], [], DEADLINE_S)[0], seen
            seen += os.read(master, 1)

    master, slave = os.openpty()
    termios.tcsetwinsize(master, (31, 101))
    before = termios.tcgetattr(slave)
    with started(fleet, name, wrapper=("setsid", "--ctty"), **dict.fromkeys(PIPES, slave)) as process:
        os.write(master, b"sh -c 'while sleep 0.1; do %s size; done'\n" % stty)
        expect(b"31 101")
        termios.tcsetwinsize(master, (42, 120))
        expect(b"42 120")
        os.write(master, b"\x03")
        expect(b"^C")
        os.write(master, b"exit 5\r")
        assert process.wait(DEADLINE_S) == 5
    assert termios.tcgetattr(slave) == before
    os.close(master)
    os.close(slave)


def test_a_terminal_has_the_caller_s_size_and_takes_ctrl_c(fleet, idle):
    use_terminal(fleet, idle, b"stty")


@pytest.mark.skipif(not may_run_containers(), reason="cannot run containers with runc")
def test_it_runs_in_the_workload_s_image(fleet, tmp_path):
    write_archive(tmp_path / "image.tar", oci_members([busybox_layer()], Cmd=["false"]))
    (tmp_path / "fleet.toml").write_text('[task.boxed]\nimage = "image.tar"\ncron = "0 0 29 2 *"\nmemory = "64MiB"')
    fleet.cli("fleet", "apply", cwd=tmp_path)
    assert fleet.cli("fleet", "exec", "boxed", "cat", "/srv/index.html", "-", input="x").stdout == "from the image\nx"
    use_terminal(fleet, "boxed", b"busybox stty")
    fleet.stop("boxed")


@pytest.mark.parametrize("end", ["terminate", pytest.param("kill", marks=pytest.mark.full)])
def test_nothing_outlives_the_client(fleet, idle, end):
    with started(fleet, idle, "--", "sh", "-c", "setsid sleep 600 & echo $!; yes") as process:
        daemon = psutil.Process(int(process.stdout.readline()))
        getattr(process, end)()
        wait_for(lambda: not is_alive(daemon))
    wait_for(lambda: not sessions(fleet))


def test_calls_can_be_repeated_at_any_node_and_a_full_buffer_refuses_input(fleet, idle):
    session = {"name": idle, "id": "0123abcd"}
    for address in fleet.apis:
        with FleetClient(agents=[address]) as api:
            api.call_through_election("exec.open", **session, command=["sh", "-c", "head -c 2; sleep 600"])
            wait_for(lambda api=api: api.call("exec.write", **session, offset=0, data=b"a"))
    offset = 1
    while fleet.call("exec.write", **session, offset=offset, data=b"b" * 50_000):
        offset += 50_000
        assert offset < 2 << 20
    wait_for(lambda: fleet.call("exec.read", **session, offsets=[0, 0]).get("output") == [b64encode(b"ab").decode(), ""])
    fleet.call("exec.close", **session)
    wait_for(lambda: not sessions(fleet))
