"""Lets the helper that copies a volume pause the volume's tasks for a moment, so that it sees their files at rest.

The helper runs as the application's user, and cannot be trusted to survive. So it only asks the *pauser*, a fork that keeps the
runner's privileges, over a socket. The pauser stops the tasks' processes with SIGSTOP, but never their shims, which continue
to enforce leases and limits. A paused task always continues:

- The pauser resumes it on request, when the helper closes the socket, and after `PAUSE_S_MAX` in any case.
- The runner resumes it when the helper has ended, which covers a pauser that was killed.
- If the runner dies, the shims kill all tasks.
"""

from __future__ import annotations

import os
import signal
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from loggos.fleet.runner.kernel import IS_LINUX, close_descriptors
from loggos.fleet.runner.processes import Process, descendants, read_proc, read_process, send_signal

PAUSE_S_MAX: Final = 5.0  # well below the time after which clients and the sessions of a replica give up
VARIABLE: Final = "LOGGOS_PAUSE_FD"
_STOP_S_MAX: Final = 1.0  # A process cannot stop during a sync, or while its child of `vfork` is stopped.
_STOPPED_CHECK_S: Final = 0.001
_PAUSE: Final = b"p"
_RESUME: Final = b"r"
_YES: Final = b"y"
_NO: Final = b"n"


class Pauser:
    """The helper's end of the socket."""

    def __init__(self, descriptor: int) -> None:
        self._socket = socket.socket(fileno=descriptor)

    @classmethod
    def inherited(cls, environment: Mapping[str, str]) -> Pauser | None:
        """Return the pauser that the runner has given this process. There is none if no task has the volume."""
        return cls(int(environment[VARIABLE])) if VARIABLE in environment else None

    def pause(self) -> bool:
        """Pause the tasks, and return whether all of their processes have stopped. Call `resume` in any case. Raises OSError."""
        return self._ask(_PAUSE)

    def resume(self) -> bool:
        """Resume the tasks, and return whether the pause has lasted until now. Raises OSError."""
        return self._ask(_RESUME)

    def _ask(self, request: bytes) -> bool:
        self._socket.sendall(request)
        if not (reply := self._socket.recv(1)):
            raise ConnectionError("the process that pauses the replica was killed")
        return reply == _YES


def start_pauser(shims: Sequence[Process]) -> dict[str, str]:
    """Fork a pauser for the tasks of these shims, and return the variables for the program that the caller is about to run."""
    ours, theirs = socket.socketpair()
    if os.fork() == 0:
        try:
            theirs.close()
            close_descriptors(keep=[ours.fileno()])
            signal.signal(signal.SIGTERM, signal.SIG_IGN)  # it ends with the helper, after it has resumed the tasks
            serve_pauses(ours, shims)
        finally:
            os._exit(0)
    ours.close()
    theirs.set_inheritable(True)
    return {VARIABLE: str(theirs.detach())}


def serve_pauses(connection: socket.socket, shims: Sequence[Process], pause_s_max: float = PAUSE_S_MAX) -> None:
    """Pause and resume the tasks of these shims on request, until the other end is closed."""
    while connection.recv(1) == _PAUSE:
        deadline_s = time.monotonic() + pause_s_max
        request = None
        try:
            connection.sendall(_YES if _stop_tasks(shims, min(deadline_s, time.monotonic() + _STOP_S_MAX)) else _NO)
            connection.settimeout(max(deadline_s - time.monotonic(), _STOPPED_CHECK_S))
            with suppress(TimeoutError):
                request = connection.recv(1)
        finally:
            resume_tasks(shims)
        connection.settimeout(None)
        has_lasted = request is not None
        if (request if has_lasted else connection.recv(1)) != _RESUME:
            return
        connection.sendall(_YES if has_lasted else _NO)


def resume_tasks(shims: Sequence[Process]) -> None:
    """Let all processes of these shims' tasks continue."""
    for process in reversed(_processes_of(shims)):  # children first, so that no parent finds one of them stopped
        send_signal(process, signal.SIGCONT)


def _is_alive(shim: Process) -> bool:
    present = read_process(shim.pid)
    return present is not None and present.started == shim.started and not present.has_exited


def _processes_of(shims: Sequence[Process]) -> list[Process]:
    return [process for shim in shims if _is_alive(shim) for process in descendants(shim.pid)]


def _stop_tasks(shims: Sequence[Process], deadline_s: float) -> bool:
    """Return whether all processes have stopped in time. Once a task has ended, another one may have its volume."""
    stopped: set[int] = set()
    while time.monotonic() < deadline_s:
        # A process may fork or finish a write until it has stopped, so only a list that was read afterwards is complete.
        running = [process for process in _processes_of(shims) if process.pid not in stopped]
        if not running:
            return all(map(_is_alive, shims))
        for process in running:
            send_signal(process, signal.SIGSTOP)
        time.sleep(_STOPPED_CHECK_S)
        stopped.update(process.pid for process in running if _has_stopped(process))
    return False


def _has_stopped(process: Process) -> bool:
    if not IS_LINUX:  # There is no cheap way to ask. A signal stops a process within microseconds.
        return True
    try:
        threads = os.listdir(f"/proc/{process.pid}/task")
    except OSError:
        return True
    states = (read_proc(f"/proc/{process.pid}/task/{thread}/stat").rpartition(b")")[2].split()[:1] for thread in threads)
    return all(state in ([], [b"T"], [b"t"], [b"Z"], [b"X"]) for state in states)
