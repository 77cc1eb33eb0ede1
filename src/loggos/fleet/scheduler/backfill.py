"""EASY backfilling: the first job that does not fit gets a reservation at the earliest possible time, which no other may delay.

Run times are upper bounds that jobs declare. A task without one is assumed to run forever, and one that has exceeded its own is
expected to end at any moment. A reservation is a set of nodes as they will be at its start, with the reserved tasks already
placed. A later task may use such a node only if it ends before that start, or fits alongside the reserved tasks.

Sources: Lifka, "The ANL/IBM SP Scheduling System", JSSPP 1995; Mu'alem and Feitelson, IEEE TPDS 12(6), 2001, section 2 (EASY).
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import NamedTuple

from loggos.fleet.scheduler.candidates import NodeFilter
from loggos.fleet.scheduler.fleet import Fleet, JobState
from loggos.fleet.scheduler.node_state import Devices, FreeResources, NodeState
from loggos.fleet.scheduler.shapes import TaskShape


class TaskEnd(NamedTuple):
    """A prediction that a running task ends by `at_s`, with its node and resources, used to find when a waiting job will fit."""

    at_s: float
    number: int  # of its node
    shape: TaskShape
    devices: Devices


class BackfillReservation:
    """Nodes that are reserved from a future time for the first job that does not fit, so that smaller jobs cannot starve it."""

    def __init__(self, job: str, tasks: int, start_s: float, shadows: dict[int, FreeResources]) -> None:
        self.job = job
        self.tasks = tasks
        self.start_s = start_s
        self.shadows = shadows  # node number → what will be free at the start, after the reserved tasks

    def admits(self, number: int, shape: TaskShape, devices: Devices, end_s: float) -> bool:
        """Return whether a task that ends by `end_s` may start on the node `number` without delaying the job that reserved it.

        `shape` is the task's requirements, and `devices` the GPUs that it would take.
        """
        shadow = self.shadows.get(number)
        return shadow is None or end_s <= self.start_s or shadow.fits(shape, devices)

    def record_start(self, number: int, shape: TaskShape, devices: Devices, end_s: float) -> None:
        """Update this reservation of nodes for a waiting job, after a task of another job has started on the node `number`.

        If that node is reserved and the task's end, `end_s`, is after the reservation begins, the task's resources (`shape` and
        the GPUs `devices`) are subtracted from what other tasks may still use there.
        """
        shadow = self.shadows.get(number)
        if shadow is not None and end_s > self.start_s:
            self.shadows[number] = shadow.minus(shape, devices)


def expected_ends(fleet: Fleet, now_s: float) -> list[TaskEnd]:
    """Return when each running task will end at the latest, earliest first. Tasks without a declared run time are left out."""
    found = []
    for state in fleet.jobs.values():
        if state.job.runtime_s is not None:
            for running in state.running.values():
                at_s = max(now_s, running.started_s + state.job.runtime_s)
                found.append(TaskEnd(at_s, running.node_state.number, state.shape, running.devices))
    return sorted(found, key=lambda end: (end.at_s, end.number, end.devices))


def reserve(fleet: Fleet, state: JobState, ending: list[TaskEnd], accept: NodeFilter | None) -> BackfillReservation | None:
    """Return a reservation of nodes for the pending job `state`, from the earliest time at which it will fit on them.

    `ending` lists when the running tasks will end, in order, and `accept` filters the nodes. Returns None if the job would not
    fit even after all those tasks have ended.
    """
    wanted = state.batch_size()
    shape = state.shape
    nodes = [node_state for node_state in fleet.nodes() if shape.may_use(node_state.node)]
    shadows = {node_state.number: node_state.free for node_state in nodes}
    fits = {node_state.number: fitting_slots(node_state, node_state.free, shape, wanted, accept) for node_state in nodes}
    slot_count = sum(len(slots) for slots in fits.values())
    for at_s, group in groupby(ending, key=lambda end: end.at_s):
        touched: dict[int, None] = {}
        for end in group:
            if end.number in shadows:
                shadows[end.number] = shadows[end.number].plus(end.shape, end.devices)
                touched[end.number] = None
        for number in touched:
            node_state = fleet.node_states[number]
            assert node_state is not None, "a node with running tasks cannot have left"
            slots = fitting_slots(node_state, shadows[number], shape, wanted, accept)
            slot_count += len(slots) - len(fits[number])
            fits[number] = slots
        if slot_count >= wanted:
            return BackfillReservation(state.job.name, wanted, at_s, dict(_reserved_nodes(shadows, fits, shape, wanted)))
    return None


def fitting_slots(
    node_state: NodeState, free: FreeResources, shape: TaskShape, wanted: int, accept: NodeFilter | None
) -> list[Devices]:
    """Return one entry for each task with the requirements `shape` that fits in a node's `free` resources, up to `wanted`.

    Each entry holds the GPUs that the task would take. The filter `accept`, if given, must allow each placement.
    """
    slots: list[Devices] = []
    while len(slots) < wanted:
        devices = next((chosen for chosen in free.device_options(shape) if accept is None or accept(node_state, chosen)), None)
        if devices is None:
            break
        slots.append(devices)
        free = free.minus(shape, devices)
    return slots


def _reserved_nodes(
    shadows: dict[int, FreeResources], fits: dict[int, list[Devices]], shape: TaskShape, wanted: int
) -> Iterator[tuple[int, FreeResources]]:
    """Yield (node id, resources left over) for each node to reserve so that `wanted` tasks of a waiting job can start later.

    `shadows` holds the resources that each node will have free by then, `fits` the tasks that will fit on it, and `shape` the
    requirements of one task. Nodes that fit the most tasks come first.
    """
    for number in sorted(fits, key=lambda number: (-len(fits[number]), number)):
        free = shadows[number]
        for devices in fits[number][:wanted]:
            free = free.minus(shape, devices)
        if wanted and fits[number]:
            yield number, free
        wanted -= min(wanted, len(fits[number]))
