"""Task shapes: what a task requires of a single node. Tasks of one shape are interchangeable, so they share a node ranking.

Requirements on the placement of other tasks (affinity and spread) are not part of a shape: see topology.py.
"""

from __future__ import annotations

from dataclasses import dataclass

from loggos.fleet.scheduler.specs import DEVICE_MILLI, Constraint, Node


@dataclass(frozen=True, slots=True)
class TaskShape:
    """A task's resource request, node constraints and tolerations.

    `needs` holds sorted (resource index, positive amount) pairs. `totals` holds the same by name, with GPUs in thousandths as
    "gpu_milli".
    """

    needs: tuple[tuple[int, int], ...]
    gpus: int
    gpu_milli: int
    constraints: tuple[Constraint, ...]
    tolerates: tuple[str, ...]
    totals: tuple[tuple[str, int], ...]
    number: int  # unique within its fleet, from 0

    @property
    def shares_device(self) -> bool:
        """Whether the task takes a fraction of one GPU."""
        return self.gpus == 1 and self.gpu_milli < DEVICE_MILLI

    def may_use(self, node: Node) -> bool:
        """Return whether the node is uncordoned and its labels and taints admit this task, regardless of free resources."""
        return (
            node.open
            and all(taint in self.tolerates for taint in node.taints)
            and all(constraint.holds(node.labels) for constraint in self.constraints)
        )
