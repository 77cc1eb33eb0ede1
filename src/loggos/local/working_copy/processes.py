"""Runs the processes of a working copy side by side, and passes on their output with their names."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Thread
from typing import IO, Final

from loggos.host.signals import describe_exit_code

STOP_S: Final = 5.0  # from the stop signal until a process is killed; a developer does not wait for a long job
POLL_S: Final = 0.05
LINE_BYTES_MAX: Final = 64 << 10

Write = Callable[[str, str], None]  # gets a process's name, and one line


@dataclass(frozen=True, slots=True)
class Program:
    """How one process is started and stopped."""

    name: str
    command: Sequence[str]
    folder: Path
    variables: Mapping[str, str]
    stop_signal: str = "SIGTERM"


class Processes:
    """The processes that run at present. Each has a session of its own, so that its children end with it."""

    def __init__(self, write: Write) -> None:
        self._write = write
        self._running: dict[str, tuple[Program, subprocess.Popen[bytes], Thread]] = {}

    def start(self, program: Program) -> None:
        """Start a program, or say why that is not possible."""
        try:
            process = subprocess.Popen(
                program.command,
                cwd=program.folder,
                env=program.variables,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        except OSError as error:
            self._write(program.name, f"cannot run {program.command[0]}: {error.strerror}")
            return
        reader = Thread(target=self._pass_on, args=(program.name, process.stdout), daemon=True)
        reader.start()
        self._running[program.name] = (program, process, reader)

    def run(self, program: Program) -> int:
        """Run a program to its end, and return its exit code."""
        self.start(program)
        if program.name not in self._running:
            return 127  # as a shell does
        self._running[program.name][1].wait()
        return self._finish(program.name)

    def collect(self) -> list[int]:
        """Report the processes that have exited, and return their exit codes."""
        codes = []
        for name in [name for name, (_, process, _) in self._running.items() if process.poll() is not None]:
            codes.append(self._finish(name))
            self._write(name, f"has ended: {describe_exit_code(codes[-1])}. The next edit starts it again.")
        return codes

    def stop(self) -> None:
        """End all processes."""
        for program, process, _ in self._running.values():
            _signal_group(process, signal.Signals[program.stop_signal])
        deadline_s = time.monotonic() + STOP_S
        try:
            while time.monotonic() < deadline_s and any(_has_members(process) for _, process, _ in self._running.values()):
                time.sleep(POLL_S)
        finally:  # A second Ctrl-C ends the wait.
            for name in list(self._running):
                self._finish(name)

    def _finish(self, name: str) -> int:
        _, process, reader = self._running.pop(name)
        _signal_group(process, signal.SIGKILL)
        code = process.wait()
        reader.join(1)  # A daemon that has left the session may keep the pipe open.
        return code

    def _pass_on(self, name: str, output: IO[bytes]) -> None:
        with output:
            while line := output.readline(LINE_BYTES_MAX):
                self._write(name, line.decode(errors="replace").rstrip("\r\n"))


def _has_members(process: subprocess.Popen[bytes]) -> bool:
    """Return whether any process of a group is left. A shell ends at once on a signal, before the program that it has started."""
    process.poll()
    try:
        os.killpg(process.pid, 0)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def _signal_group(process: subprocess.Popen[bytes], number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal a group of zombies
        os.killpg(process.pid, number)
