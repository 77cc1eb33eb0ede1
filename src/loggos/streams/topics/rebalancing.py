"""Decides which partitions to move when nodes join and leave the cluster. This module does no I/O.

*Repairs* come first: they replace the replicas of nodes that are draining or gone, and add those that a partition lacks. When
none is left and all brokers are up, *balancing* makes moves that each lower the first of these measures that they change:

1. how crowded each partition's replicas are in zones, and then in racks;
2. the sum of the squares of the brokers' replica counts;
3. the same for their counts of preferred leaders.

The measures cannot fall for ever, so balancing ends and never oscillates. They do not depend on which brokers are live, so a
restart moves nothing. Balancing leaves a partition alone if a user has assigned its replicas.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple

from loggos.base.state_machine import Command
from loggos.streams.topics.changes import MovePartition
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.node_removal import RestartAbandoned, is_abandoned
from loggos.streams.topics.placement import crowding
from loggos.streams.topics.table_rows import PartitionRow

PARTITION_MOVES_MAX: Final = 8  # partitions that the rebalancer copies at a time, so that clients keep most of the bandwidth
REBALANCE_PAUSE_MS: Final = 250  # between two rounds of the rebalancer
REBALANCE_PARTITIONS_PER_MS: Final = 5  # the pause grows with the partitions, because a round reads them all

Nodes = tuple[int, ...]


class BrokerLayout(NamedTuple):
    """The input to replica rebalancing that says which brokers may hold replicas, and in which racks they are.

    `racks` has the rack of each broker that stays in the cluster, whether it is live or not. `must_replace` lists the draining
    nodes whose replicas may not be dropped, even if no broker is left to take them.
    """

    racks: Mapping[int, str]
    must_replace: frozenset[int] = frozenset()


class MovePlan:
    """A planner for one round of partition reassignments, which replace missing replicas and balance the brokers.

    Each decision assumes that the reassignments in progress, and the earlier ones of this round, succeed.
    """

    def __init__(self, topics: Topics, layout: BrokerLayout) -> None:
        self._topics = topics
        self._layout = layout
        self._racks = layout.racks
        self._live = sorted([broker.node for broker in topics.brokers if broker.node in layout.racks and not broker.is_draining])
        self._load = Counter([node for row in topics.partitions for node in row.assigned])
        self._leads = Counter([row.replicas[0] for row in topics.partitions])

    def moves(self) -> Sequence[Command]:
        """Return the partition reassignments to start next, so that at most PARTITION_MOVES_MAX partitions are being copied.

        Those that replace missing or departing replicas come first. Others, which balance the brokers, are returned only if there
        are none of those and all brokers are up. Partitions whose last copy was given up are restarted before any move.
        """
        if self._live and any(map(is_abandoned, self._topics.partitions)):
            return [RestartAbandoned(tuple(self._live))]
        moving = [row for row in self._topics.partitions if row.is_reassigning]
        resting = [row for row in self._topics.partitions if not row.is_reassigning]
        # A move that waits for a broker to return must not hold up the others.
        copying = [row for row in moving if self._topics.has_leader(row) and set(row.adding) & set(self._live)]
        budget = max(PARTITION_MOVES_MAX - len(copying), 0)
        redirected = islice(self._plan(moving, self.repaired), PARTITION_MOVES_MAX)
        repairs = list(chain(redirected, islice(self._plan(resting, self.repaired), budget)))
        if repairs or len(self._live) < len(self._racks):
            return repairs
        # Partitions with few replicas go first, because only a move can shift their leadership.
        movable = sorted(filter(self._is_movable, resting), key=lambda row: len(row.replicas))
        spare = max(budget - PARTITION_MOVES_MAX // 2, 0)  # so that slow moves for balance never hold up a repair
        copies = list(islice(self._plan(movable, self._better_replicas), spare))
        return copies if copies or copying else list(islice(self._plan(movable, self._better_leader), budget))

    def _plan(self, rows: Sequence[PartitionRow], decide: Callable[[PartitionRow], Nodes]) -> Iterator[MovePartition]:
        for row in rows:
            nodes = decide(row)
            if nodes != row.assigned:
                self._load.subtract(row.assigned)
                self._load.update(nodes)
                self._leads[row.replicas[0]] -= 1
                self._leads[nodes[0]] += 1
                yield MovePartition(row.topic, row.number, row.epoch, nodes)

    # --- repairs ----------------------------------------------------------------------------------------------------------------

    def repaired(self, row: PartitionRow) -> Nodes:
        """Return the nodes that should hold the partition `row`, with live brokers in place of those that leave the cluster.

        Brokers are also added until the replication factor is reached. A departing node may stay in the result if no broker can
        replace it yet.
        """
        unwanted = [node for node in row.assigned if node not in self._racks]
        if any(node not in self._racks for node in row.removing):  # a drain does not wait for a target that went down
            unwanted += [node for node in row.adding if node in self._racks and node not in self._live]
        if not (unwanted or row.wanted_replicas) or not self._topics.has_leader(row):
            return row.assigned
        nodes = list(row.assigned)
        free = [node for node in self._live if node not in nodes]
        while free and (unwanted or len(nodes) < row.replication_factor):
            kept = [node for node in nodes if node not in unwanted]
            best = min(free, key=lambda node: (self._crowding([*kept, node]), self._load[node], node))
            free.remove(best)
            if unwanted:
                nodes[nodes.index(unwanted.pop(0))] = best
            else:
                nodes.append(best)
        return self._reduced(row, nodes)

    def _reduced(self, row: PartitionRow, nodes: Sequence[int]) -> Nodes:
        """Return `nodes`, the planned replicas of the partition `row`, without the departing nodes that no broker can replace.

        That lowers the number of replicas. So a departing node that holds one is kept unless every remaining broker is a planned
        replica, those are live and none lags, and the operator has accepted a lower replication factor.
        """
        staying = [node for node in nodes if node in self._racks]
        has_every_broker = bool(staying) and len(staying) == len(self._racks)
        # Otherwise the smaller ISR could stop acks=all writes, or be a single disk.
        is_healthy = all(node in self._live and (node in row.in_sync or node not in row.replicas) for node in staying)
        # The operator has not chosen the replication factor of applications' logs, so it follows the cluster's size.
        must_replace = frozenset() if self._topics.topics[row.topic].holds_logs else self._layout.must_replace
        dropped = set(nodes) - must_replace if has_every_broker and is_healthy else set()
        if staying and not row.removing:
            dropped.update(row.adding)  # these replicas were additional, so the partition loses none
        return tuple([node for node in nodes if node in self._racks or node not in dropped])

    # --- balancing --------------------------------------------------------------------------------------------------------------

    def _is_movable(self, row: PartitionRow) -> bool:
        is_healthy = len(row.isr) == len(row.replicas) and self._topics.has_leader(row)
        return is_healthy and not row.is_pinned and all(node in self._racks for node in row.replicas)

    def _crowding(self, nodes: Sequence[int]) -> tuple[int, int]:
        return crowding([self._racks[node] for node in nodes])

    def _better_replicas(self, row: PartitionRow) -> Nodes:
        """Return the replica nodes of the partition `row`, with one replica moved if that improves rack spread or broker balance.
        """
        load = self._load
        racks = self._racks
        best = row.replicas
        best_score = None
        for target in [node for node in self._live if node not in row.replicas]:
            for source in reversed(row.replicas):  # on a tie, the preferred leader stays
                load_change = load[target] + 1 - load[source]
                if load_change >= 0 and racks[source] == racks[target]:
                    continue
                best_score = best_score or (self._crowding(row.replicas), 0)
                nodes = tuple([target if node == source else node for node in row.replicas])
                if (score := (self._crowding(nodes), load_change)) < best_score:
                    best = nodes
                    best_score = score
        return best

    def _better_leader(self, row: PartitionRow) -> Nodes:
        """Return the replica list of the partition `row`, reordered if that spreads preferred leadership more evenly.

        The broker that is preferred leader of the fewest partitions moves to the front, if it has at least two fewer than the
        first.
        """
        best = min(row.replicas, key=self._leads.__getitem__)
        if self._leads[row.replicas[0]] - self._leads[best] < 2:
            return row.replicas
        return (best, *[node for node in row.replicas if node != best])


class Rebalancer:
    """Decides when the controller plans partition reassignments. It limits their rate, because planning reads all partitions.

    `layout()` returns the brokers and their racks, or None if the members have never changed, and then nothing is moved.
    """

    def __init__(self, topics: Topics, layout: Callable[[], BrokerLayout | None]) -> None:
        self._topics = topics
        self._layout = layout
        self._due_ms = 0

    def steps(self, cluster_ms: int) -> tuple[Sequence[Command], int | None]:
        """Return the log commands for the next partition reassignments, and the time at which to call this again.

        That time is on the cluster's replicated clock, like the current time `cluster_ms`. It is None if no call is needed until
        the metadata changes.
        """
        layout = self._layout()
        if layout is None:
            return [], None
        if cluster_ms < self._due_ms:
            return [], self._due_ms
        self._due_ms = cluster_ms + REBALANCE_PAUSE_MS + len(self._topics.partitions) // REBALANCE_PARTITIONS_PER_MS
        moves = MovePlan(self._topics, layout).moves()
        return moves, self._due_ms if moves else None
