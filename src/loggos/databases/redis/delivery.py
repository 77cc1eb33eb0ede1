"""Keeps the files of a node's Redis instances current. Every agent runs this, so it imports the rest only when needed."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.base.errors import LoggosError
from loggos.fleet.managed.redis.names import INSTANCE_FILE

if TYPE_CHECKING:
    from loggos.fleet.agent.managed_parts import Host

PAUSE_S: Final = 0.2  # between two rounds, so that a burst of changes costs one
RETRY_S: Final = 1.0


async def keep_instances_informed(host: Host) -> None:
    """Replace an instance's file whenever it would differ, until cancelled."""
    agent = host.agent
    changed = asyncio.Event()
    agent.on_change.append(changed.set)
    while not await agent.catch_up():  # a mirror that is behind would bring back former members
        pass
    delivered: dict[int, bytes] = {}
    while True:
        changed.clear()
        fleet = agent.machine
        tasks = [task for task in fleet.tasks_on(agent.config.id) if task.port and fleet.spec_of(task).redis is not None]
        delivered = {task.id: delivered.get(task.id, b"") for task in tasks}
        outdated = {task.id for task in tasks}
        for task in tasks:
            from loggos.databases.redis.launch import instance_of

            with suppress(LoggosError, OSError):  # the next round tries again
                data = msgspec.json.encode(await instance_of(host, task))
                if data == delivered[task.id] or await agent.runner.put_file(task.id, INSTANCE_FILE, data):
                    delivered[task.id] = data
                    outdated.remove(task.id)
        await asyncio.sleep(PAUSE_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY_S if outdated else None):
                await changed.wait()
