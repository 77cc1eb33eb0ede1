"""A forked command, which most tests of commands use, behaves like one with an interpreter of its own."""

import socket
import subprocess

import pytest

from tests.cli.forked import LOGGOS, run_loggos
from tests.cli.kit import environment

pytestmark = pytest.mark.process


@pytest.mark.parametrize("line", ["--version", "nonsense", "fleet apply", "znode ls /"])
def test_output_and_exit_code_are_those_of_a_real_process(line, tmp_path):
    (tmp_path / "fleet.toml").write_text("[service.größe")
    env = environment(LOGGOS_PROFILE="absent.profile" if "znode" in line else "")
    real = subprocess.run([*LOGGOS, *line.split()], env=env, cwd=tmp_path, capture_output=True, text=True, check=False)
    forked = run_loggos(line.split(), env, 300, tmp_path)
    assert (forked.returncode, forked.stdout, forked.stderr) == (real.returncode, real.stdout, real.stderr)


def test_a_command_that_hangs_times_out():
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(subprocess.TimeoutExpired):
        run_loggos(["znode", "ls", "/", "--cluster", f"127.0.0.1:{silent.getsockname()[1]}"], environment(), 0.01)
