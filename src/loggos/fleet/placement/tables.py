"""The rows of the fleet's state machine that placement depends on."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from loggos.fleet.table_rows import FleetNode, Revision, Task, TaskState
from loggos.fleet.workloads import QueueSpec

if TYPE_CHECKING:
    from loggos.fleet.state_machine import FleetStateMachine


class Tables(msgspec.Struct, frozen=True):
    """The nodes and queues, the tasks that have not ended, and the revisions of those tasks. Their order does not matter."""

    nodes: tuple[FleetNode, ...]
    tasks: tuple[Task, ...]
    revisions: tuple[Revision, ...]
    queues: tuple[QueueSpec, ...] = ()

    @classmethod
    def of(cls, machine: FleetStateMachine) -> Tables:
        """Return the rows as they are in `machine`."""
        tasks = tuple(task for task in machine.tasks if task.state is not TaskState.ENDED)
        used = dict.fromkeys((task.workload, task.revision) for task in tasks)
        return cls(tuple(machine.nodes), tasks, tuple(machine.revisions[key] for key in used), tuple(machine.queues))
