"""Orders the revisions that serve an application's visitors at the same time, for the proxy (balance/proxy/rollout.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from loggos.fleet.table_rows import TaskState, Workload

if TYPE_CHECKING:
    from loggos.fleet.tables import FleetTables


def serving_revisions(tables: FleetTables, workload: Workload) -> dict[int, int]:
    """Return the revisions of a service's replicas, each with the one that it counts as, or nothing if all count as one.

    They are in the order in which they were rolled out, which after a revert is not that of their numbers.
    """
    tasks = [task for task in tables.open_tasks_of(workload.name) if task.state in (TaskState.RUNNING, TaskState.DRAINING)]
    spec = tables.spec_of(workload)
    if not spec.application or not spec.routes or all(task.revision == tasks[0].revision for task in tasks):
        return {}
    tasks.sort(key=lambda task: (task.revision == workload.revision, task.id), reverse=True)
    rows = [tables.revisions[workload.name, number] for number in dict.fromkeys(task.revision for task in tasks)]
    counted = {row.number: next(each.number for each in rows if row.stands_for(each)) for row in reversed(rows)}
    return counted if len(set(counted.values())) > 1 else {}
