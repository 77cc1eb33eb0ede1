"""Gang (all-or-nothing) scheduling: placements and evictions are applied one at a time, then kept or rolled back together."""

from __future__ import annotations

from typing import NamedTuple

from loggos.fleet.scheduler.fleet import Fleet, RunningTask
from loggos.fleet.scheduler.node_state import Devices, NodeState
from loggos.fleet.scheduler.plan import Decision
from loggos.fleet.scheduler.specs import TaskId


class UndoEntry(NamedTuple):
    """One tentative start or eviction of a task, with what is needed to undo it."""

    task: TaskId
    stopped: RunningTask | None  # the previous placement, if the change was an eviction
    was_down: bool


class GangTrial:
    """Tentative starts and evictions of tasks, which can be rolled back together if a group of tasks does not fit as a whole.

    The caller appends the plan's entry for each of them to `decisions`.
    """

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.decisions: list[Decision] = []
        self._undo_log: list[UndoEntry] = []
        self._freed = fleet.freed

    def place(self, task: TaskId, node_state: NodeState, devices: Devices, now_s: float) -> None:
        """Tentatively start a task."""
        self._undo_log.append(UndoEntry(task, None, task.number in self.fleet.jobs[task.job].down))
        self.fleet.place(task, node_state, devices, now_s)

    def evict(self, task: TaskId) -> None:
        """Tentatively evict a task."""
        self._undo_log.append(UndoEntry(task, self.fleet.jobs[task.job].running[task.number], False))
        self.fleet.evict(task)

    def undo(self) -> None:
        """Roll back all tentative starts and evictions, and discard the plan entries that were collected for them."""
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
