"""Chooses the nodes for the replicas of new partitions. This module does no I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Mapping, Sequence


def place_replicas(
    partitions: int,
    replication_factor: int,
    racks: Mapping[int, str],
    replica_counts: Mapping[int, int],
    down: Container[int] = (),
) -> list[tuple[int, ...]]:
    """Return the nodes of each partition, with the preferred leader first.

    Replicas and leaders are spread evenly, and a partition's replicas are in different zones and racks if there are enough.
    `racks` has the rack of every node, as "zone/rack", and `replica_counts` its current number of replicas. A node that is `down`
    gets a replica only where the others are too few, and is never the preferred leader, as with Apache Kafka's
    StripedReplicaPlacer.
    """
    assert 0 < replication_factor <= len(racks)
    load = Counter({node: replica_counts.get(node, 0) for node in racks})
    zones = {node: _zone_of(rack) for node, rack in racks.items()}
    leads: Counter[int] = Counter()
    placed = []
    for _ in range(partitions):
        chosen: list[int] = []
        while len(chosen) < replication_factor:
            in_zone = [zones[node] for node in chosen].count
            in_rack = [racks[node] for node in chosen].count
            free = [node for node in racks if node not in chosen]
            ranked = [(node in down, in_zone(zones[node]), in_rack(racks[node]), load[node], leads[node], node) for node in free]
            chosen.append(min(ranked)[-1])
            load[chosen[-1]] += 1
        first = min(chosen, key=lambda node: (node in down, leads[node], chosen.index(node)))
        leads[first] += 1
        placed.append((first, *[node for node in chosen if node != first]))
    return placed


def _zone_of(rack: str) -> str:
    return rack.rpartition("/")[0]


def crowding(racks: Sequence[str]) -> tuple[int, int]:
    """Return two scores for a partition whose replicas are in `racks` ("zone/rack"): how they cluster in zones, and in racks.

    Each is the sum of the squared replica counts per zone or rack, so lower means better spread.
    """
    zones = [_zone_of(rack) for rack in racks]
    return sum(map(zones.count, zones)), sum(map(racks.count, racks))


def count_replicas(partitions: Mapping[tuple[int, ...], int]) -> Counter[int]:
    """Return the number of replicas on each node, given the number of partitions for each tuple of nodes."""
    replicas: Counter[int] = Counter()
    for nodes, count in partitions.items():
        for node in nodes:
            replicas[node] += count
    return replicas
