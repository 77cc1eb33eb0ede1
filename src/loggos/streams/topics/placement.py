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

    Replicas and leaders are spread evenly, and a partition's replicas are in different racks if there are enough. `racks` has the
    rack of every node, and `replica_counts` its current number of replicas. A node that is `down` gets a replica only where the
    others are too few, and is never the preferred leader, as with Apache Kafka's StripedReplicaPlacer.
    """
    assert 0 < replication_factor <= len(racks)
    load = Counter({node: replica_counts.get(node, 0) for node in racks})
    leads: Counter[int] = Counter()
    placed = []
    for _ in range(partitions):
        chosen: list[int] = []
        while len(chosen) < replication_factor:
            taken = Counter(racks[node] for node in chosen)
            free = [node for node in racks if node not in chosen]
            chosen.append(min(free, key=lambda node: (node in down, taken[racks[node]], load[node], leads[node], node)))
            load[chosen[-1]] += 1
        first = min(chosen, key=lambda node: (node in down, leads[node], chosen.index(node)))
        leads[first] += 1
        placed.append((first, *[node for node in chosen if node != first]))
    return placed


def count_replicas(assignment: Sequence[tuple[int, ...]]) -> Counter[int]:
    """Return the number of replicas on each node."""
    return Counter(node for nodes in assignment for node in nodes)
