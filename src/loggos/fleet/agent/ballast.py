"""Keeps a file that is deleted when the disk fills all the same, so that databases and their sessions can still start.

Loggos's own writers stop at their thresholds, but another program or a task can take the last byte (docs/decisions/disks.md).
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos.base.disk_ladder import DiskLadder
from loggos.base.polling import seconds_until_tick
from loggos.fleet.managed.registry import is_database

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

FILE: Final = "ballast"  # in the agent's own directory
CHECK_MS: Final = 2_000
STEADY_DIVISOR: Final = 64  # of the margin. A writer that takes less between two checks needs minutes for the ballast

logger = logging.getLogger(__name__)


class Ballast:
    """The file at `path`. Its methods block."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._free_bytes: int | None = None  # at the last check

    def check(self, free_bytes: int, ladder: DiskLadder) -> None:
        """Create or delete the file, as the free space demands. Raises OSError."""
        before = self._free_bytes
        self._free_bytes = free_bytes
        if not self._path.exists():
            if free_bytes - ladder.ballast >= ladder.reserve + 2 * ladder.margin:  # so it never stops a writer by itself
                self._create(ladder.ballast)
        elif before is not None and free_bytes < ladder.transactions and before - free_bytes <= ladder.margin // STEADY_DIVISOR:
            # Not earlier: a fast writer that is given the space takes it, while one that has failed usually ends.
            self.remove()
            logger.warning("the disk is full, so the ballast file was deleted", {"freed_bytes": ladder.ballast})

    def remove(self) -> None:
        """Delete the file, if it exists. Raises OSError."""
        self._path.unlink(missing_ok=True)

    def _create(self, size_bytes: int) -> None:
        if not hasattr(os, "posix_fallocate"):  # as on macOS, which is only for development
            return
        partial = self._path.with_suffix(".part")
        try:
            with partial.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, size_bytes)
            partial.replace(self._path)
        finally:
            partial.unlink(missing_ok=True)


async def keep_ballast(agent: Agent, directory: Path) -> None:
    """Keep the ballast in `directory` for as long as the node has a database's volume. Any other node has no timer for it."""
    ballast = Ballast(directory / FILE)
    machine = agent.machine
    has_changed = asyncio.Event()
    agent.on_change.append(has_changed.set)

    def has_database() -> bool:
        workloads = (machine.workloads.get(each.workload) for each in machine.volumes if each.node == agent.config.id)
        return any(is_database(machine.spec_of(each)) for each in workloads if each is not None)

    def check() -> None:
        disk = shutil.disk_usage(directory)
        ballast.check(disk.free, DiskLadder.of(disk.used + disk.free))

    while not await agent.catch_up():
        pass
    failure = ""
    may_exist = True
    while True:
        has_changed.clear()
        is_needed = has_database()
        try:
            if is_needed or may_exist:
                await agent.env.loop.run_in_executor(None, check if is_needed else ballast.remove)
            may_exist = is_needed
            failure = ""
        except OSError as error:
            if str(error) != failure:
                logger.warning("the ballast file cannot be kept", {"why": str(error)})
            failure = str(error)
        await (asyncio.sleep(seconds_until_tick(agent.env.clock, CHECK_MS)) if is_needed else has_changed.wait())
