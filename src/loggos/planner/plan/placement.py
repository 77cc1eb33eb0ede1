"""Places partition replicas evenly across nodes and zones, and reassigns as few as possible when the nodes change.

The replicas of a partition are on different nodes, and no zone holds more of them than necessary. Within that constraint, zones
get replicas in proportion to their node count, and the nodes of a zone differ by at most one replica. Placement is deterministic,
and fast enough for a million replicas.

The initial spread uses the wrap-around rule of McNaughton, Scheduling with deadlines and loss functions (1959). Reassignment
relies on a counting argument: if one node has more partitions than another, it has one that the other lacks.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from loggos.base.errors import InputError
from loggos.planner.maths import checks

Replicas = NDArray[np.int32]
LEADER_PASSES: Final = 3  # passes after which leaders are balanced in practice; changing a leader moves no data


class Placement(NamedTuple):
    """An assignment of partition replicas to nodes.

    `replicas[p]` lists the nodes of partition p, preferred leader first. `zone_of[n]` is node n's zone.
    """

    replicas: Replicas
    zone_of: tuple[int, ...]

    @property
    def per_node(self) -> NDArray[np.int64]:
        """The number of replicas on each node."""
        return np.bincount(self.replicas.ravel(), minlength=len(self.zone_of))

    @property
    def leaders(self) -> NDArray[np.int64]:
        """The number of partitions that each node leads."""
        return np.bincount(self.replicas[:, 0], minlength=len(self.zone_of))


class Reassignment(NamedTuple):
    """The assignment of replicas to nodes after nodes were added or removed, with the number of replicas that moved."""

    placement: Placement
    moved: int


def zone_shares(total: int, capacities: Sequence[int], nodes: Sequence[int], held: Sequence[int]) -> list[int]:
    """Divide `total` replicas among zones in proportion to their numbers of `nodes`, and return the count for each zone.

    No zone gets more than its entry in `capacities`. The remainder from rounding goes to the zones that already hold (`held`) the
    most above their share, which minimises moves.
    """
    shares = [0] * len(nodes)
    open_zones = [zone for zone, size in enumerate(nodes) if size]
    left = total
    while left:
        assert open_zones, "the caller checked that all replicas fit"
        size = sum(nodes[zone] for zone in open_zones)
        full = [zone for zone in open_zones if left * nodes[zone] > capacities[zone] * size]
        if not full:
            for zone in open_zones:
                shares[zone] = left * nodes[zone] // size
            missing = left - sum(shares[zone] for zone in open_zones)
            # No zone here overflows: its exact share is within its capacity, and it was rounded down.
            uneven = [zone for zone in open_zones if left * nodes[zone] % size]
            order = sorted(uneven, key=lambda zone: (shares[zone] - held[zone], -(left * nodes[zone] % size), zone))
            for zone in order[:missing]:
                shares[zone] += 1
            break
        for zone in full:
            shares[zone] = capacities[zone]
            left -= capacities[zone]
        open_zones = [zone for zone in open_zones if zone not in full]
    assert sum(shares) == total
    return shares


def per_zone_max(replication: int, nodes: Sequence[int]) -> int:
    """Return the lowest limit on one partition's replicas per zone that still lets all `replication` replicas be placed.

    `nodes` holds the number of nodes in each zone. Raises InputError if there are fewer nodes than replicas.
    """
    for limit in range(1, replication + 1):
        if sum(min(limit, size) for size in nodes) >= replication:
            return limit
    raise InputError(f"{replication} replicas need {replication} nodes, and there are {sum(nodes)}: add nodes or replicate less")


def place_replicas(partitions: int, replication: int, zone_of: Sequence[int]) -> Placement:
    """Assign the replicas of all partitions to nodes from scratch, evenly across nodes and zones.

    `zone_of[n]` is node n's zone, from 0. Raises InputError if there are fewer nodes than the replication factor.
    """
    checks.count("partitions", partitions)
    checks.count("replication", replication)
    members = [[node for node, zone in enumerate(zone_of) if zone == number] for number in range(max(zone_of) + 1)]
    zone_limit = per_zone_max(replication, [len(nodes) for nodes in members])
    # A zone that takes several replicas of a partition is split into that many subzones, which take one each.
    subzones = [nodes[first::zone_limit] for nodes in members for first in range(zone_limit) if nodes[first::zone_limit]]
    sizes = [len(subzone) for subzone in subzones]
    shares = zone_shares(partitions * replication, [partitions] * len(subzones), sizes, [0] * len(subzones))
    partition_of_replica: list[NDArray[np.int32]] = []
    node_of_replica: list[NDArray[np.int32]] = []
    assigned = 0
    for number, (subzone, share) in enumerate(zip(subzones, shares, strict=True), 1):
        indices = np.arange(share)
        cycles, within_cycle = np.divmod(indices, len(subzone))
        # Each cycle through the subzone's nodes is rotated differently, so that any two nodes share few partitions.
        rotated = (within_cycle + cycles * number) % len(subzone)
        node_of_replica.append(np.array(subzone, dtype=np.int32)[rotated])
        partition_of_replica.append(((assigned + indices) % partitions).astype(np.int32))
        assigned += share
    order = np.argsort(np.concatenate(partition_of_replica), kind="stable")
    replicas = np.concatenate(node_of_replica)[order].reshape(partitions, replication)
    placed = balance_leaders(Placement(replicas, tuple(zone_of)))
    # The subzones of a zone can differ in size by one node, which leaves an imbalance to correct.
    return placed if zone_limit == 1 else reassign(placed, zone_of).placement


def balance_leaders(placement: Placement) -> Placement:
    """Return `placement` with each partition's replicas reordered so that the preferred leaders are spread evenly over the nodes.

    The first replica is the preferred leader, as in Kafka. No data moves.
    """
    led = [0] * len(placement.zone_of)
    rows: list[list[int]] = placement.replicas.tolist()
    for row in rows:
        first = min(range(len(row)), key=lambda index: (led[row[index]], row[index]))
        row[0], row[first] = row[first], row[0]
        led[row[0]] += 1
    for _ in range(LEADER_PASSES):
        for row in rows:
            least = min(range(len(row)), key=lambda index: (led[row[index]], index))
            if led[row[least]] + 1 < led[row[0]]:
                led[row[0]] -= 1
                row[0], row[least] = row[least], row[0]
                led[row[0]] += 1
    return Placement(np.array(rows, dtype=np.int32), placement.zone_of)


def reassign(placement: Placement, zone_of: Sequence[int], removed: Sequence[int] = ()) -> Reassignment:
    """Rebalance partition replicas after nodes were added or `removed`, and return the placement and the number of moves.

    `zone_of` gives each node's zone, with added nodes at the end. To keep the moves few, replicas leave only nodes that hold more
    than an even share, and zones that hold too many of one partition. Raises InputError if fewer nodes than replicas remain.
    """
    assert tuple(zone_of[: len(placement.zone_of)]) == placement.zone_of, "a node keeps its number and its zone"
    reassigner = _Reassigner(placement, tuple(zone_of), tuple(sorted(removed)))
    reassigner.separate_crowded()
    for across_zones in (True, False):
        for node in range(len(zone_of)):
            reassigner.move_surplus(node, across_zones)
    rebalanced = Placement(np.array(reassigner.rows, dtype=np.int32), tuple(zone_of))
    return Reassignment(balance_leaders(rebalanced), reassigner.moved)


class _Reassigner:
    """A helper that moves partition replicas between nodes until they are spread evenly, and counts the moves."""

    def __init__(self, placement: Placement, zone_of: tuple[int, ...], removed: tuple[int, ...]) -> None:
        self.zone_of = zone_of
        self.moved = 0
        self.rows: list[list[int]] = placement.replicas.tolist()
        self.holds: list[dict[int, None]] = [{} for _ in zone_of]
        for partition, row in enumerate(self.rows):
            for node in row:
                self.holds[node][partition] = None
        is_present = np.ones(len(zone_of), dtype=bool)
        is_present[list(removed)] = False
        zones = range(max(zone_of) + 1)
        self.members = [[node for node in range(len(zone_of)) if zone_of[node] == zone and is_present[node]] for zone in zones]
        sizes = [len(nodes) for nodes in self.members]
        partitions, replication = placement.replicas.shape
        self.zone_limit = per_zone_max(replication, sizes)
        capacities = [partitions * min(self.zone_limit, size) for size in sizes]
        held = [sum(len(self.holds[node]) for node in range(len(zone_of)) if zone_of[node] == zone) for zone in zones]
        self.zone_target = zone_shares(partitions * replication, capacities, sizes, held)
        self.zone_held = held
        self.target = [0] * len(zone_of)
        for zone, nodes in enumerate(self.members):
            fullest = sorted(nodes, key=lambda node: (-len(self.holds[node]), node))
            for index, node in enumerate(fullest):
                self.target[node] = self.zone_target[zone] // len(nodes) + (index < self.zone_target[zone] % len(nodes))

    def surplus(self, node: int) -> int:
        """Return how many replicas a node holds above its even share. It is negative if the node holds fewer."""
        return len(self.holds[node]) - self.target[node]

    def has_surplus(self, node: int, across_zones: bool) -> bool:
        """Return whether a node holds more replicas than its even share. With `across_zones`, its whole zone must do so too."""
        zone = self.zone_of[node]
        return self.surplus(node) > 0 and (not across_zones or self.zone_held[zone] > self.zone_target[zone])

    def separate_crowded(self) -> None:
        """Move replicas out of any zone that holds more replicas of the same partition than an even spread would put there."""
        zones = np.sort(np.array(self.zone_of)[np.array(self.rows)], axis=1)
        crowded = (zones[:, self.zone_limit :] == zones[:, : -self.zone_limit]).any(axis=1)
        for partition in np.flatnonzero(crowded).tolist():
            for zone in dict.fromkeys(self.zone_of[node] for node in self.rows[partition]):
                for _ in range(self.in_zone(partition, zone) - self.zone_limit):
                    sources = [node for node in self.rows[partition] if self.zone_of[node] == zone]
                    free = [other for other in range(len(self.members)) if self.in_zone(partition, other) < self.zone_limit]
                    targets = [node for other in free for node in self.members[other] if partition not in self.holds[node]]
                    self.move(partition, max(sources, key=self.surplus), min(targets, key=self.surplus))

    def move_surplus(self, node: int, across_zones: bool) -> None:
        """Move the replicas that a node holds above its target count to nodes that are below theirs.

        The receiving nodes are in other zones if `across_zones` is set, and otherwise in the node's own zone.
        """
        own_zone = self.zone_of[node]
        if not self.has_surplus(node, across_zones):
            return
        crowded = {partition: self.in_zone(partition, own_zone) > self.zone_limit for partition in self.holds[node]}
        for partition in sorted(crowded, key=lambda partition: (not crowded[partition], partition)):
            if not self.has_surplus(node, across_zones):
                return
            to = self.find_target(partition, own_zone, across_zones)
            if to is not None:
                self.move(partition, node, to)

    def find_target(self, partition: int, own_zone: int, across_zones: bool) -> int | None:
        """Return the node to move a replica of `partition` to: the one furthest below its even share that does not hold it yet.

        The node is in another zone if `across_zones` is set, and otherwise in `own_zone`. Returns None if there is no such node.
        """
        zones = [own_zone]
        if across_zones:
            lacking = [zone for zone in range(len(self.members)) if self.zone_held[zone] < self.zone_target[zone]]
            zones = [zone for zone in lacking if self.in_zone(partition, zone) < self.zone_limit]
        best = None
        neediest = 0
        for zone in zones:
            for node in self.members[zone]:
                if self.surplus(node) < neediest and partition not in self.holds[node]:
                    best = node
                    neediest = self.surplus(node)
        return best

    def in_zone(self, partition: int, zone: int) -> int:
        """Return how many replicas of a partition are in a zone."""
        return sum(self.zone_of[node] == zone for node in self.rows[partition])

    def move(self, partition: int, node: int, to: int) -> None:
        """Move a partition's replica from `node` to the node `to`, and update the replica counts of nodes and zones."""
        row = self.rows[partition]
        row[row.index(node)] = to
        del self.holds[node][partition]
        self.holds[to][partition] = None
        self.zone_held[self.zone_of[node]] -= 1
        self.zone_held[self.zone_of[to]] += 1
        self.moved += 1
