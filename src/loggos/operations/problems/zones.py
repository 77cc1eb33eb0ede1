"""Finds what would not survive the loss of one zone. It judges where replicas are assigned: outages are other problems."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cache
from typing import Final

from loggos.base.plurals import counted
from loggos.files.context import paced
from loggos.fleet.api.workload_rows import WorkloadRows
from loggos.operations.problems.grouping import Found, outages
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.stored_data import BlockCensus, min_in_sync
from loggos.operations.problems.wording import named_link
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.table_rows import PartitionRow

_QUORUM: Final = "zone_risk_quorum"


class ZoneRisks:
    """The checks for a cluster whose nodes have these `zones`. They find nothing with fewer than two zones."""

    def __init__(self, zones: Mapping[int, str]) -> None:
        self._count = len(set(zones.values()))
        self._zones = zones if self._count > 1 else {}

    def _worst_loss(self, nodes: Collection[int]) -> tuple[str, int]:
        """Return the zone that has most of `nodes`, and how many are outside it. A node without a zone is outside all."""
        inside = Counter(sorted(self._zones[node] for node in nodes if node in self._zones))
        zone, count = inside.most_common(1)[0] if inside else ("", 0)
        return zone, len(nodes) - count

    def _only_zone(self, nodes: Iterable[int]) -> str:
        zone, left = self._worst_loss(list(nodes))
        return "" if left else zone

    def of_quorum(self, voters: Collection[int]) -> Iterator[Found]:
        """Yield a problem if the voters outside some zone are no majority."""
        zone, left = self._worst_loss(voters)
        if zone and 2 * left <= len(voters):
            cause = f"That zone has {len(voters) - left} of {counted(len(voters), 'voter')}, so the others are no majority"
            step = "Add a voter in a third zone, and add" if self._count == 2 else "Add"
            remedy = f"{step} or remove voters until each zone has fewer than half: see `loggos members --help`"
            yield Found(problem(_QUORUM, "", f"The cluster would stop without zone {zone}", cause, remedy, "/members"))

    async def of_partitions(self, topics: Topics) -> list[Found]:
        """Return a problem for each topic that would lose a partition, or fall below min.insync.replicas."""
        if not self._zones:
            return []
        worst_loss = cache(self._worst_loss)
        minimums: dict[tuple[bytes, int], int] = {}
        affected: dict[str, list[PartitionRow]] = {}
        async for row in paced(topics.partitions.walk()):
            if (topic := topics.topics.get(row.topic)) is None:
                continue
            if (key := (row.topic, row.leader)) not in minimums:
                minimums[key] = 1 if topic.is_internal else min_in_sync(topics, topic, row.leader)
            if worst_loss(row.assigned)[1] < min(minimums[key], len(row.assigned)):  # as the broker caps it
                affected.setdefault(topic.name, []).append(row)
        return [
            self._of_topic(name, min(rows, key=lambda row: worst_loss(row.assigned)[1]), len(rows))
            async for name, rows in paced(affected.items())
        ]

    def _of_topic(self, name: str, worst: PartitionRow, count: int) -> Found:
        zone, left = self._worst_loss(worst.assigned)
        what = f"Topic {name} has {counted(count, 'partition')} that would not survive the loss of a zone"
        effect = f"{counted(left, 'replica')}, which is too few for acks=all" if left else "no replica"
        cause = f"Without zone {zone}, `{name}/{worst.number}` would have {effect}"
        remedy = "Give it replicas in more zones with `kafka-reassign-partitions.sh`"
        remedy += ", or lower its min.insync.replicas" if left else ""
        found = problem("zone_risk_partitions", name, what, cause, remedy, named_link("topics", name))
        return Found(found, (_QUORUM,) if left and self._count == 2 else ())  # a third zone cures both

    def of_blocks(self, census: BlockCensus) -> Iterator[Found]:
        """Yield a problem if some blocks have all their replicas in one zone."""
        if not self._zones:
            return
        confined = {key: zone for key in census if (zone := self._only_zone(key[0]))}
        if not confined:
            return
        what = f"{counted(sum(census[key] for key in confined), 'block')} would not survive the loss of a zone"
        cause = f"All replicas are in zone {' or in zone '.join(sorted(set(confined.values())))}"
        if any(factor == 1 for _, factor, _ in confined):
            remedy = "Raise the replication factor of the files that have only one replica: `loggos fs setrep 3 PATH`"
        else:
            remedy = "Copying is automatic, if another zone has a block store with space. `loggos fs nodes` lists them"
        yield Found(problem("zone_risk_blocks", "", what, cause, remedy, "/storage"))

    def of_service(self, rows: WorkloadRows) -> Iterator[Found]:
        """Yield a problem if a service runs in one zone, unless it has a single replica that another zone could start."""
        if not self._zones or not rows.is_service or rows.spec.is_temporary:
            return
        placed = [task.node for task in rows.tasks if task.is_active and task.node]
        if not (zone := self._only_zone(placed)):
            return
        if all(self._zones.get(node) == zone for node in rows.open_nodes()):
            cause = "No node in another zone can run it"
            remedy = "Relax its `constraints`, or add a node that meets them in another zone"
        elif len(placed) > 1 and rows.workload.replicas > 1:  # a rollout briefly doubles a single replica
            cause = f"All its {len(placed)} replicas run there, so it would be down until they have started elsewhere"
            remedy = 'Set `spread = "zone"` (or "region") in its fleet file, and check that another zone has free resources'
        else:
            return
        what = f"Service {rows.name} would stop without zone {zone}"
        closed = [node.node for node in rows.nodes if not node.is_open]
        causes = (*outages(closed, "agent"), *(f"maintenance:{node}" for node in closed))
        yield Found(problem("zone_risk_service", rows.name, what, cause, remedy, named_link("services", rows.name)), causes)
