"""What the log has decided so far, whichever node applied it first, and the steps that tasks have taken there."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.state.table_rows import Task, TaskState


class Ledger:
    """`machine` is that of the node that is furthest ahead. `tasks` has the last row of each task, even if it was dropped."""

    def __init__(self, observe: Callable[[str, Task], None]) -> None:
        self._observe = observe
        self._index = 0
        self.machine = FleetStateMachine()
        self.tasks: dict[int, Task] = {}
        self.commands: dict[int, bytes] = {}  # by index
        self.on_change: Callable[[], None] = lambda: None

    def record(self, index: int, machine: FleetStateMachine, changed: Iterable[int]) -> None:
        """Take note of the tasks that a node has changed up to `index`, unless another node was there before."""
        if index <= self._index:
            return
        self._index = index
        self.machine = machine
        self.on_change()
        for task in filter(None, map(machine.tasks.get, changed)):
            old = self.tasks.get(task.id)
            self.tasks[task.id] = task
            for step in _steps(old, task):
                self._observe(step, task)


def _steps(old: Task | None, new: Task) -> Iterator[str]:
    if old is None or old.state is not new.state:
        yield new.state.name.lower()
    if old is None or new.state is TaskState.ENDED:
        return
    if new.epoch != old.epoch:
        yield "adopted"
    if new.is_ready and not old.is_ready:
        yield "ready"
    if len(new.released_by) > len(old.released_by):
        yield "released"
    if len(new.released_by) < len(old.released_by):
        yield "withdrawn"
    if new.doubted_ms and not old.doubted_ms:
        yield "doubted"
