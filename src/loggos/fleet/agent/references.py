"""Replaces references such as ${DATABASE_URL} in the environment variables that a workload declares in `env`.

A `Launch` describes how to start a task. The node's agent builds it in steps, which add variables such as the addresses of the
services that the workload `uses`. This step runs last, so that all those variables can be referred to.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from loggos.fleet.runner import arguments
from loggos.fleet.runner.containers import mount_point
from loggos.fleet.specs.uses import expand

if TYPE_CHECKING:
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.runner.layout import Layout
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.table_rows import Task


async def expand_variables(layout: Layout, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
    """Return the launch with the references in the workload's own variables replaced. No secret's value is changed.

    A reference to a volume's variable is always replaced by the volume's path. Any other ${NAME} is replaced only if the
    workload uses a service. `layout` gives the paths on the node, and must have no symbolic links.
    """
    variables = launch.environment
    written = {name: value for name, value in spec.environment if variables.get(name) == value}  # not overridden by another step
    if launch.volumes:
        # A task in a container (`bundle`) sees a volume at its mount point, and any other task at its path on the node.
        paths = {
            volume.variable: mount_point(volume) if launch.bundle else str(layout.volume(volume.key)) for volume in launch.volumes
        }
        written = {name: arguments.expand([value], paths)[0] for name, value in written.items()}
    if spec.uses:
        written = {name: expand(value, {**variables, **written}) for name, value in written.items()}
    return replace(launch, environment={**variables, **written})
