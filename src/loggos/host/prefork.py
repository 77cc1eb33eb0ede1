"""Forks a child before the node has a thread or an event loop, so that a child process starts at once.

The child has everything imported already, and waits for a request that names its program. Later children are fresh interpreters
(children.py). Only Linux forks, because macOS's libraries are not safe after a fork; there the first start is merely slower.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
from contextlib import suppress
from typing import Final

from loggos.host.child import EXIT_FAILED, main
from loggos.host.process_role import show_role

_DESCRIPTORS_MAX: Final = 1 << 16  # descriptors up to this number are closed in the child


class PreforkedProcess:
    """A child that was forked in advance and waits for work. It offers part of the `asyncio.subprocess.Process` interface.

    Create it with `prefork`, then call `begin` once inside an event loop.
    """

    def __init__(self, pid: int, directory: str, stdin_fd: int, output: int) -> None:
        self.pid = pid
        self.directory = directory
        self._stdin_fd = stdin_fd
        self._output = output
        self.stdout: asyncio.StreamReader
        self._ended: asyncio.Future[int]

    async def begin(self, request: bytes) -> None:
        """Send the waiting child the request that names the function to run.

        The pipe stays open afterwards, because the child exits when it closes.
        """
        loop = asyncio.get_running_loop()
        self.stdout = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(self.stdout), os.fdopen(self._output, "rb"))
        self._ended = loop.create_future()
        threading.Thread(target=self._await_exit, args=(loop,), name="child-exit", daemon=True).start()
        os.write(self._stdin_fd, request)

    def _await_exit(self, loop: asyncio.AbstractEventLoop) -> None:
        """Wait in a thread, because conda's Python has no pidfd. The loop reaps the child, so it never signals a reused pid."""
        os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOWAIT)
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(self._on_exit)

    def _on_exit(self) -> None:
        os.close(self._stdin_fd)
        _, status = os.waitpid(self.pid, 0)
        self._ended.set_result(os.waitstatus_to_exitcode(status))

    async def wait(self) -> int:
        """Wait for the process to exit, and return its exit code, or the negated signal number."""
        return await asyncio.shield(self._ended)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal. Raises ProcessLookupError if the process has exited."""
        if self._ended.done():
            raise ProcessLookupError(self.pid)
        os.kill(self.pid, number)


def prefork(directory: str) -> PreforkedProcess | None:
    """Fork an idle child that will later run on this data directory, or return None on another system than Linux.

    Call it before any thread or event loop exists.
    """
    if sys.platform != "linux":
        return None
    child_stdin, parent_writes = os.pipe()
    parent_reads, child_stdout = os.pipe()
    sys.stdout.flush()
    sys.stderr.flush()
    pid = os.fork()
    if pid:
        os.close(child_stdin)
        os.close(child_stdout)
        return PreforkedProcess(pid, directory, parent_writes, parent_reads)
    code = EXIT_FAILED
    try:
        os.dup2(child_stdin, 0)
        os.dup2(child_stdout, 1)
        os.closerange(3, _DESCRIPTORS_MAX)
        show_role(os.path.basename(directory), in_command_line=True)
        code = main(directory)
    finally:
        os._exit(code)
