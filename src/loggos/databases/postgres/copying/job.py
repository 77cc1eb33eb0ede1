"""What a node tells the task of a copy, in a file among the task's secrets. None of it comes from the user."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.databases.postgres.instance.generation_record import GENERATION_ZNODE, founded_generation
from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.managed.postgres.names import SUPERUSER, namespace_of
from loggos.fleet.specs.workloads import Postgres
from loggos.fleet.volumes.api import free_bytes_by_node
from loggos.node.api import ApiError

if TYPE_CHECKING:
    from loggos.databases.postgres.launch import DatabaseStep
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import WorkloadSpec

JOB_FILE: Final = ".copy.json"


class Job(msgspec.Struct, frozen=True):
    """The two databases of a copy. The task's variables have the target's address and the login of its owner."""

    source: str
    postgres: Postgres  # the source's settings, some of which its recovery needs
    generation: int  # the source's founded generation
    target: str
    extensions: tuple[str, ...]  # those that the target's fleet file lists
    superuser_password: str  # the target's
    free_bytes: dict[int, int]  # on the disk of each node that has a volume of the target, and responds

    def __repr__(self) -> str:
        return f"Job({self.source!r}, {self.target!r})"


async def with_job(databases: DatabaseStep, spec: WorkloadSpec, launch: Launch) -> Launch:
    """Return the launch of a copy's task with its JOB_FILE. Raises LaunchError."""
    assert spec.session is not None
    agent = databases.host.agent
    source, target = spec.session.workload, spec.session.copy_into
    rows = [agent.machine.workloads.get(name) for name in (source, target)]
    of_source, of_target = (agent.machine.spec_of(row).postgres if row else None for row in rows)
    if of_source is None or of_target is None:
        raise LaunchError(f"{source} or {target} has been removed")
    try:
        generation = founded_generation(await databases.host.read_znode(f"{namespace_of(source)}/{GENERATION_ZNODE}"))
    except ApiError as error:
        raise LaunchError(f"the generation of {source} is unknown: {error}", is_passing=True) from None
    password = (await databases.logins(target)).internal[SUPERUSER]
    job = Job(source, of_source, generation, target, of_target.extensions, password, await free_bytes_by_node(agent, target))
    return replace(launch, files={**launch.files, JOB_FILE: msgspec.json.encode(job)})
