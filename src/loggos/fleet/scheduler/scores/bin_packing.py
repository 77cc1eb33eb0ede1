"""The classic scores of vector bin packing: first fit, best fit, worst fit, spread and dot product.

Source for the dot product: Panigrahy et al., "Heuristics for Vector Bin Packing", 2011.
"""

from __future__ import annotations

from loggos.fleet.scheduler.node_state import Devices, FreeResources, NodeState
from loggos.fleet.scheduler.scores.score import Potential, Score
from loggos.fleet.scheduler.shapes import TaskShape
from loggos.fleet.scheduler.specs import DEVICE_MILLI


class FirstFit(Score):
    """A scoring function that gives all placements the same cost, so a task goes to the lowest-numbered node that fits it."""

    name = "first_fit"

    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return a cost of 0 for every placement, so that the task goes to the lowest-numbered node on which it fits."""
        return 0.0


class BestFit(Score):
    """A scoring function that packs tasks tightly: it prefers the node with the least free resources after a task is placed.

    To make resources comparable, each is measured as a fraction of its largest capacity on any node.
    """

    name = "best_fit"

    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return the sum of the node's free resources after the placement, each as a fraction of the largest node's capacity."""
        amounts, gpus = bin_.free.minus(shape, devices)
        left = sum([free / whole for free, whole in zip(amounts, self.scale, strict=False)])
        return round(left + sum(gpus) / self.device_scale, 12)


class WorstFit(BestFit):
    """A scoring function that spreads tasks out: it prefers the node with the most free resources after a task is placed."""

    name = "worst_fit"

    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return the negated best-fit cost, so that the node with the most free resources after the placement wins."""
        return -super().cost(bin_, shape, devices)


class Spread(Potential):
    """A scoring function that spreads tasks over nodes by their size, by minimizing the sum of squared resource utilizations."""

    name = "spread"

    def potential(self, bin_: NodeState, free: FreeResources) -> float:
        """Return the sum of the squared utilizations of each resource of the node `bin_`, if `free` were its free resources.

        Lower is better. All GPUs of the node together weigh as much as one other resource, such as memory.
        """
        used = sum(
            ((whole - left) / whole) ** 2 for whole, left in zip(bin_.capacity.amounts, free.amounts, strict=True) if whole
        )
        return used + sum((1 - left / DEVICE_MILLI) ** 2 for left in free.devices) / max(1, len(free.devices))


class DotProduct(Score):
    """A scoring function that prefers the node whose free resources have the largest dot product with a task's request.

    A task that needs much of one resource thus goes to a node that has much of it free.
    """

    name = "dot_product"

    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return the negated dot product of a task's resource request `shape` and the free resources of the node `bin_`.

        Each resource is divided by its largest capacity on any node. The node with the lowest result gets the task.
        """
        amounts, gpus = bin_.free
        product = sum(amounts[index] * amount / self.scale[index] ** 2 for index, amount in shape.needs)
        taken = len(devices) * shape.gpu_milli
        return -round(product + taken * sum(gpus) / self.device_scale**2, 12)
