"""`loggos backup drill` and `loggos backup status`."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import msgspec
from typer import Argument, Option

from loggos.backups.offsite.drill_health import Protection, failure_remedy, protections
from loggos.backups.offsite.status import read_losses
from loggos.backups.records.drills import Drill
from loggos.backups.repository.verify_and_prune import Progress
from loggos.backups.scheduled.client import ScheduleClient, location_of
from loggos.base.durations import duration
from loggos.base.errors import ConfigError
from loggos.cli.backup_output import format_time, unwind_on_stop_signals, working
from loggos.cli.backup_schedule import find_schedule
from loggos.cli.connection import AdminOptions
from loggos.cli.environment import exported
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.framework import JsonOption
from loggos.cli.passphrase import PassphraseFileOption, open_repository
from loggos.cli.tables import show
from loggos.client.admin_api import AdminClient, AdminError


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
        found = next((each for each in client.destinations() if each.status.location == location), None)
        if found is not None and found.schedule is not None and not name:
            drills = client.drill(location, _chosen(found.databases, database, "the cluster"), progress)
        else:
            with exported(admin.cluster.variables if "loggos://" in location else {}):  # fsspec takes the profile from there
                drills = _drill_here(admin, url or location, name, database, passphrase_file, progress)
    if as_json:
        print(json.dumps({"location": location, "drills": [{"database": db, **_keys(each)} for db, each in drills.items()]}))
    else:
        print(*[_verdict(*each) for each in drills.items()] or ["There is no database to drill."], sep="\n")
        if drills:
            print("A drill's copy runs with its subscriptions and scheduled jobs off.")
    for each, result in sorted(drills.items(), key=lambda item: not item[1].is_damage):
        if result.error:
            advice = failure_remedy(each) if result.is_damage else "fix the cause, and run it again"
            raise CommandError(Situation.NEGATIVE_RESULT, f"{each} has not passed its drill: {advice}")


def _chosen(databases: Sequence[str], wanted: str, holder: str) -> Sequence[str]:
    if wanted and wanted not in databases:
        raise ConfigError(f"{holder} has no database {wanted} to drill: choose from {', '.join(databases) or 'none'}")
    return [wanted] if wanted else databases


def _drill_here(
    admin: AdminOptions, url: str, name: str, database: str, passphrase_file: Path | None, progress: Progress
) -> dict[str, Drill]:
    """Read the store from this process. Only a drill of the newest backup says what a disaster would do, and is recorded."""
    from loggos.backups.scheduled.drill import BackupDrills

    api = admin.client()
    repository = open_repository(url, passphrase_file)
    backup = BackupDrills(repository, name)
    unwind_on_stop_signals()
    drills = {}
    for each in _chosen(sorted(backup.databases), database, f"backup {backup.manifest.name}"):
        named = lambda step, done, total, each=each: progress(f"{each}: {step}", done, total)
        drills[each] = backup.run(each, admin.cluster.managed.hosts, api.profile, named)
        if backup.is_newest:
            with suppress(AdminError):  # A node of release 0.15 or earlier lacks the route, and has refused the drill too.
                api.call("backup/drilled", location=repository.location, database=each, drill=drills[each])
    return drills


def _keys(result: Drill) -> dict[str, Any]:
    fields = msgspec.structs.asdict(result)
    del fields["is_damage"]
    return {"result": result.result, **fields, **{key: fields[key] or None for key in ("return_ms", "last_commit_ms")}}


def _verdict(database: str, result: Drill) -> str:
    if result.error:
        what = f"FAILED in backup {result.backup}" if result.is_damage else "could not be drilled"
        return escape_controls(f"{database}: {what}: {result.error}")
    commits = f"Its last commit is from {format_time(result.last_commit_ms)}" if result.last_commit_ms else ""
    checked = f"returned in {duration(result.return_ms + 999)}, and was checked after {duration(result.duration_ms + 999)}"
    return f"{database}: passed. The copy from backup {result.backup} {checked}. {commits}".rstrip(". ") + "."


def status(admin: AdminOptions, as_json: JsonOption = False) -> None:
    """Show for each database how much a disaster would lose, and how long its return took in the last drill.

    Example: loggos backup status
    """
    api = admin.client()
    found = ScheduleClient(api).destinations()
    rows = read_protections(api)
    if as_json:
        locations = [{"location": each.status.location, "last_backup_ms": each.complete_ms or None} for each in found]
        print(json.dumps({"locations": locations, "databases": protection_keys(rows)}))
        return
    if not found:
        print("There is no backup, so a disaster would lose everything. Set a schedule with `loggos backup schedule URL`.")
    for each in found:
        location = each.status.location
        last = f"The last backup to {location} is from {format_time(each.complete_ms)}."
        print(last if each.complete_ms else f"There is no backup in {location} yet.")
        print_protections([row for row in rows if row.location == location])
        if each.databases and each.schedule is not None and each.schedule.drill_every_ms is None:
            print("Its schedule has no drills. To add them, set it again with `--drill-every 1d`.")


def read_protections(api: AdminClient) -> list[Protection]:
    """Return what a disaster would mean for each database that the user may view, by location."""
    found = ScheduleClient(api).destinations()
    losses = read_losses(api) if any(each.databases for each in found) else []
    return protections(found, losses, time.time_ns() // 1_000_000)


def protection_keys(rows: Sequence[Protection]) -> list[dict[str, Any]]:
    """Return the JSON of `rows`."""
    return [{key: _keys(value) if isinstance(value, Drill) else value for key, value in row._asdict().items()} for row in rows]


def print_protections(rows: Sequence[Protection]) -> None:
    """Print a table of the databases at one location, and why drills have failed or not finished."""
    cells = []
    for row in rows:
        loss = "unknown" if row.lost_ms is None else f"the last {duration(row.lost_ms + 999)}" if row.lost_ms else "nothing"
        last = f"{row.drill.result} at {format_time(row.drill.wall_ms)}" if row.drill else "none yet"
        cells.append([row.database, loss, "unknown" if row.return_ms is None else duration(row.return_ms + 999), last])
    if cells:
        show("If all machines were lost:", ["database", "would lose", "return took", "last drill"], cells)
    for row in rows:
        for result in filter(None, (row.drill, row.unfinished)):
            if result.error:
                print(_verdict(row.database, result))
