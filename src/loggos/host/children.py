"""The Children port of the real world: further processes of this node, each an interpreter of its own (child.py is their side).

The child's standard input is its lifeline: it is told there what to run, and ends when that pipe does, which no other process
holds. So it ends with its parent, however that ends. The last line of its standard output says why it ended.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos import __released__, __version__
from loggos.base.interfaces import Program, Spawner
from loggos.base.limits import CHILD_OUTPUT_BYTES_KEPT

if TYPE_CHECKING:
    from loggos.host.prefork import PreforkedProcess

RELEASE: Final = f"{__version__} of {__released__}"
_READ_BYTES: Final = 64 << 10


class HostChildProcess:
    """ports.Child."""

    def __init__(self, process: asyncio.subprocess.Process | PreforkedProcess) -> None:
        self._process = process
        self._output = b""
        self._exited = asyncio.Event()
        self._exit_reason = ""

    @property
    def pid(self) -> int:
        return self._process.pid

    async def read_output(self) -> None:
        """Take in what it says, to its end."""
        output = self._process.stdout
        assert output is not None
        while piece := await output.read(_READ_BYTES):
            self._output = (self._output + piece)[-CHILD_OUTPUT_BYTES_KEPT:]
        code = await self._process.wait()
        lines = self._output.decode(errors="replace").split("\n")
        last_line = next((line.strip() for line in reversed(lines) if line.strip()), "")
        status = f"killed by {signal.Signals(-code).name}" if code < 0 else f"exit code {code}"
        self._exit_reason = f"{last_line} ({status})" if last_line else status
        self._exited.set()

    async def wait(self) -> str:
        await self._exited.wait()
        return self._exit_reason

    def stop(self) -> None:
        self._signal(signal.SIGTERM)
        self._signal(signal.SIGCONT)  # a paused one must hear it

    def kill(self) -> None:
        self._signal(signal.SIGKILL)

    def _signal(self, number: signal.Signals) -> None:
        if not self._exited.is_set():
            try:
                self._process.send_signal(number)
            except ProcessLookupError:
                pass


class HostProcessLauncher:
    """ports.Children, for the process whose data directory is `root`."""

    def __init__(self, root: Path, spawner: Spawner) -> None:
        self._root, self._spawner = root, spawner
        self.preforked: PreforkedProcess | None = None  # one that waits for its program
        self._running: dict[HostChildProcess, None] = {}

    async def start(self, program: Program, arguments: bytes, directory: str) -> HostChildProcess:
        path = str((self._root / directory).absolute())
        name = f"{program.__module__}:{program.__qualname__}"
        request = {
            "release": RELEASE,
            "program": name,
            "given": arguments.decode("latin-1"),
            "path": os.environ.get("PYTHONPATH"),
        }
        request_line = json.dumps(request).encode() + b"\n"
        preforked, self.preforked = self.preforked, None
        if preforked is not None and preforked.directory == path:
            await preforked.begin(request_line)
            return self._started(preforked, directory)
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-P",  # nothing is imported from the working directory
            "-m",
            "loggos.host.child",
            path,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            env=_environment(os.environ),
        )
        assert process.stdin is not None
        if not process.stdin.is_closing():  # the child may have died already, and uvloop raises on a write to a closed pipe
            process.stdin.write(request_line)
        return self._started(process, directory)

    def _started(self, process: asyncio.subprocess.Process | PreforkedProcess, directory: str) -> HostChildProcess:
        child = HostChildProcess(process)
        self._running[child] = None
        self._spawner.spawn(self._watch(child), f"child-{directory}")
        return child

    async def _watch(self, child: HostChildProcess) -> None:
        await child.read_output()
        del self._running[child]

    async def kill_all(self) -> None:
        """None outlives this world."""
        for child in self._running:
            child.kill()
        for child in list(self._running):
            await child.wait()


def _environment(own: Mapping[str, str]) -> dict[str, str]:
    """Ours, with everything importable there that is importable here; the child gives it back (child.py)."""
    return {**own, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
