"""What a node finds out about its machine, with the real shell and the real uv."""

import asyncio
import os
import platform

import pytest

from loggos.deployment.needs.examination import Machine
from loggos.fleet.agent.needs import DatabaseTools, Examination, Program, Python
from loggos.fleet.runner.layout import Layout
from tests.databases.postgres.test_rules import database

pytestmark = pytest.mark.slow


@pytest.fixture
def examine(tmp_path):
    """A machine whose tasks have the PATH bin/. It downloads no Python, and its only index is the empty folder wheels/."""
    for name in "bin", "wheels":
        (tmp_path / name).mkdir()
    variables = {"PATH": str(tmp_path / "bin"), "HOME": str(tmp_path), "UV_PYTHON_DOWNLOADS": "never", "UV_OFFLINE": "1"}
    variables |= {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path / "wheels")}
    machine = Machine(str(tmp_path / "runner"), str(tmp_path / "bin"), tmp_path, variables)
    return lambda need: asyncio.run(machine.examine([need]))[0]


def reason(examination):
    (lack,) = examination.lacks
    return lack.reason


def test_a_program_counts_as_soon_as_it_is_installed(examine, tmp_path):
    file = tmp_path / "bin/ffmpeg"
    assert "ffmpeg was not found: run `sudo apt install ffmpeg`" in reason(examine(Program("ffmpeg", is_for_shell=True)))
    assert "was not found" in reason(examine(Program(str(file))))
    file.touch()
    assert "is not executable" in reason(examine(Program(str(file))))
    file.chmod(0o755)
    assert examine(Program("ffmpeg")) == examine(Program(str(file))) == Examination()


@pytest.mark.parametrize("name", ["cd", "while", "exit", "."])
def test_the_shell_has_its_own_commands(examine, name):
    assert examine(Program(name, is_for_shell=True)) == Examination()
    assert examine(Program(name)).lacks


def test_bash_has_further_commands(examine):
    assert examine(Program("pushd", is_for_shell=True, is_for_bash=True)) == Examination()
    assert "was not found" in reason(examine(Program("pushdd", is_for_shell=True, is_for_bash=True)))


def test_what_no_package_provides_has_another_remedy(examine):
    assert '["bash", "-c"' in reason(examine(Program("pushd", is_for_shell=True)))
    for name in "python app.py", "cd":
        assert "write the command as one string" in reason(examine(Program(name)))


def test_a_python_must_be_installed_or_downloadable(examine, tmp_path):
    assert examine(Python(("==3.39.*", f"=={platform.python_version()}"))) == Examination()
    assert "no Python ==3.39.*, and uv cannot download it" in reason(examine(Python(("==3.39.*",))))
    (Layout(tmp_path / "runner").cache / "pythons/cpython-3.39.1-linux-x86_64-gnu").mkdir(parents=True)
    assert examine(Python(("==3.39.*",))) == Examination()
    assert not list(tmp_path.glob("needs-*"))


def test_patroni_must_be_in_the_index(examine):
    assert "does not deliver Patroni" in reason(examine(DatabaseTools(database())))
