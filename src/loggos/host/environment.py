"""`HostEnvironment`: the real clock, randomness, disk, network, tasks and child processes of one process, in one object.

A supervised task that fails, or a loop callback that raises, is reported to `on_failure` exactly once. That handler is expected
to stop the node; the other tasks continue until it does.
"""

from __future__ import annotations

import asyncio
import logging
import os
import resource
import secrets
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from loggos.base.interfaces import Clock, Disk, Entropy, Network, ProcessLauncher, Spawner
from loggos.host.children import HostProcessLauncher
from loggos.host.disk import HostDisk, SystemCalls
from loggos.host.network import HostNetwork

log = logging.getLogger("loggos.host")
FailureHandler = Callable[[str, BaseException], None]


class HostClock:
    """The system's monotonic and wall clocks, behind the `Clock` interface."""

    monotonic = staticmethod(time.monotonic)  # without a wrapper, because every request reads it several times

    def wall_ms(self) -> int:
        """Return the wall-clock time in milliseconds since 1970."""
        return time.time_ns() // 1_000_000


class HostEntropy:
    """The system's secure random source, behind the `Entropy` interface."""

    def token(self, size_bytes: int) -> bytes:
        """Return `size_bytes` random bytes."""
        return secrets.token_bytes(size_bytes)

    def below(self, bound: int) -> int:
        """Return a uniformly distributed integer from 0 to `bound` - 1."""
        return secrets.randbelow(bound)


class HostSpawner:
    """Starts asyncio tasks, keeps a reference to each, and calls `on_failure` for any that raises."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_failure: FailureHandler) -> None:
        self._loop = loop
        self._on_failure = on_failure
        self._tasks: dict[asyncio.Task[None], None] = {}

    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Run `coroutine` as a task whose failure is logged and reported to the failure handler."""
        task = self._loop.create_task(coroutine, name=name)
        self._tasks[task] = None
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None:
            log.critical("task %s died: %s", task.get_name(), error, exc_info=error)
            self._on_failure(task.get_name(), error)

    def loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """Handle an event loop error. A callback that raised counts as a failed task; anything else is only logged."""
        error = context.get("exception")
        if "handle" in context and isinstance(error, BaseException):
            log.critical("a callback failed: %s", error, exc_info=error)
            self._on_failure("callback", error)
        else:
            loop.default_exception_handler(context)

    async def stop(self) -> None:
        """Cancel the remaining tasks and wait for them, during a graceful stop."""
        tasks = [task for task in self._tasks if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class HostEnvironment:
    """The real clock, randomness, disk, network, tasks and child processes of one process. Create it in a running event loop.

    `on_failure(task_name, error)` is called when a task fails, and must stop the node; by default the event loop is stopped.
    `calls` lets tests inject failing system calls.
    """

    def __init__(
        self, data_directory: Path | str, on_failure: FailureHandler | None = None, calls: SystemCalls | None = None
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self._disk = HostDisk(Path(data_directory), self.loop, calls)
        self._spawner = HostSpawner(self.loop, on_failure or self._stop_loop)
        self.clock: Clock = HostClock()
        self.entropy: Entropy = HostEntropy()
        self.disk: Disk = self._disk
        self.network: Network = HostNetwork(self.loop)
        self.spawner: Spawner = self._spawner
        self.host_children = HostProcessLauncher(Path(data_directory), self._spawner)
        self.children: ProcessLauncher = self.host_children
        if self.loop.get_exception_handler() is None:
            self.loop.set_exception_handler(self._spawner.loop_error)

    def descriptors(self) -> tuple[int, int] | None:
        """Return the number of open file descriptors and their limit, or None if the platform does not show them."""
        try:
            opened = len(os.listdir("/dev/fd")) - 1  # minus the descriptor that lists the directory
        except OSError:
            return None  # this platform has no /dev/fd
        return opened, resource.getrlimit(resource.RLIMIT_NOFILE)[0]

    def _stop_loop(self, task: str, error: BaseException) -> None:
        self.loop.stop()

    def release_idle_buffers(self) -> None:
        """Return the buffers for bulk data to the system, unless one was needed since the last call."""
        self._disk.buffer_pool.release_if_idle()

    async def close(self) -> None:
        """Kill the children, cancel the tasks, and close the disk after its pending writes, unless they hang."""
        await self.host_children.kill_all()
        await self._spawner.stop()
        await self._disk.finish()
