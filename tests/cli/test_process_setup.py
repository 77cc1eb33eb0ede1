"""Signals to stop that come while a command still imports itself, also to a container's first process."""

from __future__ import annotations

import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from loggos.host.processes import child_environment
from tests.skip_ledger import may_make_pid_namespace

pytestmark = pytest.mark.process
DEADLINE_S = 300

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text("utf-8"))["project"]
BEGIN, _, FUNCTION = PROJECT["scripts"]["loggos"].partition(":")
SIGNALLED_AT_IMPORT = f"""
import os, signal, sys

class Signals:
    def find_spec(self, name, path, target=None):
        if name == module:
            os.kill(os.getpid(), number)

module, number = sys.argv[1], int(sys.argv[2])
del sys.argv[1:3]
signal.signal(number, signal.SIG_DFL)  # the user who runs the tests may have it ignored: nohup does
sys.meta_path.insert(0, Signals())
from {BEGIN} import {FUNCTION}
{FUNCTION}()
"""
FIRST_PROCESS = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")
AS_FIRST = pytest.param(
    FIRST_PROCESS,
    marks=pytest.mark.skipif(not may_make_pid_namespace(), reason="no PID namespace can be made"),
    id="first process",
)


def signalled(begin: tuple[str, ...], module: str, number: signal.Signals, *words: str) -> int:
    """The exit code of a command that is signalled when it begins to import `module`."""
    command = [*begin, sys.executable, "-c", SIGNALLED_AT_IMPORT, module, str(int(number)), *words]
    return subprocess.run(command, env=child_environment(), timeout=DEADLINE_S, check=False, capture_output=True).returncode


@pytest.mark.parametrize("begin", [pytest.param((), id="any process"), AS_FIRST])
@pytest.mark.parametrize("module", ["loggos.cli.main", "typer", "h11", "loggos.server.build"])
def test_a_node_that_is_asked_to_stop_while_it_starts_does(tmp_path: Path, begin: tuple[str, ...], module: str) -> None:
    words = ("node", "--id", "1", "--data", str(tmp_path / "data"), "--voter", "1=127.0.0.1:2185")
    assert signalled(begin, module, signal.SIGTERM, *words) == 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGINT])
def test_so_does_a_cluster(tmp_path: Path, number: signal.Signals) -> None:
    assert signalled((), "typer", number, "up", "--data", str(tmp_path / "data")) == 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("begin", [pytest.param((), id="any process"), AS_FIRST])
def test_any_other_command_ends_as_killed(begin: tuple[str, ...]) -> None:
    assert signalled(begin, "typer", signal.SIGTERM, "--version") == (128 + signal.SIGTERM if begin else -signal.SIGTERM)


def test_a_command_learns_of_its_childrens_exits_even_if_its_parent_ignores_them() -> None:
    program = (
        "import signal, subprocess, sys; from loggos.cli.process_setup import prepare_process;"
        "signal.signal(signal.SIGCHLD, signal.SIG_IGN); prepare_process(); sys.exit(subprocess.call('exit 7', shell=True))"
    )
    assert subprocess.run([sys.executable, "-c", program], env=child_environment(), timeout=DEADLINE_S).returncode == 7
