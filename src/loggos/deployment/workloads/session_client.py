"""The client of a session: a command that runs on a node, connected to this process's terminal or pipes."""

from __future__ import annotations

import errno
import os
import select
import termios
import threading
import time
import tty
from base64 import b64decode
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, Final

from loggos.base.errors import LoggosError, OperationError
from loggos.client.fleet.api import FleetClient
from loggos.fleet.runner.interface import SESSION_CHUNK_BYTES, SESSION_SILENCE_MS

RETRY_S: Final = SESSION_SILENCE_MS / 1000  # after which the node has ended the command
HEARTBEAT_S: Final = RETRY_S / 6  # keeps the session while the reader of its output is slow
CHECK_S: Final = 0.1  # between two checks of the window's size
SLOW_START_S: Final = 5.0


def is_in_foreground(descriptor: int) -> bool:
    """Return False if reading from it would suspend this process."""
    with suppress(OSError):
        return os.tcgetpgrp(descriptor) == os.getpgrp()
    return True


def _write_all(descriptor: int, data: bytes) -> None:
    while data:
        select.select([], [descriptor], [])
        with suppress(BlockingIOError):
            data = data[os.write(descriptor, data) :]


class SessionClient:
    """The client of one command. The calling thread copies its output, and a second thread its input.

    `streams` are the descriptors from which it reads that input, and to which it writes the standard output.
    """

    def __init__(
        self,
        api: FleetClient,
        workload: str,
        warn: Callable[[str], None],
        has_terminal: bool = False,
        streams: tuple[int, int] = (0, 1),
    ) -> None:
        self._input, self._output = streams
        self._api = api
        self._warn = warn
        self._name = workload
        self._id = os.urandom(4).hex()
        self._has_terminal = has_terminal
        self._sender = threading.Thread(target=self._send_input, args=[api.copy()], daemon=True)
        self._closed = threading.Event()
        self._failure: Exception | None = None  # of the sender
        self._raw_mode = ExitStack()
        self._notes = {""}

    def open(self, route: str, **arguments: Any) -> None:
        """Start the command. Raises the errors of `FleetClient.call`."""
        term = os.environ.get("TERM", "xterm") if self._has_terminal else ""
        self._api.call_through_election(route, name=self._name, id=self._id, window=self._window(), term=term, **arguments)

    def close(self) -> None:
        """End the command, if it still runs."""
        self._closed.set()
        with suppress(termios.error):  # the terminal has hung up
            self._raw_mode.close()
        with suppress(LoggosError):  # the cluster also ends a session whose client is silent
            self._api.call("exec.close", name=self._name, id=self._id)

    def follow(self, *, waits_for_node: bool = True) -> int:
        """Copy the command's output until it ends, and return its exit code. Raises OperationError and the client's errors."""
        offsets = [0, 0]
        began_s = time.monotonic()
        while True:
            reply = self._api.call("exec.read", retry_s=RETRY_S, name=self._name, id=self._id, offsets=offsets)
            if reply.get("is_cut_off") and not waits_for_node:
                raise OperationError(reply["note"])
            if self._sender.ident is None and ("output" in reply or reply.get("is_running")):
                self._attach()
            for stream, data in enumerate(map(b64decode, reply.get("output", ()))):
                _write_all(2 if stream else self._output, data)
                offsets[stream] += len(data)
            is_slow = self._has_terminal and self._sender.ident is None and time.monotonic() - began_s > SLOW_START_S
            self._note(reply.get("note") or (f"preparing the environment of {self._name}" if is_slow else ""))
            if reply.get("exit_code") is not None:
                return int(reply["exit_code"])
            if self._failure is not None:
                raise OperationError(f"the command is stopped, as its input failed: {self._failure}")

    def _attach(self) -> None:
        """Begin to send input. Until then, Ctrl-C cancels the wait for the command's start."""
        if self._has_terminal:
            self._raw_mode.callback(termios.tcsetattr, 0, termios.TCSANOW, termios.tcgetattr(0))
            tty.setraw(0, termios.TCSANOW)
        self._sender.start()

    def _note(self, note: str) -> None:
        if note not in self._notes:
            self._notes.add(note)
            self._warn(note)
            _write_all(1, b"\r" if self._has_terminal else b"")

    def _window(self) -> tuple[int, ...] | None:
        return tuple(reversed(os.get_terminal_size(1))) if self._has_terminal else None

    def _send_input(self, api: FleetClient) -> None:
        try:
            with api:
                self._copy_input(api)
        except (LoggosError, OSError) as error:
            self._failure = error

    def _copy_input(self, api: FleetClient) -> None:
        offset = 0
        is_last = False
        window = None
        sent_s = time.monotonic()
        while not self._closed.is_set():
            data = b""
            if select.select([self._input] if is_in_foreground(self._input) and not is_last else [], [], [], CHECK_S)[0]:
                data = _read_input(self._input)
                is_last = not data
            elif window == self._window() and time.monotonic() - sent_s < HEARTBEAT_S:
                continue
            window = self._window()
            chunk: dict[str, Any] = {"offset": offset, "data": data, "is_last": is_last, "window": window}
            while not (self._closed.is_set() or api.call("exec.write", retry_s=RETRY_S, name=self._name, id=self._id, **chunk)):
                pass  # the agent has waited for the command to read
            offset += len(data)
            sent_s = time.monotonic()


def _read_input(descriptor: int) -> bytes:
    try:
        return os.read(descriptor, SESSION_CHUNK_BYTES)
    except OSError as error:
        if error.errno != errno.EBADF:  # nohup opens it only for writing
            raise
        return b""
