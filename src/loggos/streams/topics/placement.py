"""Which nodes get the replicas of a topic's partitions. Pure."""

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
    """The nodes of each partition, its first leader in front: each node gets about as many as the others, and leads as many;
    replicas are in different racks if there are enough. `racks` has the rack of every node, and `had` its number of replicas.

    A node that is `down` gets a replica only where the others are too few, and is never the first leader, as with Apache Kafka's
    StripedReplicaPlacer."""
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
    """How many replicas each node has."""
    return Counter(node for nodes in assignment for node in nodes)
