"""Runs a test node's child processes, such as its Kafka and WebHDFS data process, as asyncio tasks in the node's own process.

The cluster starts faster that way, and tests put no heavy load on it. Each task keeps its own directory and its own connection to
the replicated log, so its code sees no difference. Killing or pausing the node affects these tasks too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path

from loggos.base.interfaces import ChildProcess, ProcessLauncher, Program
from loggos.host.environment import HostEnvironment


class InProcessChild:
    """An asyncio task that stands in for a node's child process in a test cluster. It implements `interfaces.ChildProcess`."""

    def __init__(self, env: HostEnvironment, task: asyncio.Task[None]) -> None:
        self._env = env
        self._task = task
        self._closing = asyncio.Lock()
        self._is_closed = False

    async def wait(self) -> str:
        """Wait until the task that stands in for the child process has ended, release its resources, and return "stopped"."""
        await asyncio.wait([self._task])
        async with self._closing:  # a stopping node has two waiters
            if not self._is_closed:
                self._is_closed = True
                await self._env.close()
        return "stopped"

    def stop(self) -> None:
        """Cancel the task that stands in for the child process."""
        self._task.cancel()

    kill = stop

    def starved_s(self) -> float:
        """Return 0, because the task waits for a CPU only together with its node."""
        return 0.0


class InProcessChildren:
    """Starts a test node's child programs as asyncio tasks instead of processes. It implements `interfaces.ProcessLauncher`.

    `make_env(directory)` creates the object through which a child uses its disk, network and clock. `others` has the launcher
    for each directory whose child is started in another way.
    """

    def __init__(self, root: Path, make_env: Callable[[Path], HostEnvironment], others: Mapping[str, ProcessLauncher]) -> None:
        self._root = root
        self._others = others
        self._make_env = make_env

    async def start(self, program: Program, arguments: bytes, directory: str) -> ChildProcess:
        """Run `program` with `arguments` as an asyncio task, whose files are in the node's subdirectory `directory`."""
        if directory in self._others:
            return await self._others[directory].start(program, arguments, directory)
        env = self._make_env(self._root / directory)
        return InProcessChild(env, env.spawner.spawn(program(env, arguments), directory))
