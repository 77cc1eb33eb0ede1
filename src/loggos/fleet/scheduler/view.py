"""A fleet's whole state as one value, from which `Scheduler.of` builds a scheduler.

A view has no history: the order of the nodes, the scale of the scores and the use of the queues all follow from its contents.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import NamedTuple

from loggos.base.errors import InputError
from loggos.fleet.scheduler.events import JobSubmitted, NodeJoined, NodeOpened
from loggos.fleet.scheduler.fleet import Fleet
from loggos.fleet.scheduler.specs import Job, Node, Placement, Queue, TaskId
from loggos.fleet.scheduler.stopping import StoppingTasks


class HeldTask(NamedTuple):
    """A task that holds resources on a node. One that is stopping or not yet ready counts against its job's `disruptions`."""

    task: TaskId
    placement: Placement
    started_s: float = 0.0
    is_ready: bool = True
    is_stopping: bool = False


@dataclass(frozen=True, slots=True)
class FleetView:
    """The nodes, the jobs in the order of their submission, and the tasks that hold resources. All other tasks are pending.

    A node that has less than its tasks hold is closed. The next task or gang of each `promised` job precedes the other jobs
    of its priority. List there the job that the previous plan `reserved` nodes for, or the reservation is lost.
    """

    nodes: Sequence[Node]
    jobs: Sequence[Job]
    held: Sequence[HeldTask] = ()
    queues: Sequence[Queue] = ()
    promised: Sequence[str] = ()


def load(fleet: Fleet, view: FleetView) -> StoppingTasks:
    """Put the contents of `view` into an empty fleet, and return the tasks that are stopping."""
    for node in sorted(view.nodes, key=attrgetter("name")):
        fleet.apply(NodeJoined(node))
        fleet.apply(NodeOpened(node.name, False))  # only a closed node accepts tasks that do not fit
    for job in view.jobs:
        fleet.apply(JobSubmitted(job))
    stopping = StoppingTasks(fleet)
    shrunk = {held.placement.node for held in sorted(view.held) if not _load_task(fleet, stopping, held)}
    for node in sorted(view.nodes, key=attrgetter("name")):
        if node.open and node.name not in shrunk and not fleet.by_name[node.name].free.is_overdrawn:
            fleet.apply(NodeOpened(node.name, True))
    return stopping


def _load_task(fleet: Fleet, stopping: StoppingTasks, held: HeldTask) -> bool:
    """Add a task that holds resources, and return whether its node still has its GPUs."""
    task = held.task
    state = fleet.job(task.job)
    node_state = fleet.by_name.get(held.placement.node)
    if node_state is None:
        raise InputError(f"task {task} is on the unknown node {held.placement.node}: list that node in the view")
    if not 0 <= task.number < state.job.count or task.number in state.running or task.number in state.down:
        raise InputError(f"task {task} is listed twice, or is not one of the {state.job.count} tasks of its job")
    devices = tuple(device for device in held.placement.devices if device < node_state.node.gpus)
    if held.is_stopping:
        fleet.drop_pending(task)
        state.down[task.number] = None
        stopping.add(state, Placement(held.placement.node, devices))
    else:
        fleet.place(task, node_state, devices, held.started_s)
        state.unready += not held.is_ready
    return devices == held.placement.devices
