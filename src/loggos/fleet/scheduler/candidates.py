"""Finds the lowest-cost node for a task without scoring every node for every task.

A `CandidateHeap` holds (cost, node, GPUs) for one task shape (a set of resource and node requirements) and one scoring function.
Before each query it rescores only the nodes that changed since the last query. Outdated entries are recognized by the node's
version, and dropped when they reach the top. So 10,000 equal tasks cost one evaluation of every node, and then about one each.
Ties go to the lowest node number, and then to the fullest GPU.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from operator import attrgetter
from typing import NamedTuple

from loggos.fleet.scheduler.fleet import Fleet
from loggos.fleet.scheduler.node_state import Devices, FreeResources, NodeState
from loggos.fleet.scheduler.scores.score import Score
from loggos.fleet.scheduler.shapes import TaskShape

NodeFilter = Callable[[NodeState, Devices], bool]  # a test beyond the shape: topology or a reservation


def both(first: NodeFilter | None, second: NodeFilter) -> NodeFilter:
    """Return a filter that allows the placements that both filters allow."""
    if first is None:
        return second
    return lambda node_state, devices: first(node_state, devices) and second(node_state, devices)


class NodeChoice(NamedTuple):
    """A possible placement of a task: a node, GPUs on it, and a cost by which placements sort, cheapest first.

    `version` is the node's change counter when the cost was computed, so that an outdated cost can be detected.
    """

    cost: float
    number: int
    devices: Devices
    version: int


cost_of = attrgetter("cost")  # among one node's choices, `min` then keeps the first: the fullest device


class CandidateHeap:
    """The nodes that fit tasks with one set of requirements (`shape`), ordered by the cost that a scoring function gives them."""

    def __init__(self, fleet: Fleet, shape: TaskShape, score: Score) -> None:
        self.fleet = fleet
        self.shape = shape
        self.score = score
        self._heap: list[NodeChoice] = []
        self._cursor = -1
        self._epoch = -1

    def best(self, accept: NodeFilter | None = None) -> tuple[NodeState, NodeChoice] | None:
        """Return the cheapest placement for a task, as (node, chosen GPUs and cost), or None if no node fits.

        The cost comes from the scheduler's scoring function. Only placements that the filter `accept` allows are considered.
        """
        found = self.ranked(1, accept)
        return found[0] if found else None

    def ranked(self, count: int, accept: NodeFilter | None = None) -> list[tuple[NodeState, NodeChoice]]:
        """Return the `count` cheapest placements for a task, or fewer, each on a different node, as (node, chosen GPUs and cost).

        The cost comes from the scheduler's scoring function. Only placements that the filter `accept` allows are considered.
        """
        self._refresh()
        heap = self._heap
        nodes = self.fleet.node_states
        found: list[tuple[NodeState, NodeChoice]] = []
        popped: list[NodeChoice] = []
        while heap and len(found) < count:
            choice = heap[0]
            node_state = nodes[choice.number]
            if node_state is None or node_state.version != choice.version:
                heapq.heappop(heap)
                continue
            if accept is None or accept(node_state, choice.devices):
                found.append((node_state, choice))
            elif accept is not None and self.shape.gpus:
                other = self._best_accepted(node_state, accept)
                if other:
                    found.append((node_state, other))
            if len(found) < count:
                popped.append(heapq.heappop(heap))
        for choice in popped:
            heapq.heappush(heap, choice)
        found.sort(key=lambda pair: pair[1])
        return found

    def accepted(self, accept: NodeFilter | None) -> list[tuple[NodeState, NodeChoice]]:
        """Return the cheapest placement on every node that fits a task and that the filter `accept` allows, in no order."""
        self._refresh()
        nodes = self.fleet.node_states
        found = []
        for choice in self._heap:
            node_state = nodes[choice.number]
            if node_state is None or node_state.version != choice.version:
                continue
            if accept is None or accept(node_state, choice.devices):
                found.append((node_state, choice))
            elif self.shape.gpus:
                other = self._best_accepted(node_state, accept)
                if other:
                    found.append((node_state, other))
        return found

    def _best_accepted(self, node_state: NodeState, accept: NodeFilter) -> NodeChoice | None:
        """Return the best-scoring choice of GPUs for a task on this node among those that the filter `accept` allows, or None."""
        options = [devices for devices in node_state.free.device_options(self.shape) if accept(node_state, devices)]
        return min((self._choice(node_state, devices) for devices in options), key=cost_of, default=None)

    def _refresh(self) -> None:
        fleet = self.fleet
        changed = fleet.changes_since(self._cursor) if self._epoch == fleet.epoch else None
        if changed is None or len(changed) > len(fleet.by_name) or len(self._heap) > 4 * len(fleet.node_states):
            self.score.prepare(fleet)
            self._heap = self._score_all_nodes()
            heapq.heapify(self._heap)
        else:
            for number in dict.fromkeys(changed):
                node_state = fleet.node_states[number]
                choice = self._score_node(node_state) if node_state is not None else None
                if choice is not None:
                    heapq.heappush(self._heap, choice)
        self._cursor = fleet.cursor
        self._epoch = fleet.epoch

    def _score_all_nodes(self) -> list[NodeChoice]:
        """Return a task's best-scoring placement on each node that fits it and is not cordoned.

        To save time, identical nodes with equal free resources are scored only once.
        """
        alike: dict[tuple[int, FreeResources], NodeChoice | None] = {}
        heap = []
        for node_state in self.fleet.nodes():
            if node_state.node.open:
                key = (node_state.kind, node_state.free)
                if key not in alike:
                    alike[key] = self._score_node(node_state)
                choice = alike[key]
                if choice is not None:
                    heap.append(NodeChoice(choice.cost, node_state.number, choice.devices, node_state.version))
        return heap

    def _score_node(self, node_state: NodeState) -> NodeChoice | None:
        options = node_state.free.device_options(self.shape)
        if not options or not self.shape.may_use(node_state.node):
            return None
        if len(options) == 1:
            return self._choice(node_state, options[0])
        return min([self._choice(node_state, devices) for devices in options], key=cost_of)

    def _choice(self, node_state: NodeState, devices: Devices) -> NodeChoice:
        return NodeChoice(self.score.cost(node_state, self.shape, devices), node_state.number, devices, node_state.version)
