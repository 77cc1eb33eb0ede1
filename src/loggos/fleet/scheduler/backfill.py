"""EASY backfilling: the first job that does not fit is promised the earliest time at which it will, and whoever goes ahead of
it must not delay that.

Run times are upper bounds that jobs give. A task without one runs for ever, as far as anyone can promise; one that has
outlived its own is expected to end at any moment. A promise is a set of nodes as they will be at its start, the promised
tasks already on them: a later task is let in on such a node only if it ends by then, or fits beside them. Source: Lifka, "The
ANL/IBM SP Scheduling System", JSSPP 1995; Mu'alem and Feitelson, IEEE TPDS 12(6), 2001, section 2 (EASY).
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
    """A task that will have ended by `at_s`, and what it gives back."""

    at_s: float
    number: int  # of its bin
    shape: TaskShape
    devices: Devices


class BackfillReservation:
    """The head's reservation."""

    def __init__(self, job: str, tasks: int, start_s: float, shadows: dict[int, FreeResources]) -> None:
        self.job, self.tasks, self.start_s = job, tasks, start_s
        self.shadows = shadows  # number of a bin → what will be free on it at the start, beside the promised tasks

    def admits(self, number: int, shape: TaskShape, devices: Devices, end_s: float) -> bool:
        """Whether a task that ends by `end_s` may start there now."""
        shadow = self.shadows.get(number)
        return shadow is None or end_s <= self.start_s or shadow.fits(shape, devices)

    def record_start(self, number: int, shape: TaskShape, devices: Devices, end_s: float) -> None:
        """Such a task has started."""
        shadow = self.shadows.get(number)
        if shadow is not None and end_s > self.start_s:
            self.shadows[number] = shadow.minus(shape, devices)


def expected_ends(fleet: Fleet, now_s: float) -> list[TaskEnd]:
    """What runs and has a run time, by the time of its end."""
    found = []
    for state in fleet.jobs.values():
        if state.job.runtime_s is not None:
            for running in state.running.values():
                at_s = max(now_s, running.started_s + state.job.runtime_s)
                found.append(TaskEnd(at_s, running.node_state.number, state.shape, running.devices))
    return sorted(found, key=lambda end: (end.at_s, end.number, end.devices))


def reserve(fleet: Fleet, state: JobState, ending: list[TaskEnd], accept: NodeFilter | None) -> BackfillReservation | None:
    """The earliest start that can be promised to the job's next tasks; None if what ends does not make room for them."""
    wanted, shape = state.batch_size(), state.shape
    bins = [node_state for node_state in fleet.nodes() if shape.may_use(node_state.node)]
    shadows = {node_state.number: node_state.free for node_state in bins}
    fits = {node_state.number: fitting_slots(node_state, node_state.free, shape, wanted, accept) for node_state in bins}
    slot_count = sum(len(slots) for slots in fits.values())
    for at_s, group in groupby(ending, key=lambda end: end.at_s):
        touched: dict[int, None] = {}
        for end in group:
            if end.number in shadows:
                shadows[end.number] = shadows[end.number].plus(end.shape, end.devices)
                touched[end.number] = None
        for number in touched:
            node_state = fleet.node_states[number]
            assert node_state is not None, "it runs something"
            slots = fitting_slots(node_state, shadows[number], shape, wanted, accept)
            slot_count += len(slots) - len(fits[number])
            fits[number] = slots
        if slot_count >= wanted:
            return BackfillReservation(state.job.name, wanted, at_s, dict(_reserved_nodes(shadows, fits, shape, wanted)))
    return None


def fitting_slots(
    node_state: NodeState, free: FreeResources, shape: TaskShape, wanted: int, accept: NodeFilter | None
) -> list[Devices]:
    """The devices of as many tasks of this shape as fit into `free`, up to `wanted`."""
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
    """The bins that are promised, with what is left beside the promised tasks; those that hold most first."""
    for number in sorted(fits, key=lambda number: (-len(fits[number]), number)):
        free = shadows[number]
        for devices in fits[number][:wanted]:
            free = free.minus(shape, devices)
        if wanted and fits[number]:
            yield number, free
        wanted -= min(wanted, len(fits[number]))
