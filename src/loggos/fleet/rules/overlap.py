"""How many replicas of a rollout are tried at once, and which of them get visitors. docs/decisions/releases.md has the reasons.

1. The controller creates one replica. Once that runs, its agent works out for how many the nodes and the databases can spare
   room and connections, and stores that number in the replica's row (agent/overlap.py).
2. The controller creates the others at once if the service has a route, and otherwise when one has passed its trial.
3. Until one has passed, the others are *held back*: they are tried, but proxies, pools and relays send them nothing.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.constraints import candidate_nodes
from loggos.fleet.rules.room import Room
from loggos.fleet.rules.trials import healthy_ms
from loggos.fleet.state.table_rows import RolloutState, Task, TaskState, Workload

if TYPE_CHECKING:
    from loggos.fleet.managed.views import DatabaseView
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.tables import FleetTables

# An overlap takes only one part in this many of what is spare. Other rollouts and fail-overs need some too, and a revision may
# open more connections than its predecessor.
PARTS: Final = 2
_DATABASE_NAME: Final = re.compile(r"DATABASE|POSTGRES|PGHOST|MYSQL|MARIADB|DB_(URL|URI|HOST|DSN)")  # of a variable
_DATABASE_URL: Final = re.compile(r"\b(postgres|postgis|mysql|mariadb)[\w+]*://")


def may_overlap(spec: WorkloadSpec) -> bool:
    """Return whether Loggos chooses how many of a service's replicas are replaced at once."""
    is_tied = spec.is_exclusive or spec.volumes or spec.is_on_every_node
    return not is_tied and not spec.surge and healthy_ms(spec) > 0


def of_rollout(tables: FleetTables, workload: Workload) -> list[Task]:
    """Return the active replicas that the latest rollout has placed, oldest first."""
    return [task for task in tables.open_tasks_of(workload.name) if task.is_active and task.token > workload.rollout_index]


def has_passed(tables: FleetTables, task: Task) -> bool:
    """Return whether a replica of this task's revision has passed its trial."""
    return any(each.revision == task.revision and not each.is_on_trial for each in tables.open_tasks_of(task.workload))


def held_back(tables: FleetTables, service: str) -> set[int]:
    """Return the ids of the replicas that get no requests, because their revision awaits its first verdict.

    One replica of that revision serves, or as many as there are proven ones missing.
    """
    tasks = tables.open_tasks_of(service)
    proven = [task for task in tasks if not task.is_on_trial]
    held: set[int] = set()
    for revision in {task.revision for task in tasks} - {task.revision for task in proven}:
        if may_overlap(tables.revisions[service, revision].spec):
            missing = tables.workloads[service].replicas - sum(_may_serve(tables, task) for task in proven)
            # A draining replica keeps its place, or another would serve while a failed revision is being stopped.
            placed = (task for task in tasks if task.revision == revision and task.state <= TaskState.DRAINING)
            in_turn = sorted(placed, key=lambda task: not tables.is_visible(task))
            held.update(task.id for task in in_turn[max(missing, 1) :])
    return held


def _may_serve(tables: FleetTables, task: Task) -> bool:
    """A replica outlives its agent, so a silent node is no reason to let in another."""
    node = tables.nodes.get(task.node)
    return task.is_published and not task.is_orphaned and node is not None and not node.is_gone


def decides_overlap(tables: FleetTables, task: Task) -> bool:
    """Return whether a replica is the latest of a rollout that has more to replace, and whose overlap is not decided."""
    workload = tables.workloads[task.workload]
    if workload.rollout not in (RolloutState.ROLLING, RolloutState.REVERTING) or not may_overlap(tables.spec_of(workload)):
        return False
    placed = of_rollout(tables, workload)
    active = sum(each.is_active for each in tables.open_tasks_of(workload.name))
    has_more = len(placed) < min(workload.replicas, active)
    return has_more and placed[-1:] == [task] and not any(each.overlap for each in placed)


def limited_databases(tables: FleetTables, spec: WorkloadSpec) -> list[str]:
    """Return the databases in a service's `uses` whose connections can run out."""
    used = map(tables.spec_of, filter(None, map(tables.workloads.get, spec.uses)))
    return [each.name for each in used if managed_of(each).connections_max(each)]


def further_replicas(tables: FleetTables, workload: Workload, views: Mapping[str, DatabaseView]) -> int:
    """Return how many replicas a rollout may start beside its first one. `views` has the status of the databases, by name."""
    spec = tables.spec_of(workload)
    databases = limited_databases(tables, spec)
    if not databases and _names_database(spec):
        return 0  # It is not one of the fleet, so its connections are unknown.
    by_room = Room(tables).take_up_to(PARTS * workload.replicas, spec, candidate_nodes(tables.nodes, spec)) // PARTS
    by_connections = (_connectable(tables, workload, views.get(name)) for name in databases)
    return min(workload.replicas - 1, by_room, *by_connections)


def _names_database(spec: WorkloadSpec) -> bool:
    names = (*dict(spec.environment), *(secret.variable or secret.name for secret in spec.secrets))
    texts = (*dict(spec.environment).values(), *spec.command)
    return any(_DATABASE_NAME.search(name.upper()) for name in names) or any(map(_DATABASE_URL.search, texts))


def _connectable(tables: FleetTables, workload: Workload, view: DatabaseView | None) -> int:
    """Return for how many further replicas a database has connections, or 0 if that is unknown.

    All its users may be rolling out, so each gets the same share of its replicas, after one extra replica for each.
    """
    activity = view.activity if view else None
    if view is None or activity is None or activity.connections is None or activity.connections_max is None:
        return 0
    per_replica = {workload.name: 1} | {user.service: max(user.per_replica, 1) for user in view.connections}
    spare = activity.connections_max - activity.connections - sum(per_replica.values())
    users = filter(None, map(tables.workloads.get, per_replica))
    wanted = sum(per_replica[user.name] * max(user.replicas - 1, 0) for user in users)
    return max((workload.replicas - 1) * spare // (PARTS * max(wanted, 1)), 0)
