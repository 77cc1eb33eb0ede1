"""What the fleet's tables say about logs: whose a task's output is, and for how long it is kept."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from loggos.fleet.logs.entries import Query
from loggos.fleet.runner.interface import LogSource
from loggos.fleet.specs.workloads import LogRetention, WorkloadSpec
from loggos.fleet.state.applications import scope_of
from loggos.fleet.state.table_rows import Task

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables

DEFAULT_RETENTION: Final = LogRetention(keep_ms=7 * 24 * 3_600_000, size_mib=1_024)


def retention_of(tables: FleetTables, application: str) -> LogRetention:
    """Return the setting of the file that was applied last. A revert does not change it, since that could delete logs."""
    row = tables.applications.get(application)
    own = row.logs if row and row.logs else DEFAULT_RETENTION
    return LogRetention(own.keep_ms or DEFAULT_RETENTION.keep_ms, own.size_mib or DEFAULT_RETENTION.size_mib)


def query_of(tables: FleetTables, application: str) -> Query:
    """Return the query for all entries of an application. Raises KeyError if it does not exist."""
    return Query(application=application, first_task=tables.applications[application].first_task)


def source_of(tables: FleetTables, task: Task, spec: WorkloadSpec) -> LogSource:
    """Return the label of a task's output. A command that a user waits for loses no line."""
    application = spec.application
    if application not in tables.applications or scope_of(spec.name) != application or spec.session is not None:
        return LogSource(workload=spec.name)
    retention = retention_of(tables, application)
    release = _release_of(tables, application, task)
    return LogSource(application, spec.name, release, retention.keep_ms, retention.size_mib << 20, not spec.is_temporary)


def _release_of(tables: FleetTables, name: str, task: Task) -> int:
    """Return the release whose command a task is, or else the one that gives its workload the task's revision."""
    application = tables.applications[name]
    latest_first = tables.releases_of(name)[::-1]
    for release in latest_first:
        if task.run and release.run == task.run:
            return release.number
    with_revision = [release.number for release in latest_first if (task.workload, task.revision) in release.members]
    for number in application.current, application.good:
        if number in with_revision:
            return number
    if with_revision:
        return with_revision[0]
    return application.current or application.pending


def _may_have_written(task: Task, query: Query) -> bool:
    """Return whether a task's life overlaps the time of a query."""
    if task.created_wall_ms * 1000 >= query.until_us:
        return False
    if task.holds_room or not task.exit:
        return True
    has_ended_before = 0 < task.exit.wall_ms * 1000 < query.since_us
    return not has_ended_before


def known_tasks(tables: FleetTables, query: Query) -> list[Task]:
    """Return the tasks of a query that have rows, have had a node, and may have written within its time."""
    names = [query.workload] if query.workload else [workload.name for workload in tables.workloads_of(query.application)]
    tasks = [task for name in names for task in tables.tasks_of(name) if task.node and query.task in (0, task.id)]
    tasks = [task for task in tasks if _may_have_written(task, query)]
    return [task for task in tasks if query.workload or tables.spec_of(task).session is None]
