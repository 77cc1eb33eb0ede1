"""Tasks that are stopping, and still hold their resources.

The `Fleet` describes the future in which all of them have ended, and a round plans for that future. This module keeps the
difference to the present. A placement starts at once if it fits both, and is otherwise *deferred*: it stays in the fleet, so no
later job can take its resources, and it needs no further victims in the next round.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from loggos.fleet.scheduler.candidates import NodeFilter
from loggos.fleet.scheduler.fleet import Fleet, JobState
from loggos.fleet.scheduler.node_state import Devices, FreeResources, NodeState
from loggos.fleet.scheduler.plan import Decision, Evicted, Placed
from loggos.fleet.scheduler.shapes import TaskShape
from loggos.fleet.scheduler.specs import Placement


class Difference(NamedTuple):
    """The resources of a task that is on its node only in the present (it is stopping), or only in the future (deferred)."""

    shape: TaskShape
    devices: Devices
    is_stopping: bool


class StoppingTasks:
    """The stopping tasks and deferred placements of a fleet. It is false while there are none."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self._on_node: dict[int, list[Difference]] = {}
        self._in_queue: dict[tuple[str, str], int] = {}  # by queue and resource: the present use less the future use

    def __bool__(self) -> bool:
        return bool(self._on_node)

    def add(self, state: JobState, placement: Placement, is_stopping: bool = True) -> None:
        """Record a task of the job `state` that is stopping, or else one whose placement is deferred."""
        number = self.fleet.by_name[placement.node].number
        self._on_node.setdefault(number, []).append(Difference(state.shape, placement.devices, is_stopping))
        for share in self.fleet.queues.ancestry(state.job.queue):
            for name, amount in state.shape.totals:
                key = (share.queue.name, name)
                self._in_queue[key] = self._in_queue.get(key, 0) + (amount if is_stopping else -amount)

    def free_now(self, shape: TaskShape) -> NodeFilter:
        """Return a filter for the placements of a task with the requirements `shape` that need not wait for a stopping task."""
        return lambda node_state, devices: node_state.number not in self._on_node or self._free(node_state).fits(shape, devices)

    def settle(self, state: JobState, decisions: Sequence[Decision]) -> bool:
        """Record the decisions that start one batch of the job `state`, and return whether it can start at once.

        Its victims begin to stop. If it cannot start, its placements are deferred.
        """
        placements = []
        for decision in decisions:
            if isinstance(decision, Evicted):
                self.fleet.drop_pending(decision.task)
                self.add(self.fleet.jobs[decision.task.job], decision.placement)
            elif isinstance(decision, Placed):
                placements.append(decision.placement)
        if not self or (self._is_within_limits(state) and all(self._fits_now(state.shape, one) for one in placements)):
            return True
        for placement in placements:
            self.add(state, placement, is_stopping=False)
        return False

    def _free(self, node_state: NodeState) -> FreeResources:
        free = node_state.free
        for shape, devices, is_stopping in self._on_node.get(node_state.number, ()):
            free = free.minus(shape, devices) if is_stopping else free.plus(shape, devices)
        return free

    def _fits_now(self, shape: TaskShape, placement: Placement) -> bool:
        """Return whether a task that the fleet has already placed also fits its node in the present."""
        free = self._free(self.fleet.by_name[placement.node])
        return free.plus(shape, placement.devices).fits(shape, placement.devices)

    def _is_within_limits(self, state: JobState) -> bool:
        return all(
            share.used.get(name, 0) + self._in_queue.get((share.queue.name, name), 0) <= limit
            for share in self.fleet.queues.ancestry(state.job.queue)
            for name, limit in share.queue.limit.items()
        )
