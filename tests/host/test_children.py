"""Further processes of a node and the end of their parent, with real processes: killed, while one of its children is paused."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from loggos.base.errors import ConfigError
from loggos.base.interfaces import Environment
from loggos.host.child import check_release, load, lock_holders
from loggos.host.children import RELEASE
from loggos.host.environment import HostEnvironment
from loggos.host.loop import run
from loggos.host.prefork import prefork
from loggos.host.processes import is_running
from loggos.host.signals import describe_exit_code

pytestmark = pytest.mark.process
DEADLINE_S = 300


def number_of(path: Path) -> int:
    """The process that has written its number there."""
    deadline = time.monotonic() + DEADLINE_S
    while not path.exists() or not path.read_text():
        assert time.monotonic() < deadline, f"nothing was written at {path}"
        time.sleep(0.01)
    return int(path.read_text())


def until_gone(pid: int) -> None:
    """Or left as a zombie, where nobody collects the orphans of others."""
    deadline = time.monotonic() + DEADLINE_S
    with suppress(psutil.NoSuchProcess):
        while is_running(psutil.Process(pid)):
            assert time.monotonic() < deadline, f"process {pid} continues"
            time.sleep(0.01)


def start_parent(directory: Path) -> subprocess.Popen[bytes]:
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    return subprocess.Popen([sys.executable, "-m", "tests.host.family", str(directory)], env=environment)


def test_children_end_with_a_parent_that_is_killed(tmp_path: Path) -> None:
    """One hangs, and one is paused: that one ends when it continues, or when the next life wants its directory."""
    killed = start_parent(tmp_path)
    hanging, paused = number_of(tmp_path / "a"), number_of(tmp_path / "b")
    os.kill(paused, signal.SIGSTOP)
    killed.kill()
    killed.wait()
    until_gone(hanging)
    assert psutil.pid_exists(paused)
    (tmp_path / "b").unlink()
    again = start_parent(tmp_path)
    try:
        assert number_of(tmp_path / "b") != paused
        until_gone(paused)
    finally:
        again.kill()
        again.wait()
        for name in "ab":
            until_gone(number_of(tmp_path / name))


async def says_something(env: Environment, given: bytes) -> None:
    logging.getLogger("loggos.trial").info("something happened", {"why": given.decode()})


def test_what_a_child_logs_is_in_its_directory(tmp_path: Path) -> None:
    async def main() -> str:
        env = HostEnvironment(tmp_path)
        child = await env.children.start(says_something, b"just so", "a")
        how = await child.wait()
        await env.close()
        return how

    assert run(main) == "exit code 0"
    assert (tmp_path / "a" / "process.log").read_text().endswith('+00:00 something happened: why="just so"\n')


def test_a_child_that_dies_while_it_is_being_started_is_reported_as_ended(tmp_path: Path) -> None:
    others = set(psutil.Process().children())

    def kill_child() -> None:
        """Runs while `start` waits for the pipes, and blocks the loop until the child's end of them is closed."""
        (child,) = set(psutil.Process().children()) - others
        child.kill()
        until_gone(child.pid)

    async def main() -> str:
        env = HostEnvironment(tmp_path)
        asyncio.get_running_loop().call_soon(kill_child)
        try:
            child = await env.children.start(says_something, b"", "a")
            return await child.wait()
        finally:
            await env.close()

    assert run(main) == "killed by SIGKILL"


def test_a_child_of_another_release_says_so() -> None:
    check_release(RELEASE)
    with pytest.raises(ConfigError, match=r"this node runs Loggos 0\.0\.9, and .* is installed now: restart the node"):
        check_release("0.0.9")


def test_a_program_that_is_not_there_is_named() -> None:
    with pytest.raises(ConfigError, match=r"cannot load the program loggos\.host\.child:nothing"):
        load("loggos.host.child:nothing")


async def waits(env: Environment, given: bytes) -> None:
    (Path(given.decode()) / "here").write_text(str(os.getpid()))
    await asyncio.Event().wait()


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_the_first_child_may_have_been_forked_ahead(tmp_path: Path) -> None:
    """In a process of its own: this one has threads."""
    script = f"import tests.host.test_children as t; from pathlib import Path; t.play_ahead(Path({str(tmp_path)!r}))"
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    subprocess.run([sys.executable, "-c", script], env=environment, check=True, timeout=DEADLINE_S)


def play_ahead(directory: Path) -> None:
    ahead = prefork(str(directory / "a"))
    assert ahead is not None

    async def main() -> None:
        env = HostEnvironment(directory)
        env.host_children.preforked = [ahead]
        first = await env.children.start(waits, str(directory).encode(), "a")
        pid = await asyncio.to_thread(number_of, directory / "here")
        assert pid == ahead.pid == first.pid  # type: ignore[attr-defined]
        first.kill()
        assert await first.wait() == "killed by SIGKILL"
        (directory / "here").unlink()
        second = await env.children.start(waits, str(directory).encode(), "a")
        assert await asyncio.to_thread(number_of, directory / "here") != pid
        os.kill(second.pid, signal.SIGSTOP)  # type: ignore[attr-defined]
        assert lock_holders(str(directory / "a")) == [second.pid]  # type: ignore[attr-defined]
        second.stop()
        assert await second.wait() == "exit code 0"
        await env.close()

    run(main)


def test_a_signal_without_a_name_is_described_by_its_number() -> None:
    assert [describe_exit_code(code) for code in (3, -9, -40)] == ["exit code 3", "killed by SIGKILL", "killed by signal 40"]
