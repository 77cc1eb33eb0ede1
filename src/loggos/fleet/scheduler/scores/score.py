"""The interfaces of scoring functions.

A score depends on only one node, so a cost stays valid until that node changes and candidates.py can cache it. Amounts are
normalized by the largest capacity of any node (`Fleet.scale`).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, ClassVar

from loggos.fleet.scheduler.node_state import Devices, FreeResources, NodeState
from loggos.fleet.scheduler.shapes import TaskShape
from loggos.fleet.scheduler.specs import DEVICE_MILLI

if TYPE_CHECKING:
    from loggos.fleet.scheduler.fleet import Fleet


class Score(ABC):
    """A scoring function, which gives each feasible placement of a task a cost.

    The lowest cost wins. Ties go to the lowest node number, and then to the fullest GPU.
    """

    name: ClassVar[str]

    def __init__(self) -> None:
        self.scale: tuple[int, ...] = ()
        self.device_scale = DEVICE_MILLI

    def prepare(self, fleet: Fleet) -> None:
        """Read the largest capacity of any node for each resource, which this scoring function uses to normalize amounts.

        The scheduler calls this before it scores all nodes, which it also does whenever a larger node has joined.
        """
        self.scale = tuple(fleet.scale)
        self.device_scale = fleet.devices_max * DEVICE_MILLI

    @abstractmethod
    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return the cost of placing a task with the requirements `shape` on the GPUs `devices` of the node `bin_`.

        The task is known to fit there. Lower is better.
        """


class Potential(Score):
    """A scoring function that rates each node's state with a number, its potential. A placement costs the increase in it.

    Placements keep the sum over all nodes low, and rebalancing makes only moves that lower it, so rebalancing terminates.
    """

    @abstractmethod
    def potential(self, bin_: NodeState, free: FreeResources) -> float:
        """Rate the node `bin_` as if it had the free resources `free`. Lower is better, and a placement costs the increase."""

    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return how much the rating of the node `bin_` (its `potential`) rises if the task is placed on the GPUs `devices`."""
        return round(self.potential(bin_, bin_.free.minus(shape, devices)) - self.potential(bin_, bin_.free), 9)
