"""The further processes of a test cluster's node, run inside its own: such a cluster starts sooner, and nobody floods it.

They keep their own worlds, data directories and ways to the log, so services notice nothing. What befalls the node befalls them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from loggos.base.interfaces import Program
from loggos.host.environment import HostEnvironment


class InProcessChild:
    """ports.Child."""

    def __init__(self, env: HostEnvironment, task: asyncio.Task[None]) -> None:
        self._env, self._task = env, task

    async def wait(self) -> str:
        await asyncio.wait([self._task])
        await self._env.close()
        return "stopped"

    def stop(self) -> None:
        self._task.cancel()

    kill = stop


class InProcessChildren:
    """ports.Children. `make_env` makes the world of one of them, on its directory."""

    def __init__(self, root: Path, make_env: Callable[[Path], HostEnvironment]) -> None:
        self._root, self._make_env = root, make_env

    async def start(self, program: Program, arguments: bytes, directory: str) -> InProcessChild:
        env = self._make_env(self._root / directory)
        return InProcessChild(env, env.spawner.spawn(program(env, arguments), directory))
