"""Runs the child processes of a test cluster's node as tasks inside the node's own process.

The cluster starts faster that way, and tests put no heavy load on it. The children keep their own environments, directories and
log connections, so services see no difference. Every fault of the node affects them too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from loggos.base.interfaces import Program
from loggos.host.environment import HostEnvironment


class InProcessChild:
    """An `interfaces.ChildProcess` that is a task."""

    def __init__(self, env: HostEnvironment, task: asyncio.Task[None]) -> None:
        self._env = env
        self._task = task

    async def wait(self) -> str:
        await asyncio.wait([self._task])
        await self._env.close()
        return "stopped"

    def stop(self) -> None:
        self._task.cancel()

    kill = stop


class InProcessChildren:
    """An `interfaces.ProcessLauncher` that starts tasks. `make_env` creates a child's environment for its directory."""

    def __init__(self, root: Path, make_env: Callable[[Path], HostEnvironment]) -> None:
        self._root = root
        self._make_env = make_env

    async def start(self, program: Program, arguments: bytes, directory: str) -> InProcessChild:
        env = self._make_env(self._root / directory)
        return InProcessChild(env, env.spawner.spawn(program(env, arguments), directory))
