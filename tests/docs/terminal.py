"""A reader's terminal beside `loggos up`, in a network namespace of their own, where the default ports are free."""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.cli.kit import DEADLINE_S, environment
from tests.docs import installation
from tests.operations.members.network import PrivateNetwork
from tests.skip_ledger import may_make_networks

ROOT = Path(__file__).parents[2]


class Terminal:
    """Runs commands in `directory`, with `variables`. None of those names a cluster. `loggos up` runs in `home`.

    Its Python has only Loggos, and what the reader has installed.
    """

    def __init__(self, stack, directory):
        self.directory = directory
        self.home = directory.with_name(f"{directory.name}-home")
        self.home.mkdir()
        self._python = self.install("loggos")
        path = f"{self._python.parent}:{os.environ['PATH']}"
        self.variables = environment(PATH=path, LOGGOS_JOBS=str(self.home / "jobs"), no_proxy="*")
        self.variables["AWS_EC2_METADATA_DISABLED"] = "true"
        self._stack = stack
        self._inside = PrivateNetwork(stack).switch

    def install(self, *requirements):
        """Add packages to the terminal's Python, and return its interpreter."""
        return installation.install(self.home / "venv", *requirements)

    def install_named_in(self, text):
        """Add the extras and packages that a part of a page names."""
        self.install(*installation.named_in(text))

    def __call__(self, text, language="sh", timeout_s=DEADLINE_S):
        """Run a block of code, which must succeed, and return its output."""
        script = self.directory / ("example.py" if language == "python" else "example.sh")
        script.write_text(text, "utf-8")
        command = [*self._inside, *([self._python] if language == "python" else ["sh", "-e"]), script]
        done = subprocess.run(command, cwd=self.directory, env=self.variables, capture_output=True, text=True, timeout=timeout_s)
        assert done.returncode == 0, f"{text}\n{done.stderr}"
        return done.stdout

    def start(self, command, directory=None):
        """Start a command that runs until the terminal is closed, and return its standard output."""
        words = [*self._inside, "sh", "-c", f"exec {command}"]
        process = subprocess.Popen(words, cwd=directory or self.directory, env=self.variables, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.terminate)
        return process.stdout


@contextmanager
def terminal(directory, flags=""):
    """Start `loggos up`, and yield a `Terminal` in `directory`."""
    if not may_make_networks():
        pytest.skip("this user cannot create network namespaces")
    shutil.copy(ROOT / "README.md", directory)
    with ExitStack() as stack:
        opened = Terminal(stack, directory)
        started = opened.start(f"loggos up --json {flags}", opened.home).readline()
        assert started, "the cluster did not start"
        opened.nodes = json.loads(started)["nodes"]
        yield opened
