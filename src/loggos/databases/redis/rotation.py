"""The Redis-specific part of `loggos db rotate`, which replaces the passwords with which applications sign in.

Each kind of database has a module with these three functions, which a node's agent calls. For Redis there is little to do: the
agent writes the wanted logins into a file of each replica (*instance*), and the replica's supervising process (*launcher*)
changes Redis's users to match that file. So this module only checks that the change has happened.
"""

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
    """Check that the instance of `task` accepts exactly the wanted logins. Raises LoggosError or OSError until it does."""
    instance = await instance_of(host, task)
    with closing(await launcher_of(host, task, instance, LEASE_S)) as launcher:
        if (await launcher.report()).users != tuple(instance.logins):
            raise RedisError(f"replica {task.number} has not changed its users yet")


async def written(host: Host, task: Task) -> int:
    """Return a version number of the instance's logins, at whose change the caller repeats `enforce`.

    It is constant for Redis, because `enforce` repairs nothing, so repeating it would be useless.
    """
    return 0


async def why_internal_stays(host: Host, name: str) -> str:
    """Return the sentence that tells the user why the administrator's password is not rotated."""
    return "The password with which its instances sign in to each other stays. No application receives it."
