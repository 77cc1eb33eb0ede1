"""Running totals of what tasks hold on each node and in each queue, so that checking a placement need not visit every task."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable

from loggos.base.table import Record, SecondaryIndex, Table
from loggos.fleet.specs.workloads import DEFAULT_QUEUE, WorkloadSpec
from loggos.fleet.state.table_rows import Task


def amounts_of(spec: WorkloadSpec) -> dict[str, int]:
    """Return what one task reserves, by the names that queues use."""
    resources = spec.resources
    return {"cpu_milli": resources.cpu_milli, "memory_mib": resources.memory_mib, "gpu_milli": 1000 * resources.gpus}


class Held:
    """What some tasks hold together. `ports` and `devices` count the holders of each."""

    def __init__(self) -> None:
        self.tasks = 0
        self.amounts: Counter[str] = Counter()
        self.ports: Counter[int] = Counter()
        self.devices: Counter[int] = Counter()

    def add(self, spec: WorkloadSpec, devices: tuple[int, ...], count: int = 1) -> None:
        """Add a task, or with a `count` of -1 remove one."""
        self.tasks += count
        for name, amount in amounts_of(spec).items():
            self.amounts[name] += count * amount
        self.ports[spec.port] += count
        if not self.ports[spec.port]:
            del self.ports[spec.port]
        for device in devices:
            self.devices[device] += count

    def copy(self) -> Held:
        """Return a copy that changes independently."""
        other = Held()
        other.tasks = self.tasks
        other.amounts, other.ports, other.devices = self.amounts.copy(), self.ports.copy(), self.devices.copy()
        return other


class Holdings(SecondaryIndex[int | None, int]):
    """The index of the tasks that hold room, by node, with their totals.

    The totals need the revisions, which are not in place while the tasks are restored. So they are added up at their first use.
    """

    def __init__(self, tasks: Table[int, Task], spec_of: Callable[[Task], WorkloadSpec]) -> None:
        super().__init__(lambda task: task.node if task.holds_room else None)
        self._tasks = tasks
        self._spec_of = spec_of
        self._totals: defaultdict[int | str, Held] | None = None
        tasks.add_index(self)

    def held(self, where: int | str) -> Held:
        """Return what is held on a node (an id), or in a queue (a name) without its descendants. It must not be changed."""
        if self._totals is None:
            self._totals = defaultdict(Held)
            for task in self._tasks:
                self._count(task, 1)
        return self._totals.get(where) or Held()

    def row_changed(self, key: int, old: Record | None, new: Record | None) -> None:
        if old is not None and new is not None and self.by(old) == self.by(new):
            return  # a task's revision and GPUs stay the same while it is on a node
        super().row_changed(key, old, new)
        self._count(old, -1)
        self._count(new, 1)

    def adopt(self, other: SecondaryIndex[int | None, int]) -> None:
        super().adopt(other)
        self._totals = None

    def _count(self, task: Record | None, count: int) -> None:
        if self._totals is not None and isinstance(task, Task) and task.holds_room:
            spec = self._spec_of(task)
            for where in (task.node, spec.queue or DEFAULT_QUEUE):
                self._totals[where].add(spec, task.devices, count)
                if not self._totals[where].tasks:
                    del self._totals[where]
