"""GPU packing, which keeps whole devices and whole GPU nodes free for the tasks that need them.

A task that shares a GPU goes to the fullest device that fits. A task with whole GPUs goes to the node with the fewest left. A
task without GPUs goes to the node with the fewest free GPUs, so that it takes no CPU that GPU tasks would need.
"""

from __future__ import annotations

from loggos.fleet.scheduler.node_state import Devices, NodeState
from loggos.fleet.scheduler.scores.score import Score
from loggos.fleet.scheduler.shapes import TaskShape


class GpuPacking(Score):
    """A best-fit scoring function for GPUs, which keeps whole GPUs and whole GPU nodes free for the tasks that need them."""

    name = "gpu_packing"

    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return the cost of a placement, which is lower the less it leaves free.

        What is left on the chosen GPUs weighs most, then the node's other GPUs, then its other resources.
        """
        amounts, gpus = bin_.free
        cpu_left = sum(free / whole for free, whole in zip(amounts, self.scale, strict=False)) * 1e-3
        if not shape.gpus:
            return round(sum(gpus) + cpu_left, 9)
        left_there = sum(gpus[number] for number in devices) - len(devices) * shape.gpu_milli
        return round(left_there * 100 + sum(gpus) / 100 + cpu_left, 9)
