"""A node's view of the backups, schedules and statuses, and its record of how users' backup commands have ended."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar, cast

import msgspec
from msgspec.structs import replace

from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.commands import FLEET
from loggos.node.state_machine_registry import StateMachineRegistry
from loggos.operations.backup.drills import Drill, after_drill, drilled_databases
from loggos.operations.backup.rehearsal import is_rehearsal
from loggos.operations.backup.schedule import SCHEDULE, STATUS, Result, Schedule, Status, Step, recorded, row_name
from loggos.operations.backup.schedule_health import Destination, destinations
from loggos.operations.backup.state_machine import BACKUPS, BackupsStateMachine
from loggos.operations.backup.tail import is_interim
from loggos.operations.settings import SETTINGS, SettingsStateMachine

if TYPE_CHECKING:
    from loggos.fleet.tables import FleetTables
    from loggos.operations.runtime.running_node import RunningNode

UNSCHEDULED_MAX: Final = 32  # statuses without a schedule, so that mistyped URLs never crowd out those of schedules
_ATTEMPTS: Final = 5  # of a compare-and-set

Row = TypeVar("Row", Schedule, Status)


def _decoded(settings: SettingsStateMachine, kind: str, row_type: type[Row]) -> list[Row]:
    """Return the rows that are named after their location, which those of a trial are not."""
    found = []
    for row in settings.of(kind):
        with suppress(msgspec.DecodeError):  # `settings/put` accepts any JSON; the monitor's duty reports a bad schedule
            value = msgspec.json.decode(row.value, type=row_type)
            if row.name == row_name(value.location):
                found.append(value)
    return found


def read_destinations(registry: StateMachineRegistry) -> list[Destination]:
    """Return what the cluster knows of each location. A rehearsal has none, since they belong to its original."""
    if is_rehearsal(registry) or BACKUPS not in registry.machines:
        return []
    backups = [row for row in cast(BackupsStateMachine, registry.machines[BACKUPS]).backups if not is_interim(row.name)]
    settings = cast(SettingsStateMachine, registry.machines.get(SETTINGS) or SettingsStateMachine())
    found = destinations(backups, _decoded(settings, SCHEDULE, Schedule), _decoded(settings, STATUS, Status))
    fleet = cast("FleetTables | None", registry.machines.get(FLEET))
    databases = sorted(drilled_databases(fleet)) if found and fleet else []
    return [each.with_databases(databases) for each in found]


def withdraw_full_requests(registry: StateMachineRegistry) -> None:
    """Remove `--full` from the requests in a restored state, where it would let a schedule supersede and prune later backups."""
    settings = cast(SettingsStateMachine, registry.machines[SETTINGS])
    for status in _decoded(settings, STATUS, Status):
        row = settings.rows[STATUS, row_name(status.location)]
        settings.rows.put(replace(row, value=msgspec.json.encode(replace(status, wants_full=False))))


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
    for found in node.backups.destinations():
        is_own = found.status.location == location and any(row.name == drill.backup for row in found.backups)
        if is_own and database in found.databases:
            await _change(node, location, lambda status: replace(status, drills=after_drill(status.drills, database, drill)))


def _status_of(node: RunningNode, location: str) -> Status:
    statuses = _decoded(node.settings.machine, STATUS, Status)
    return next((each for each in statuses if each.location == location), Status(location=location))


async def _change(node: RunningNode, location: str, change: Callable[[Status], Status], attempts: int = _ATTEMPTS) -> None:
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
