"""Decides whether the cluster can spare a node for a restart or for maintenance. This module does no I/O.

An obstacle that ends when another node returns or catches up is a *reason* to wait. One that follows from the cluster's size or a
replication factor is a *warning*, because waiting would never end.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from loggos.base.plurals import counted
from loggos.files.blocks import placement
from loggos.files.blocks.table_rows import Block, DataNodes
from loggos.fleet.rules.volumes import replicas_down
from loggos.fleet.state.tables import FleetTables
from loggos.node.membership.messages import MemberStatus
from loggos.streams.topics.broker_settings import topic_defaults
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.settings import settings_of
from loggos.streams.topics.table_rows import PartitionRow


def in_sync_minimum(topics: Topics, row: PartitionRow) -> tuple[int, int]:
    """Return the in-sync replicas that a partition of an existing topic needs for acks=all, and its min.insync.replicas."""
    defaults = {tuple(topic_defaults(topics.broker_settings, node)) for node in row.replicas}
    configured = max(settings_of((*each, *topics.topics[row.topic].settings)).min_insync_replicas for each in defaults)
    return min(configured, len(row.replicas) - len(row.adding)), configured  # as the broker caps it


class SpareCheck:
    """An accumulator of what would be unavailable without `node`. The nodes in `absent` are stopping or disconnected."""

    def __init__(self, node: int, absent: Collection[int] = ()) -> None:
        self._node = node
        self._leaving = {node, *absent}
        # Both are keyed by whether waiting cures the obstacle, and by the template of its sentence.
        self._counts = Counter[tuple[bool, str]]()
        self._examples: dict[tuple[bool, str], str] = {}

    @property
    def reasons(self) -> list[str]:
        """Why the node should not stop yet, in sentences. The list is empty if the cluster can spare it."""
        return [self._sentence(key) for key in self._counts if key[0]]

    @property
    def warnings(self) -> list[str]:
        """What is unavailable whenever the node stops, in sentences."""
        return [self._sentence(key) for key in self._counts if not key[0]]

    def _sentence(self, key: tuple[bool, str]) -> str:
        count = self._counts[key]
        example = f"such as {self._examples[key]}" if count > 1 else self._examples[key]
        what = key[1].format(partitions=f"{counted(count, 'partition')} ({example})", blocks=counted(count, "file block"))
        return f"without node {self._node}, {what}"

    def _add(self, template: str, example: str = "", *, is_curable: bool) -> None:
        self._counts[is_curable, template] += 1
        self._examples.setdefault((is_curable, template), example)

    def add_members(self, members: Sequence[MemberStatus]) -> None:
        """Check that a majority of caught-up voters remains. `members` is the leader's view."""
        voters = [each for each in members if each.is_voter]
        if not any(each.node == self._node and each.is_connected for each in voters):
            return
        others = [each for each in voters if each.node != self._node]
        unfit = [str(each.node) for each in others if each.is_caught_up is False or each.node in self._leaving]
        if 2 * len(others) <= len(voters):
            self._add(f"the cluster is unavailable, because it has only {counted(len(voters), 'voter')}", is_curable=False)
        elif 2 * (len(others) - len(unfit)) <= len(voters):
            noun = "nodes" if len(unfit) > 1 else "node"
            cause = f"{noun} {', '.join(unfit)} must be running and caught up first"
            self._add(f"no majority of the voters remains: {cause}", is_curable=True)

    def add_failed_runners(self, nodes: Collection[int]) -> None:
        """Check that the other nodes can take tasks, so that a release whose runner fails stops at the first machine."""
        if self._node not in nodes:  # otherwise the restart may be the repair
            for node in sorted(set(nodes) - self._leaving):
                advice = f"node {node} must be able to run tasks first: see `loggos restart` on its machine"
                self._add(f"its tasks may have no place: {advice}", is_curable=True)

    def add_volumes(self, fleet: FleetTables) -> None:
        """Check that no service with volumes would have a second replica down (F16)."""
        for task in fleet.tasks_on(self._node):
            if not task.volumes or not task.is_published or not fleet.is_visible(task):
                continue
            name = task.workload
            others = [each for each in fleet.open_tasks_of(name) if each.volumes and each.node != self._node]
            if replicas_down(fleet, fleet.workloads[name]) or any(each.node in self._leaving for each in others):
                self._add(f"a second replica of {name} would be down: see `loggos fleet why {name}`", is_curable=True)
            elif not others:
                self._add(f"{name} is unavailable, because its volume is on that machine", is_curable=False)

    def add_partition(self, topics: Topics, row: PartitionRow) -> None:
        """Check that a partition keeps a leader, and enough in-sync replicas for acks=all."""
        topic = topics.topics.get(row.topic)
        in_sync = {replica.node for replica in row.isr if topics.is_replica_live(replica)}
        if topic is None or self._node not in in_sync:
            return
        remaining = len(in_sync - self._leaving)
        if remaining >= in_sync_minimum(topics, row)[0]:
            return
        is_curable = remaining < len(row.replicas) - 1
        effect = "fall below min.insync.replicas" if remaining else "have no in-sync replica"
        cause = "the other replicas must be in sync first" if is_curable else "the replication factor is too low"
        template = f"{{partitions}} would {effect}: {cause}"
        self._add(template, f"{topic.name}-{row.number}", is_curable=is_curable)

    def add_block(self, stores: DataNodes, block: Block) -> None:
        """Check that a block keeps a live replica."""
        live = placement.live_holders(block, stores)
        if not block.length or self._node not in live or not self._leaving.issuperset(live):
            return
        has_target = any(store.accepts_replicas and store.node != self._node for store in stores)
        is_curable = len(block.holders) > 1 or (block.target_replication > 1 and has_target)
        cause = "the other replicas must return or be copied first" if is_curable else "no other node stores the data"
        self._add(f"{{blocks}} would have no live replica: {cause}", is_curable=is_curable)
