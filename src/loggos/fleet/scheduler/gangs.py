"""Gang (all-or-nothing) scheduling: placements and evictions are applied one at a time, then kept or rolled back together."""

from __future__ import annotations

from typing import NamedTuple

from loggos.fleet.scheduler.fleet import Fleet, RunningTask
from loggos.fleet.scheduler.node_state import Devices, NodeState
from loggos.fleet.scheduler.plan import Decision
from loggos.fleet.scheduler.specs import TaskId


class UndoEntry(NamedTuple):
    """A record for undoing one tentative start or eviction of a task, in case tasks that must start together do not all fit."""

    task: TaskId
    stopped: RunningTask | None  # the previous placement, if the change was an eviction
    was_down: bool


class GangTrial:
    """A transaction of task starts and evictions, which is rolled back if tasks that must start together (a gang) do not all fit.

    `decisions` collects the matching scheduling decisions, which the caller appends.
    """

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.decisions: list[Decision] = []
        self._undo_log: list[UndoEntry] = []
        self._freed = fleet.freed

    def place(self, task: TaskId, node_state: NodeState, devices: Devices, now_s: float) -> None:
        """Start a task on a node and its GPUs `devices` in the scheduler's state, so that `undo` can still revert it."""
        self._undo_log.append(UndoEntry(task, None, task.number in self.fleet.jobs[task.job].down))
        self.fleet.place(task, node_state, devices, now_s)

    def evict(self, task: TaskId) -> None:
        """Stop a running task in the scheduler's state to free its resources, so that `undo` can still revert it."""
        self._undo_log.append(UndoEntry(task, self.fleet.jobs[task.job].running[task.number], False))
        self.fleet.evict(task)

    def undo(self) -> None:
        """Revert every task start and eviction made through this object, and discard their scheduling decisions."""
        for task, stopped, was_down in reversed(self._undo_log):
            if stopped is None:
                self.fleet.evict(task, undo=True)
                if was_down:
                    self.fleet.jobs[task.job].down[task.number] = None
            else:
                self.fleet.place(task, stopped.node_state, stopped.devices, stopped.started_s)
        self._undo_log.clear()
        self.decisions.clear()
        self.fleet.freed = self._freed
