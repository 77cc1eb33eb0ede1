"""The part of `loggos db rotate` that concerns a Redis. Its launcher changes the users, as the instance's file says."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from loggos.databases.redis.connection import RedisError
from loggos.databases.redis.election import LEASE_S
from loggos.databases.redis.launch import instance_of, launcher_of

if TYPE_CHECKING:
    from loggos.fleet.agent.managed_parts import Host
    from loggos.fleet.state.table_rows import Task


async def enforce(host: Host, task: Task) -> None:
    """Return if an instance accepts exactly the present logins. Raises LoggosError or OSError until then."""
    instance = await instance_of(host, task)
    with closing(await launcher_of(host, task, instance, LEASE_S)) as launcher:
        if (await launcher.report()).users != tuple(instance.logins):
            raise RedisError(f"replica {task.number} has not changed its users yet")


async def written(host: Host, task: Task) -> int:
    """Return a constant. `enforce` repairs nothing, so no write is a reason to repeat it."""
    return 0


async def why_internal_stays(host: Host, name: str) -> str:
    """Return the sentence on the password that is not rotated."""
    return "The password with which its instances sign in to each other stays. No application receives it."
