"""Finds the machine's Redis or Valkey, and runs it as the launcher's child.

Loggos does not ship Redis, so it uses the one that is installed on the machine.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import signal
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from loggos.base.system_packages import install_advice
from loggos.databases.redis.connection import Connection, RedisError

_FOLDERS: Final = "/usr/local/bin:/usr/bin:/opt/homebrew/bin"
_VERSION_MIN: Final = (6, 2)
_ON_UBUNTU: Final = "On Ubuntu 22.04, whose Redis is too old, first add the APT repository from redis.io"
_TRIAL_SOCKET: Final = "trial.sock"
# The options of the trial start in `cannot_load`: no TCP port, and enough databases for files that use more than the default 16.
_TRIAL_OPTIONS: Final = ("--port", "0", "--unixsocket", _TRIAL_SOCKET, "--appendonly", "yes", "--databases", "4096")


def find_server() -> str:
    """Return the server's path. Redis comes first, so that installing Valkey beside it changes nothing. Raises RedisError."""
    for name in "redis-server", "valkey-server":
        if found := shutil.which(name, path=_FOLDERS):
            return found
    with_dnf = "install one on every node, on RHEL 9 with `dnf install redis`, or on Fedora with `dnf install valkey`"
    advice = install_advice("redis-server", without_apt=with_dnf)
    raise RedisError(f"this machine has no Redis or Valkey: {advice}. {_ON_UBUNTU}")


def check_version(server: str) -> int:
    """Return a server's major version, or 0 if it is unknown. Raises RedisError if it is too old for its configuration."""
    done = subprocess.run([server, "--version"], capture_output=True, text=True, check=False)
    match = re.search(r"v=(\d+)\.(\d+)", done.stdout)
    if match is None:
        return 0
    major, minor = match.groups()
    if (int(major), int(minor)) < _VERSION_MIN:
        remedy = f"install Redis 6.2 or later, or Valkey, on every node. {_ON_UBUNTU}"
        raise RedisError(f"{server} has the version {major}.{minor}: {remedy}")
    return int(major)


def cannot_load(server: str, folder: Path) -> bool:
    """Return whether the data files in `folder` are damaged, by starting a trial server on them. This blocks while it loads.

    The trial has none of the user's settings or ports, so those cannot be the cause of a failure. A server that fails before it
    begins to load proves nothing. The check-aof programs are not used, because they reject some sound files, and accept some that
    the server rejects.
    """
    has_begun = False
    try:
        with subprocess.Popen([server, *_TRIAL_OPTIONS], cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as trial:
            for line in trial.stdout or ():
                if b"Server initialized" in line:
                    has_begun = True
                if b"ready to accept connections" in line.lower():
                    trial.kill()  # The server has loaded the files. Any end other than this SIGKILL is a failure.
    finally:
        (folder / _TRIAL_SOCKET).unlink(missing_ok=True)
    return has_begun and trial.returncode != -signal.SIGKILL


class Program:
    """A child process, and the launcher's connection to it. Its configuration `file` is in the task's working directory."""

    def __init__(self, connection: Connection, program: str, file: str) -> None:
        self.connection = connection
        self._file = Path(file).absolute()
        self._command = [program, str(self._file)]
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, lines: Iterable[str], descriptors: tuple[int, ...]) -> None:
        """Write `lines` to the configuration file and start the program with `descriptors`, after killing any earlier one."""
        self.kill()
        self._file.write_text("\n".join(lines) + "\n")
        self.process = subprocess.Popen(self._command, pass_fds=descriptors)

    def kill(self) -> None:
        """Kill the process, if there is one, and close the connection to it."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
        self.process = None
        self.connection.close()

    async def stop(self, timeout_s: float) -> None:
        """Send SIGTERM, so that the program syncs its files and exits. Kill it if it has not ended after `timeout_s`."""
        try:
            if self.process is not None:
                self.process.terminate()
                await asyncio.to_thread(self.process.wait, timeout_s)
        except subprocess.TimeoutExpired:
            pass
        self.kill()
