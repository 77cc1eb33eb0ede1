"""Whether the services still fit after the loss of any one node, as the scheduler would place them.

Batch tasks are left out, because they end. So are replicas that are stopping, or are about to be replaced.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from loggos.fleet.placement.tables import Tables
from loggos.fleet.placement.view import POLICY, ClusterView
from loggos.fleet.scheduler.scheduler import Scheduler
from loggos.fleet.table_rows import FleetNode, Task, TaskState
from loggos.fleet.workloads import Kind


class NodeLoss(msgspec.Struct, frozen=True):
    """What would happen without `node`, or with all nodes if that is 0. Replicas are counted by service."""

    node: int
    fits: bool
    unplaced: dict[str, int]  # the replicas that would find no node
    evicted: dict[str, int]  # the replicas that would have to stop for ones of higher priority


def fit_without_each_node(tables: Tables, replicas: Mapping[str, int] | None = None) -> list[NodeLoss]:
    """Return the outcome with all usable nodes, followed by the outcome without each of them.

    `replicas` replaces the number of replicas of the services that it names, for example by a forecast. A node that is
    unavailable for a while, as in maintenance, counts as usable.
    """
    nodes = sorted((node for node in tables.nodes if node.is_live and not node.is_draining), key=lambda node: node.node)
    tasks = _wanted_replicas(tables, replicas or {})
    outcomes = []
    for lost in (0, *(node.node for node in nodes)):
        left = {node.node: FleetNode(node.node, node.epoch, node.offer, is_live=True) for node in nodes if node.node != lost}
        moved = tuple(
            task if task.node in left else replace(task, state=TaskState.PENDING, node=0, devices=())
            for task in tasks
            if not task.wanted_node or task.wanted_node in left
        )
        outcomes.append(_outcome(lost, replace(tables, nodes=tuple(left.values()), tasks=moved)))
    return outcomes


def _wanted_replicas(tables: Tables, replicas: Mapping[str, int]) -> list[Task]:
    services = {revision.workload for revision in tables.revisions if revision.spec.kind is Kind.SERVICE}
    staying = [task for task in tables.tasks if task.workload in services and task.state <= TaskState.RUNNING]
    pinned = {(revision.workload, revision.number) for revision in tables.revisions if revision.spec.is_on_every_node}
    staying = [
        task if (task.workload, task.revision) in pinned else replace(task, wanted_node=0, failed_on=()) for task in staying
    ]
    replaced = {task.replaces for task in staying}
    by_service: dict[str, list[Task]] = {}
    for task in sorted(staying, key=lambda task: (-task.revision, task.id)):
        if task.id not in replaced:
            by_service.setdefault(task.workload, []).append(task)
    last_id = max((task.id for task in tables.tasks), default=0)
    wanted: list[Task] = []
    for name, tasks in by_service.items():
        count = len(tasks) if tasks[0].wanted_node else replicas.get(name, len(tasks))
        wanted += tasks[:count]
        for _ in range(count - len(tasks)):
            last_id += 1
            wanted.append(Task(last_id, name, tasks[0].revision, term=0))
    return wanted


def _outcome(lost: int, tables: Tables) -> NodeLoss:
    cluster = ClusterView(tables)
    plan = Scheduler.of(cluster.view, POLICY).step((), 0.0)
    evicted = Counter(cluster.row(one.task).workload for one in plan.evicted)
    unplaced: Counter[str] = Counter()
    for pending in plan.pending:
        unplaced[cluster.groups[pending.job].spec.name] += pending.tasks
    return NodeLoss(lost, not unplaced and not evicted, dict(unplaced), dict(evicted))
