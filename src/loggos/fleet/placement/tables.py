"""The rows of the fleet's state machine that placement depends on."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import msgspec

from loggos.fleet.rules.volumes import is_wanted
from loggos.fleet.specs.workloads import QueueSpec
from loggos.fleet.state.table_rows import FleetNode, Revision, Task, TaskState, Volume, VolumeState

if TYPE_CHECKING:
    from loggos.fleet.machine.state_machine import FleetStateMachine


class Tables(msgspec.Struct, frozen=True):
    """The nodes and queues, the tasks that have not ended, and the revisions of those tasks. Their order does not matter."""

    nodes: tuple[FleetNode, ...]
    tasks: tuple[Task, ...]
    revisions: tuple[Revision, ...]
    queues: tuple[QueueSpec, ...] = ()
    volumes: tuple[Volume, ...] = ()
    expected: tuple[Task, ...] = ()  # a stand-in, with a negative id, for each replica with volumes that is between two tasks

    @classmethod
    def of(cls, machine: FleetStateMachine) -> Tables:
        """Return the rows as they are in `machine`."""
        tasks = tuple(task for task in machine.tasks if task.state is not TaskState.ENDED)
        expected = tuple(_expected_tasks(machine))
        used = dict.fromkeys((task.workload, task.revision) for task in (*tasks, *expected))
        revisions = tuple(machine.revisions[key] for key in used)
        return cls(tuple(machine.nodes), tasks, revisions, tuple(machine.queues), tuple(machine.volumes), expected)


def _expected_tasks(machine: FleetStateMachine) -> Iterator[Task]:
    wanted = (each for each in machine.volumes if each.state is VolumeState.CREATED and is_wanted(machine, each))
    for (name, replica), volume in {(each.workload, each.replica): each for each in wanted}.items():
        if replica not in machine.numbers_taken(name):
            yield Task(-volume.id, name, machine.workloads[name].revision, term=0, number=replica)
