"""Records on the replicated log how users' backup commands and drills (trial restores of a database) have ended.

Each repository of backups, which is named by its `location`, has one `Status` among the cluster's settings. A failure in it is
shown as a problem until a later success of the same step.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.backups.records.drills import Drill, after_drill
from loggos.backups.records.records import decoded_rows
from loggos.backups.records.schedule import SCHEDULE, STATUS, Result, Status, Step, recorded, row_name
from loggos.base.state_machine import CommandRejectedError

if TYPE_CHECKING:
    from loggos.runtime.running_node import RunningNode

UNSCHEDULED_MAX: Final = 32  # statuses without a schedule, so that mistyped URLs never crowd out those of schedules
_ATTEMPTS: Final = 5  # of a compare-and-set


async def record_result(node: RunningNode, location: str, step: Step, result: Result) -> None:
    """Record how a user's command has ended. Raises the same errors as `Proposer.propose`."""
    if step is not Step.BACKUP and not any(each.location == location for each in node.backups.machine.backups):
        return  # the repository is another cluster's
    status = _status_of(node, location)
    ends_problem = step in status.failures or (step is Step.BACKUP and status.manual_warning)
    if step is Step.VERIFY or result.error or result.warning or ends_problem:
        await _change(node, location, lambda status: recorded(status, step, result, node.env.clock.wall_ms()))


async def record_drill(node: RunningNode, location: str, database: str, drill: Drill) -> None:
    """Record a drill that a user has run on one of this cluster's backups. Raises the same errors as `Proposer.propose`."""
    drill = replace(drill, wall_ms=node.env.clock.wall_ms())
    for destination in node.backups.destinations():
        is_own_backup = destination.status.location == location and any(row.name == drill.backup for row in destination.backups)
        if is_own_backup and database in destination.databases:
            await _change(node, location, lambda status: replace(status, drills=after_drill(status.drills, database, drill)))


def _status_of(node: RunningNode, location: str) -> Status:
    statuses = decoded_rows(node.settings.machine, STATUS, Status)
    return next((each for each in statuses if each.location == location), Status(location=location))


async def _change(node: RunningNode, location: str, change: Callable[[Status], Status], attempts: int = _ATTEMPTS) -> None:
    """Apply `change` to a repository's status by compare-and-set. To add a status, drop the oldest unscheduled one if need be."""
    settings = node.settings
    name = row_name(location)
    row = settings.machine.rows.get((STATUS, name))
    status = change(_status_of(node, location))
    unscheduled = [each for each in settings.machine.of(STATUS) if (SCHEDULE, each.name) not in settings.machine.rows]
    try:
        if row is None and len(unscheduled) >= UNSCHEDULED_MAX:
            oldest = min(unscheduled, key=lambda each: each.version)
            await settings.remove(STATUS, oldest.name, oldest.version)
        await settings.put(STATUS, name, status, expected=row.version if row else 0)
    except CommandRejectedError:
        if attempts == 1:
            raise
        await _change(node, location, change, attempts - 1)
