"""A further process of a node, forked before the node's own has a thread or a loop: it has everything imported, and waits to be
told what to run. So a node's first data process is there at once; later ones are interpreters of their own (children.py).

Only where a process can be waited for by a descriptor: Linux. Elsewhere there is none, and nothing but time is lost.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from typing import Final

from loggos.host.child import EXIT_FAILED, main

_DESCRIPTORS_MAX: Final = 1 << 16  # that are looked at and closed in the new process


class PreforkedProcess:
    """Looks like asyncio's `Process`, as far as children.py needs it. Make it by `prefork`, then `begin` once in a loop."""

    def __init__(self, pid: int, directory: str, stdin_fd: int, output: int) -> None:
        self.pid, self.directory = pid, directory
        self._stdin_fd, self._output = stdin_fd, output
        self.stdout: asyncio.StreamReader
        self._ended: asyncio.Future[int]

    async def begin(self, request: bytes) -> None:
        """Say what to run. The pipe stays open: its end is the process's."""
        loop = asyncio.get_running_loop()
        self.stdout = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(self.stdout), os.fdopen(self._output, "rb"))
        self._ended = loop.create_future()
        descriptor = os.pidfd_open(self.pid)
        loop.add_reader(descriptor, self._on_exit, loop, descriptor)
        os.write(self._stdin_fd, request)

    def _on_exit(self, loop: asyncio.AbstractEventLoop, descriptor: int) -> None:
        loop.remove_reader(descriptor)
        os.close(descriptor)
        os.close(self._stdin_fd)
        _, status = os.waitpid(self.pid, 0)
        self._ended.set_result(os.waitstatus_to_exitcode(status))

    async def wait(self) -> int:
        return await asyncio.shield(self._ended)

    def send_signal(self, number: signal.Signals) -> None:
        if self._ended.done():
            raise ProcessLookupError(self.pid)
        os.kill(self.pid, number)


def prefork(directory: str) -> PreforkedProcess | None:
    """For this directory. Call it while this process has one thread and no loop."""
    if not hasattr(os, "pidfd_open"):
        return None
    (stdin_fd, ours), (theirs, output) = os.pipe(), os.pipe()
    sys.stdout.flush()
    sys.stderr.flush()
    pid = os.fork()
    if pid:
        os.close(stdin_fd)
        os.close(output)
        return PreforkedProcess(pid, directory, ours, theirs)
    code = EXIT_FAILED
    try:
        os.dup2(stdin_fd, 0)
        os.dup2(output, 1)
        os.closerange(3, _DESCRIPTORS_MAX)
        code = main(directory)
    finally:
        os._exit(code)
