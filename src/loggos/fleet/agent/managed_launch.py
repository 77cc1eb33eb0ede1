"""The launch step that lets each managed database complete the launches of its instances and its clients."""

from __future__ import annotations

from typing import TYPE_CHECKING

from loggos.fleet.agent.managed_parts import launch_part
from loggos.fleet.managed.registry import DATABASES, managed_of

if TYPE_CHECKING:
    from loggos.fleet.agent.managed_parts import Host
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.table_rows import Task


async def complete_launch(host: Host, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
    """Return the completed launch. It runs after the step that sets addresses. Raises LaunchError."""
    machine = host.agent.machine
    used = (machine.spec_of(row) for row in map(machine.workloads.get, spec.uses) if row)
    concerned = set(map(managed_of, (spec, *used)))
    for database in DATABASES:
        if database in concerned:
            launch = await launch_part(database).complete(host, task, spec, launch)
    return launch
