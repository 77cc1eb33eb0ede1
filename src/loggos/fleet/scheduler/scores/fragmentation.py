"""Workload-aware scores, which measure how much of a node's free GPU capacity typical tasks could still use.

- `fgd` is fragmentation gradient descent. A node's fragmentation is the expected free GPU share that a task drawn from the
  workload cannot use. A placement costs the fragmentation that it adds. Source: Weng et al., "Beware of Fragmentation: Scheduling
  GPU-Sharing Workloads with Fragmentation Gradient Descent", USENIX ATC 2023, section 3.
- `fill` is the GPU share that would be allocated if the node were filled with tasks of one class, averaged over the classes. fgd
  asks whether one more task fits and fill asks how many, so fill notices when CPUs run out before GPUs.
- `fgd_fill` is the sum of both. It packs best on the production trace in docs/guides/fleet.md.

Classes without GPUs are ignored, because they can use no GPU share on any node.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from loggos.base.limits import FLEET_MEMO_MAX, FLEET_MIX_CLASSES_MAX
from loggos.fleet.scheduler.node_state import Amounts, Devices, FreeResources, NodeState
from loggos.fleet.scheduler.scores.score import Potential
from loggos.fleet.scheduler.shapes import TaskShape
from loggos.fleet.scheduler.specs import DEVICE_MILLI, Node

Demand = tuple[int, int]  # the number of devices, and the milli of each


class Class(NamedTuple):
    """One class of tasks in a workload: their `shape`, and their relative frequency as `weight`."""

    shape: TaskShape
    weight: float


class Slots(NamedTuple):
    """What a node's free devices offer to one GPU demand: how many tasks fit, and how much GPU share is usable."""

    tasks: int
    usable_milli: int


class Fragmentation(Potential):
    """The potential of all three scores: the negated weighted sum of usable (fgd) and fillable (fill) GPU share."""

    usable_weight = 0.0
    fill_weight = 0.0

    def __init__(self, workload: Sequence[Class]) -> None:
        super().__init__()
        total = sum(task_class.weight for task_class in workload) or 1.0
        most_frequent = sorted(workload, key=lambda task_class: (-task_class.weight, task_class.shape.number))[
            :FLEET_MIX_CLASSES_MAX
        ]
        self._classes = [Class(shape, weight / total) for shape, weight in most_frequent if shape.gpus]
        self._by_kind: dict[int, list[tuple[Demand, list[Class]]]] = {}
        self._memo: dict[tuple[int, Amounts, Devices], float] = {}
        self._slots: dict[tuple[Demand, Devices], Slots] = {}

    def potential(self, bin_: NodeState, free: FreeResources) -> float:
        if not free.devices:
            return 0.0
        key = (bin_.kind, free.amounts, tuple(sorted(free.devices)))
        value = self._memo.get(key)
        if value is None:
            if len(self._memo) >= FLEET_MEMO_MAX:
                self._memo.clear()
                self._slots.clear()
            value = self._memo[key] = -sum(
                self._useful_milli(free.amounts, classes, self._slots_for(demand, key[2]))
                for demand, classes in self._classes_by_demand(bin_)
            )
        return value

    def _classes_by_demand(self, bin_: NodeState) -> list[tuple[Demand, list[Class]]]:
        """Return the classes that may run on this kind of node, grouped by GPU demand."""
        groups = self._by_kind.get(bin_.kind)
        if groups is None:
            by_demand: dict[Demand, list[Class]] = {}
            uncordoned = Node(bin_.node.name, {}, 0, bin_.node.labels, bin_.node.taints)
            for task_class in self._classes:
                if task_class.shape.may_use(uncordoned):
                    by_demand.setdefault((task_class.shape.gpus, task_class.shape.gpu_milli), []).append(task_class)
            groups = self._by_kind[bin_.kind] = list(by_demand.items())
        return groups

    def _slots_for(self, demand: Demand, devices: Devices) -> Slots:
        slots = self._slots.get((demand, devices))
        if slots is None:
            gpus, milli = demand
            if milli < DEVICE_MILLI:
                slots = Slots(sum(free // milli for free in devices), sum(free for free in devices if free >= milli))
            else:
                whole = devices.count(DEVICE_MILLI)
                slots = Slots(whole // gpus, whole * DEVICE_MILLI if whole >= gpus else 0)
            self._slots[demand, devices] = slots
        return slots

    def _useful_milli(self, amounts: Amounts, classes: Sequence[Class], slots: Slots) -> float:
        if not slots.tasks:
            return 0.0
        useful = 0.0
        for shape, weight in classes:
            tasks = slots.tasks
            for index, amount in shape.needs:
                if amounts[index] < tasks * amount:
                    tasks = amounts[index] // amount
            if tasks:
                filled = tasks * shape.gpus * shape.gpu_milli
                useful += weight * (self.usable_weight * slots.usable_milli + self.fill_weight * filled)
        return useful


class FragmentationGradient(Fragmentation):
    """Fragmentation gradient descent: prefers the placement that leaves the least GPU share unusable for `workload`."""

    name = "fgd"
    usable_weight = 1.0

    def fragments_milli(self, bin_: NodeState) -> float:
        """Return the node's fragmentation: the free GPU share that a task of the workload cannot use on average, in milli."""
        return sum(bin_.free.devices) + self.potential(bin_, bin_.free)


class Fill(Fragmentation):
    """Prefers the placement that least reduces the GPU share that tasks of the workload could still fill."""

    name = "fill"
    fill_weight = 1.0


class FragmentationFill(Fragmentation):
    """The sum of the fgd and fill scores."""

    name = "fgd_fill"
    usable_weight = 1.0
    fill_weight = 1.0
