"""The last launch step, which replaces the references in a workload's `env`. api/references.py warns of those that stay."""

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
    """Replace the paths of volumes, and in a workload that uses a service any ${NAME}. No secret's value is changed.

    `layout` is the runner's, without symbolic links.
    """
    variables = launch.environment
    written = {name: value for name, value in spec.environment if variables.get(name) == value}  # not overridden by another step
    if launch.volumes:
        paths = {
            volume.variable: mount_point(volume) if launch.bundle else str(layout.volume(volume.key)) for volume in launch.volumes
        }
        written = {name: arguments.expand([value], paths)[0] for name, value in written.items()}
    if spec.uses:
        written = {name: expand(value, {**variables, **written}) for name, value in written.items()}
    return replace(launch, environment={**variables, **written})
