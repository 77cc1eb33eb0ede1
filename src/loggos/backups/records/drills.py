"""The record of each database's restore drills at one location, and the pure functions that decide when the next one is due.

A *restore drill* recovers a copy of a database from a backup, and checks it. It passes, fails because the backup is damaged, or
stays unfinished for another reason, in which case it is retried.

A *location* is a folder or bucket that holds backups. A backup makes a drill *due* if the schedule's period for drills has
passed. The records are part of the location's status, which is stored in one row of the cluster's replicated settings. `wall_ms`
and the other points in time are Unix times in milliseconds.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from loggos.fleet.managed.registry import managed_of

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.tables import FleetTables

RETRY_MS: Final = 30_000  # the delay before an unfinished drill is retried. It doubles with each further attempt.
_DOUBLINGS_MAX: Final = 7  # so the longest delay is 64 minutes
_ERROR_CHARS_MAX: Final = 500  # The error of one drill is cut to this length.
_ALL_ERRORS_CHARS_MAX: Final = 16_000  # for all databases together, so that the status fits into its row even if all fail
# A drill is due after this share of its period. Otherwise a backup that begins slightly early would postpone the drill until the
# next backup.
_DUE_SHARE: Final = 0.9


class Drill(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a drill of the named backup has ended. An `error` that is not `is_damage` says nothing about the backup."""

    backup: str
    wall_ms: int  # when the drill ended
    error: str = ""
    is_damage: bool = False
    return_ms: int = 0  # the recovery time, from the first read of the backup until the copy could have served
    duration_ms: int = 0  # the time of the whole drill, including the checks of the copy
    last_commit_ms: int = 0  # the time of the copy's last commit, or 0 if there was none after its base backup

    @property
    def result(self) -> str:
        """One of "passed", "failed" and "unfinished"."""
        if self.is_damage:
            return "failed"
        return "unfinished" if self.error else "passed"


class DrillRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of one database's drills.

    `last` is the latest drill that has passed or failed. `attempts` counts the unfinished drills since then, and `unfinished` is
    the latest of those.
    """

    last: Drill | None = None
    unfinished: Drill | None = None
    attempts: int = 0
    due_ms: int = 0  # since when a scheduled drill is due, or 0
    retry_ms: int = 0  # the earliest time at which an unfinished drill is tried again
    backup_ms: int = 0  # when the backup began that last made a drill due

    @property
    def latest(self) -> Drill | None:
        """The latest drill, however it has ended."""
        return self.unfinished or self.last


Drills = dict[str, DrillRecord]  # by database


def drilled_databases(fleet: FleetTables) -> dict[str, WorkloadSpec]:
    """Return the specifications of the databases that need drills, by name. `fleet` has the cluster's workloads.

    A database needs drills once a rollout of it has completed (`stable`), unless it was removed, or is stopped and has no volumes
    left.
    """
    kept = (row for row in fleet.workloads if not row.is_removed and (not row.is_stopped or fleet.has_volumes(row.name)))
    specs = (fleet.spec_of(row) for row in kept if row.stable)
    return {spec.name: spec for spec in specs if managed_of(spec).is_drilled}


def needs_drill(record: DrillRecord | None, every_ms: int | None, now_ms: int) -> bool:
    """Return whether a drill must follow a backup that begins at `now_ms`.

    `every_ms` is the period of drills, or None if they are off. A drill is needed if none has had a result yet, one is still due,
    the last has failed, or the period has nearly passed.
    """
    if every_ms is None:
        return False
    if record is None or record.last is None:
        return True
    age_ms = abs(now_ms - record.backup_ms)
    return bool(record.due_ms) or record.last.is_damage or age_ms >= _DUE_SHARE * every_ms


def after_backup(drills: Drills, needed: Mapping[str, bool], began_ms: int, now_ms: int) -> Drills:
    """Return the records after a backup that began at `began_ms`, with the needed drills due.

    `needed` has the result of `needs_drill` for each database in the backup. The records of other databases are dropped.
    """
    records = {name: drills.get(name, DrillRecord()) for name in needed}
    return {
        name: replace(requested(record, now_ms), backup_ms=began_ms) if needed[name] else replace(record, due_ms=0)
        for name, record in records.items()
    }


def requested(record: DrillRecord, now_ms: int) -> DrillRecord:
    """Return the record with a drill that is due at once."""
    return replace(record, due_ms=record.due_ms or now_ms, retry_ms=0)


def next_drill(drills: Drills) -> tuple[int, str] | None:
    """Return the time from which the next due drill may start (0 for at once) and its database, or None if no drill is due."""
    return min(((record.retry_ms, name) for name, record in drills.items() if record.due_ms), default=None)


def after_drill(drills: Drills, database: str, drill: Drill, speed: float = 1.0) -> Drills:
    """Return the records after a drill. `speed` divides the delay of a retry."""
    # The databases share the space for errors. The 1 stands for this database, which may have no record yet.
    error_chars_max = min(_ERROR_CHARS_MAX, _ALL_ERRORS_CHARS_MAX // (len(drills) + 1))
    drill = replace(drill, error=drill.error[:error_chars_max])
    record = drills.get(database, DrillRecord())
    if drill.result != "unfinished":
        return drills | {database: DrillRecord(drill, backup_ms=record.backup_ms)}
    delay_ms = RETRY_MS << min(record.attempts, _DOUBLINGS_MAX)
    retry_ms = drill.wall_ms + round(delay_ms / speed)
    return drills | {database: replace(record, unfinished=drill, attempts=record.attempts + 1, retry_ms=retry_ms)}
