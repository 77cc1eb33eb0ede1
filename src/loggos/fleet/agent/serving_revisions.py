"""Which revisions of an application's service its visitors may have seen: for the proxy, and for a replica's assets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from loggos.fleet.state.applications import ReleaseState
from loggos.fleet.state.table_rows import Task, TaskState, Workload
from loggos.protocols.routes import split_route

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables

ASSETS_MS: Final = 24 * 3_600_000  # after a release's end, within which a replica that starts gets its assets
DISK_SHARE: Final = 10  # the assets may take a replica's `disk` divided by this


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


def asset_keys(tables: FleetTables, workload: Workload, wall_ms: int) -> dict[int, str]:
    """Return a key for each revision whose assets the proxies keep, beginning with the latest.

    A key has the revision's time, because the numbers start again when an application is created again.
    """
    spec = tables.spec_of(workload)
    if not spec.application or not spec.routes or spec.drops_assets or workload.is_removed:
        return {}
    rows = [tables.revisions[workload.name, each] for each in _recent_revisions(tables, workload.name, spec.application, wall_ms)]
    keys = {row.number: f"{row.number}@{row.wall_ms}" for row in rows}
    for number in sorted({task.revision for task in tables.open_tasks_of(workload.name)} - keys.keys()):  # as after `scale`
        if twin := next(filter(tables.revisions[workload.name, number].stands_for, rows), None):
            keys[number] = keys[twin.number]
    return keys


def asset_options(tables: FleetTables, task: Task, wall_ms: int) -> dict[str, object]:
    """Return the options of fleet/code/assets.py's `carry_assets` for a task, or none if it gets no assets."""
    spec = tables.spec_of(task)
    if not spec.application or spec.drops_assets or all(split_route(route).port for route in spec.routes):
        return {}
    revisions: dict[object, int] = {(spec.code, task.revision if spec.build else 0): task.revision}  # by what gives equal files
    for number in _recent_revisions(tables, task.workload, spec.application, wall_ms):
        other = tables.revisions[task.workload, number].spec
        if other.code is not None:
            revisions.setdefault((other.code, number if other.build else 0), number)
    if len(revisions) == 1:
        return {}
    disk_bytes = spec.resources.disk_mib << 20
    limit = {"bytes_max": disk_bytes // DISK_SHARE} if disk_bytes else {}
    return {"revisions": list(revisions.values())[1:], "folders": spec.asset_folders, **limit}


def _recent_revisions(tables: FleetTables, workload: str, application: str, wall_ms: int) -> list[int]:
    """Return a workload's revisions in the releases that may have served within ASSETS_MS, beginning with the latest."""
    revisions = []
    replaced_ms = wall_ms  # when the next release that succeeded was done
    for release in reversed(tables.releases_of(application)):
        number = dict(release.members).get(workload)
        has_failed = release.state is ReleaseState.FAILED
        has_rolled = bool(release.fallback) if has_failed and release.run else release.state >= ReleaseState.ROLLING
        if number and has_rolled and wall_ms - (release.ended_wall_ms if has_failed else replaced_ms) <= ASSETS_MS:
            revisions.append(number)
            if tables.revisions[workload, number].spec.drops_assets:  # what it has withdrawn must not return
                break
        if release.state is ReleaseState.DONE:
            replaced_ms = release.ended_wall_ms
    return revisions
