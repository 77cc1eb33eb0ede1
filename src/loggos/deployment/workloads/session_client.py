"""The client of a session: a command that runs on a node, connected to this process's terminal or pipes.

The client opens the session, polls for its output, and sends its input in chunks. Each call has the offset at which it continues,
so it can be repeated through another node's API server, which is called an agent.
A node ends a session whose client has been silent for SESSION_SILENCE_MS.
"""

from __future__ import annotations

import errno
import os
import select
import termios
import threading
import time
import tty
from base64 import b64decode
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Final

from loggos.base.errors import LoggosError, OperationError
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.endpoints.sessions import DB_SESSION, EXEC_CLOSE, EXEC_OPEN, EXEC_READ, EXEC_WRITE, SessionNews
from loggos.fleet.runner.interface import SESSION_CHUNK_BYTES, SESSION_SILENCE_MS

# Calls are retried for this long. Retrying for longer is useless, because the node has then ended the command.
RETRY_S: Final = SESSION_SILENCE_MS / 1000
# The input thread sends a chunk at least this often. That keeps the session alive while a slow reader blocks the output thread.
HEARTBEAT_S: Final = RETRY_S / 6
CHECK_S: Final = 0.1  # the time between two checks of the window's size
SLOW_START_S: Final = 5.0  # After this long, a terminal shows why the command has not started.
_STDIN: Final = 0
_STDOUT: Final = 1
_STDERR: Final = 2


def is_in_foreground(descriptor: int) -> bool:
    """Return False if the descriptor is a terminal and this process is a background job, which reading would suspend."""
    with suppress(OSError):
        return os.tcgetpgrp(descriptor) == os.getpgrp()
    return True


def _write_all(descriptor: int, data: bytes) -> None:
    """Write all of `data`, also to a descriptor that is non-blocking."""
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
        streams: tuple[int, int] = (_STDIN, _STDOUT),
    ) -> None:
        self._input, self._output = streams
        self._api = api
        self._warn = warn
        self._name = workload
        self.id = os.urandom(4).hex()
        self._has_terminal = has_terminal
        self._sender = threading.Thread(target=self._send_input, args=[api.copy()], daemon=True)
        self._closed = threading.Event()
        self._failure: Exception | None = None  # the error that has ended the input thread
        self._raw_mode = ExitStack()  # restores the terminal's settings
        self._notes: set[str] = set()  # the notes that have been shown

    def open_command(self, command: Sequence[str], *, memory_mib: int = 0) -> None:
        """Start a command, or a shell if it is empty. Raises the errors of `FleetClient.send`."""
        request = EXEC_OPEN(
            name=self._name, id=self.id, command=tuple(command), window=self._window(), term=self._term(), memory_mib=memory_mib
        )
        self._api.send_through_election(request)

    def open_database(
        self, command: Sequence[str] = (), *, role: str = "", is_admin: bool = False, is_tunnel: bool = False
    ) -> None:
        """Start a command as a database's `role` or superuser, or the far end of a tunnel. Raises as `open_command` does."""
        request = DB_SESSION(
            name=self._name,
            id=self.id,
            command=tuple(command),
            window=self._window(),
            term=self._term(),
            role=role,
            is_admin=is_admin,
            is_tunnel=is_tunnel,
        )
        self._api.send_through_election(request)

    def close(self) -> None:
        """End the command, if it still runs."""
        self._closed.set()
        with suppress(termios.error):  # the terminal has hung up
            self._raw_mode.close()
        with suppress(LoggosError):  # the cluster also ends a session whose client is silent
            self._api.send(EXEC_CLOSE(name=self._name, id=self.id))

    def follow(self, *, waits_for_node: bool = True) -> int:
        """Copy the command's output until it ends, and return its exit code. Raises OperationError and the client's errors.

        If `waits_for_node` is false, the call fails as soon as the command's node does not respond.
        """
        offsets = (0, 0)
        began_s = time.monotonic()
        while True:
            news = self._api.send(EXEC_READ(name=self._name, id=self.id, offsets=offsets), retry_s=RETRY_S)
            if news.get("is_cut_off") and not waits_for_node:
                raise OperationError(news["note"])
            has_started = "output" in news or news.get("is_running")
            if has_started and not self._is_attached:
                self._attach()
            offsets = self._copy_output(news, offsets)
            if note := news.get("note"):
                self._note(note)
            elif self._has_terminal and not self._is_attached and time.monotonic() - began_s > SLOW_START_S:
                self._note(f"preparing the environment of {self._name}")
            if (exit_code := news.get("exit_code")) is not None:
                return exit_code
            if self._failure is not None:
                raise OperationError(f"the command is stopped, as its input failed: {self._failure}")

    def _copy_output(self, news: SessionNews, offsets: tuple[int, int]) -> tuple[int, int]:
        """Write the standard output and error of a reply, and return the offsets at which the two continue."""
        streams = [b64decode(text) for text in news.get("output", ())]
        stdout = streams[0] if streams else b""
        stderr = streams[1] if len(streams) > 1 else b""  # A terminal has only one stream.
        _write_all(self._output, stdout)
        _write_all(_STDERR, stderr)
        stdout_offset, stderr_offset = offsets
        return stdout_offset + len(stdout), stderr_offset + len(stderr)

    @property
    def _is_attached(self) -> bool:
        return self._sender.ident is not None

    def _attach(self) -> None:
        """Put the terminal into raw mode, and start the input thread.

        This is called only once the command has started, so that until then Ctrl-C can cancel the wait.
        """
        if self._has_terminal:
            self._raw_mode.callback(termios.tcsetattr, _STDIN, termios.TCSANOW, termios.tcgetattr(_STDIN))
            tty.setraw(_STDIN, termios.TCSANOW)
        self._sender.start()

    def _note(self, note: str) -> None:
        """Show a message to the user, unless it has been shown before."""
        if note not in self._notes:
            self._notes.add(note)
            self._warn(note)
            if self._has_terminal:
                _write_all(_STDOUT, b"\r")  # In raw mode, a newline does not return to the first column.

    def _window(self) -> tuple[int, int] | None:
        """Return the terminal's rows and columns, or None without a terminal."""
        if not self._has_terminal:
            return None
        size = os.get_terminal_size(_STDOUT)
        return size.lines, size.columns

    def _term(self) -> str:
        return os.environ.get("TERM", "xterm") if self._has_terminal else ""

    def _send_input(self, api: FleetClient) -> None:
        try:
            with api:
                self._copy_input(api)
        except (LoggosError, OSError) as error:
            self._failure = error

    def _copy_input(self, api: FleetClient) -> None:
        """Send input as it arrives. Without input, send an empty chunk when the window changes, and as a heartbeat."""
        offset = 0
        is_last = False
        window = None
        sent_s = time.monotonic()
        while not self._closed.is_set():
            data = b""
            watched = [self._input] if is_in_foreground(self._input) and not is_last else []
            readable, _, _ = select.select(watched, [], [], CHECK_S)
            if readable:
                data = _read_input(self._input)
                is_last = not data
            elif window == self._window() and time.monotonic() - sent_s < HEARTBEAT_S:
                continue
            window = self._window()
            chunk = EXEC_WRITE(name=self._name, id=self.id, offset=offset, data=data, is_last=is_last, window=window)
            is_accepted = False
            # The agent rejects a chunk while the command is not reading. It waits before doing so, so this loop does not spin.
            while not is_accepted and not self._closed.is_set():
                is_accepted = api.send(chunk, retry_s=RETRY_S)
            offset += len(data)
            sent_s = time.monotonic()


def _read_input(descriptor: int) -> bytes:
    """Return the next chunk of input, or b"" at its end."""
    try:
        return os.read(descriptor, SESSION_CHUNK_BYTES)
    except OSError as error:
        # EBADF counts as the end of the input, because nohup opens the standard input only for writing.
        if error.errno != errno.EBADF:
            raise
        return b""
