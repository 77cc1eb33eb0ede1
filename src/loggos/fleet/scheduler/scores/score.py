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
    """Gives each feasible placement a cost. The lowest wins, and ties go to the lowest node number and the fullest device."""

    name: ClassVar[str]

    def __init__(self) -> None:
        self.scale: tuple[int, ...] = ()
        self.device_scale = DEVICE_MILLI

    def prepare(self, fleet: Fleet) -> None:
        """Update the normalization for `fleet`. It is called before all nodes are scored, including after every new epoch."""
        self.scale = tuple(fleet.scale)
        self.device_scale = fleet.devices_max * DEVICE_MILLI

    @abstractmethod
    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        """Return the cost of placing a task of this `shape` on `devices` of the node `bin_`, where it is known to fit."""


class Potential(Score):
    """A score whose cost is the increase in a function of the node's state, its potential.

    Placements keep the fleet's total potential low and moves can only lower it, so rebalancing terminates.
    """

    @abstractmethod
    def potential(self, bin_: NodeState, free: FreeResources) -> float:
        """Return the potential that the node `bin_` would have with the free resources `free`."""

    def cost(self, bin_: NodeState, shape: TaskShape, devices: Devices) -> float:
        return round(self.potential(bin_, bin_.free.minus(shape, devices)) - self.potential(bin_, bin_.free), 9)
