"""The commands `loggos backup drill`, which tests the backups of databases, and `loggos backup status`.

A database's *return* is the time until the copy could have served. A *location* is the URL at which backups are stored, and a
*destination* is the cluster's record of one, with its schedule if it has any. A `Protection` is one row of the status: for one
database and location, the last drill, and how much data the loss of all machines would cost.
"""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
from typer import Argument, Option

from loggos.backups.capture.endpoints import BACKUP_LIST
from loggos.backups.capture.state_machine import BackupRow
from loggos.backups.offsite.drill_health import Protection, failure_remedy, protections
from loggos.backups.offsite.endpoints import BACKUP_LOSSES, DataKind, Loss
from loggos.backups.records.drills import Drill
from loggos.backups.records.endpoints import BACKUP_DRILLED
from loggos.backups.records.schedule_health import Destination
from loggos.backups.repository.omissions import left_out_words
from loggos.backups.repository.verify_and_prune import Progress
from loggos.backups.scheduled.client import ScheduleClient, location_of
from loggos.base.durations import duration
from loggos.base.errors import ConfigError
from loggos.cli.backup_output import format_time, working
from loggos.cli.backup_schedule import find_schedule
from loggos.cli.connection import AdminOptions
from loggos.cli.environment import exported
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.framework import JsonOption
from loggos.cli.passphrase import PassphraseFileOption, open_repository
from loggos.cli.tables import show
from loggos.client.admin_api import AdminClient, AdminError
from loggos.host.signals import unwind_on_stop_signals

_IF_FOLDER_SURVIVES: Final = "If the cluster were lost, but not this folder:"
_DATA_NAMES: Final = {
    DataKind.REDIS: "{}",
    DataKind.FILES: "uploads and files",
    DataKind.VOLUME: "volume {}",
    DataKind.REST: "topics, tables, znodes",
}


def drill(
    admin: AdminOptions,
    url: Annotated[str, Argument(metavar="URL", help="Where the backups are [default: the only schedule's location]")] = "",
    database: Annotated[str, Option(metavar="NAME", help="Drill only this database [default: all]")] = "",
    name: Annotated[str, Option("--backup", metavar="NAME", help="The backup to drill [default: the newest]")] = "",
    passphrase_file: PassphraseFileOption = None,
    as_json: JsonOption = False,
) -> None:
    """Restore each database from a backup into a scratch instance, check it, and remove it.

    The instance is a task of the lowest priority, which has no access to the live database or its archive. A location with a
    schedule is read by the nodes, so it needs no credentials here. The exit code is 1 unless every database has passed.

    Example: loggos backup drill
    """
    client = ScheduleClient(admin.client())
    with working() as progress:
        location = location_of(url) if url else find_schedule(client, url).location
        destination = next((each for each in client.destinations() if each.status.location == location), None)
        # The nodes can read a location that has a schedule, but they drill only its newest backup. In any other case this process
        # reads the backup itself.
        if destination is not None and destination.schedule is not None and not name:
            drills = client.drill(location, _chosen(destination.databases, database, "the cluster"), progress)
        else:
            # For a backup in a Loggos cluster, fsspec finds the address and the credentials in environment variables.
            variables = admin.cluster.variables if "loggos://" in location else {}
            with exported(variables):
                drills = _drill_here(admin, url or location, name, database, passphrase_file, progress)
    _print_drills(location, drills, as_json)
    _require_passed(drills)


def _print_drills(location: str, drills: dict[str, Drill], as_json: bool) -> None:
    if as_json:
        results = [{"database": database, **_drill_keys(result)} for database, result in drills.items()]
        print(json.dumps({"location": location, "drills": results}))
    elif drills:
        for database, result in drills.items():
            print(_verdict(database, result))
        print("A drill's copy runs with its subscriptions and scheduled jobs off.")
    else:
        print("There is no database to drill.")


def _require_passed(drills: dict[str, Drill]) -> None:
    """Raise CommandError unless every drill has passed. A damaged backup is named before a drill that could not finish."""
    errors = {database: result for database, result in drills.items() if result.error}
    if not errors:
        return
    damaged = [database for database, result in errors.items() if result.is_damage]
    if damaged:
        database = damaged[0]
        advice = failure_remedy(database)
    else:
        database = next(iter(errors))
        advice = "fix the cause, and run it again"
    raise CommandError(Situation.NEGATIVE_RESULT, f"{database} has not passed its drill: {advice}")


def _chosen(databases: Sequence[str], wanted: str, holder: str) -> Sequence[str]:
    """Return the database `wanted`, or all of them without one. Raises ConfigError, in which `holder` names what lacks it."""
    if wanted and wanted not in databases:
        raise ConfigError(f"{holder} has no database {wanted} to drill: choose from {', '.join(databases) or 'none'}")
    return [wanted] if wanted else databases


def _drill_here(
    admin: AdminOptions, url: str, name: str, database: str, passphrase_file: Path | None, progress: Progress
) -> dict[str, Drill]:
    """Drill the backup `name`, or the newest, reading the store from this process. Return the result of each database.

    The cluster records only the drills of the newest backup, because that is the backup which a recovery would use.
    """
    from loggos.backups.scheduled.drill import BackupDrills

    api = admin.client()
    repository = open_repository(url, passphrase_file)
    backup = BackupDrills(repository, name)
    unwind_on_stop_signals()
    drills = {}
    for each in _chosen(sorted(backup.databases), database, f"backup {backup.manifest.name}"):
        drills[each] = backup.run(each, admin.cluster.managed.hosts, api.profile, _with_name(progress, each))
        if backup.is_newest:
            with suppress(AdminError):  # The drill's result stands even if the cluster refuses to record it.
                api.send(BACKUP_DRILLED(location=repository.location, database=each, drill=drills[each]))
    return drills


def _with_name(progress: Progress, database: str) -> Progress:
    """Return a callback that shows each step with the name of its database."""
    return lambda step, done_bytes, total_bytes: progress(f"{database}: {step}", done_bytes, total_bytes)


def _drill_keys(result: Drill) -> dict[str, Any]:
    """Return the JSON of a drill. An unknown time is null."""
    keys = {"result": result.result, **msgspec.structs.asdict(result)}
    del keys["is_damage"]  # The key "result" already says whether the backup is damaged.
    keys["return_ms"] = result.return_ms or None
    keys["last_commit_ms"] = result.last_commit_ms or None
    return keys


def _rounded_up(ms: int) -> str:
    """Format milliseconds as a duration, rounded up to whole seconds, so that a short one is not shown as 0 s."""
    return duration(ms + 999)


def _verdict(database: str, result: Drill) -> str:
    """Return a line on a drill: it has passed, has FAILED because the backup is damaged, or could not be finished."""
    if result.error:
        outcome = f"FAILED in backup {result.backup}" if result.is_damage else "could not be drilled"
        return escape_controls(f"{database}: {outcome}: {result.error}")
    times = f"returned in {_rounded_up(result.return_ms)}, and was checked after {_rounded_up(result.duration_ms)}"
    verdict = f"{database}: passed. The copy from backup {result.backup} {times}."
    if result.last_commit_ms:
        verdict += f" Its last commit is from {format_time(result.last_commit_ms)}."
    return verdict


def status(admin: AdminOptions, as_json: JsonOption = False) -> None:
    """Show how much of each kind of data a disaster would lose, and how long each database's return took in the last drill.

    Example: loggos backup status
    """
    api = admin.client()
    destinations = ScheduleClient(api).destinations()
    rows, others = read_protections(api)
    former = _former_backups(api.send(BACKUP_LIST()), destinations)
    if as_json:
        locations = [
            {
                "location": each.status.location,
                "last_backup_ms": each.complete_ms or None,
                "left_out": each.left_out,
                "is_on_data_disk": bool(each.nodes_with_store),
            }
            for each in destinations
        ]
        unwatched = [{"location": location, "last_backup_ms": began_ms} for location, began_ms in former.items()]
        losses = {"databases": protection_keys(rows), "data": loss_keys(others)}
        print(json.dumps({"locations": locations, "former_locations": unwatched, **losses}))
        return
    for location, began_ms in former.items():
        print(f"An earlier backup went to {location} at {format_time(began_ms)}. The cluster does not watch it.")
        print(f"To see whether it is still there, run `loggos backup ls {shlex.quote(location)}`.")
    if not destinations:
        loss = "what was written since, or everything if those backups are gone" if former else "everything"
        fact = "Nothing is being backed up" if former else "This cluster has taken no backup"
        print(f"{fact}, so a disaster would lose {loss}. Set a schedule with `loggos backup schedule URL`.")
    for destination in destinations:
        location = destination.status.location
        if destination.complete_ms:
            print(f"The last backup to {location} is from {format_time(destination.complete_ms)}.")
            print(f"It leaves out: {left_out_words(destination.left_out)}.")
        elif location not in former:
            print(f"This cluster has completed no backup to {location} yet.")
        databases = [row for row in rows if row.location == location]
        print_protections(destination, databases, [row for row in others if row.location == location])
        schedule = destination.schedule
        if destination.databases and schedule is not None and schedule.drill_every_ms is None:
            print("Its schedule has no drills. To add them, set it again with `--drill-every 1d`.")


def _former_backups(backups: list[BackupRow], destinations: Sequence[Destination]) -> dict[str, int]:
    """Return when the last complete backup began at each location that has had none since it was dismissed.

    Removing a schedule dismisses its location, and a rehearsal has no locations of its own. The backups stay in both cases.
    """
    current = {each.status.location for each in destinations if each.complete_ms}
    complete = (row for row in backups if row.is_complete and row.location not in current)
    return {row.location: row.began_wall_ms for row in sorted(complete, key=lambda row: row.name)}


def read_protections(api: AdminClient) -> tuple[list[Protection], list[Loss]]:
    """Return what a disaster would mean for each PostgreSQL database that the user may view, and for the other data."""
    destinations = ScheduleClient(api).destinations()
    losses = api.send(BACKUP_LOSSES()) if destinations else []
    others = [loss for loss in losses if loss.kind is not DataKind.POSTGRES]
    return protections(destinations, losses, time.time_ns() // 1_000_000), others


def loss_keys(losses: Sequence[Loss]) -> list[dict[str, Any]]:
    """Return the JSON of the losses of data other than PostgreSQL's."""
    return [
        {"kind": each.kind, "name": each.database, "location": each.location, "lost_ms": each.lost_ms, "omission": each.omission}
        for each in losses
    ]


def protection_keys(rows: Sequence[Protection]) -> list[dict[str, Any]]:
    """Return the JSON of `rows`."""
    return [{key: _json_value(value) for key, value in row._asdict().items()} for row in rows]


def _json_value(value: object) -> object:
    return _drill_keys(value) if isinstance(value, Drill) else value


def _loss_text(lost_ms: int | None) -> str:
    """Return in words for how long a period the writes would be lost. None means that this is unknown."""
    if lost_ms is None:
        return "unknown"
    return f"the last {_rounded_up(lost_ms)}" if lost_ms else "nothing"


def _table_title(destination: Destination) -> str:
    """Return the case to which the losses at a location apply. Only the nodes' checks for a schedule show where a folder is."""
    if nodes := destination.nodes_with_store:
        loss = f"This folder is on the data disk of node {nodes[0]}, so the loss of all machines would lose everything."
        return f"{loss}\n{_IF_FOLDER_SURVIVES}"
    is_unchecked_folder = destination.schedule is None and destination.status.location.startswith("/")
    return _IF_FOLDER_SURVIVES if is_unchecked_folder else "If all machines were lost:"


def print_protections(destination: Destination, rows: Sequence[Protection], others: Sequence[Loss]) -> None:
    """Print a table of the data at one location, and why drills have failed or not finished."""
    cells = []
    for row in rows:
        return_time = "unknown" if row.return_ms is None else _rounded_up(row.return_ms)
        last_drill = f"{row.drill.result} at {format_time(row.drill.wall_ms)}" if row.drill else "none yet"
        cells.append([row.database, _loss_text(row.lost_ms), return_time, last_drill])
    for loss in others:
        lost = f"everything: {loss.omission}" if loss.omission else _loss_text(loss.lost_ms)
        cells.append([_DATA_NAMES[loss.kind].format(loss.database), lost, "", ""])
    headings = ["data", "would lose", "return took", "last drill"] if rows else ["data", "would lose"]
    if cells:
        show(_table_title(destination), headings, [row[: len(headings)] for row in cells])
    for row in rows:
        # `drill` is the last drill with a verdict, and `unfinished` an attempt that could not reach one.
        for result in (row.drill, row.unfinished):
            if result is not None and result.error:
                print(_verdict(row.database, result))
