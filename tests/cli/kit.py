"""Runs `loggos`, in this process or as a process of its own."""

from __future__ import annotations

import json
import os
import pty
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from kazoo.client import KazooClient
from typer.testing import CliRunner, Result

from loggos.cli.main import build_app
from loggos.host.processes import child_environment
from tests.cli.forked import LOGGOS, run_loggos

DEADLINE_S = 300
OWN_CLUSTER = ("LOGGOS_CLUSTER", "LOGGOS_KAFKA", "LOGGOS_PROFILE")


def environment(**more: str) -> dict[str, str]:
    """Return the environment for a command, without the variables that would point it at the developer's own cluster."""
    inherited = {name: value for name, value in child_environment().items() if name not in OWN_CLUSTER}
    return inherited | more


@contextmanager
def variables(**values: str | None) -> Iterator[None]:
    """Set environment variables of this process for the duration of the block. A value of None unsets the variable."""
    former = dict(os.environ)
    for name, value in values.items():
        os.environ.pop(name, None)
        if value is not None:
            os.environ[name] = value
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(former)


def invoke(words: list[str], input: str | bytes | None = None, **options: Any) -> Result:
    """Run a command in this process. Only that command is built, because building all of them takes a quarter of a second."""
    return CliRunner().invoke(build_app((), words), words, input, **options)


def loggos(*words: str, code: int = 0, stdin: bytes = b"", **variables: str) -> subprocess.CompletedProcess[bytes]:
    """Run a command to its end, and check its exit code."""
    done = run_loggos(words, environment(**variables), DEADLINE_S, input=stdin, text=False)
    assert done.returncode == code, done
    return done


def loggos_json(*words: str, code: int = 0, **variables: str) -> Any:
    return json.loads(loggos(*words, "--json", code=code, **variables).stdout)


def error_line(*words: str, code: int, **variables: str) -> str:
    """Run a command that must exit with `code`, and return the single line that it writes to stderr."""
    (line,) = loggos(*words, code=code, **variables).stderr.decode().splitlines()
    return line


def on_terminal(*words: str) -> str:
    """Run a command on a pseudo-terminal, check that it succeeds, and return its output."""
    reader, terminal = pty.openpty()
    with subprocess.Popen([*LOGGOS, *words], stdout=terminal, stderr=terminal, env=environment(COLUMNS="130")) as process:
        os.close(terminal)
        output = b""
        with suppress(OSError):  # Linux reports the end of a terminal's output as an error
            while piece := os.read(reader, 65_536):
                output += piece
    os.close(reader)
    assert process.returncode == 0, output
    return output.decode()


@contextmanager
def kazoo_client(hosts: str, **options: Any) -> Iterator[KazooClient]:
    client = KazooClient(hosts, **options)
    client.start(DEADLINE_S)
    try:
        yield client
    finally:
        client.stop()
        client.close()
