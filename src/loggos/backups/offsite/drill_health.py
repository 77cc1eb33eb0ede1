"""Reports how well each database is protected by its backups: as rows for a table, as problems, and as metrics.

A *restore drill* recovers a copy of a database from a backup, and checks it. A *location* is a store that receives backups.

A `Destination` is what the cluster knows of one location: its schedule, its backups and the results of their drills. A drill
passes, fails because the backup is damaged, or stays *unfinished* for another reason. A `Problem` is a fault that is shown to
operators, with a cause and a remedy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from loggos.backups.offsite.endpoints import DataKind, Loss
from loggos.backups.records.drills import Drill, DrillRecord
from loggos.backups.records.schedule import HOUR_MS
from loggos.backups.records.schedule_health import Destination
from loggos.base.durations import duration
from loggos.node.metric_specs import MetricSpec
from loggos.node.metrics import label_key
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem

# After this many unfinished drills in a row, a drill counts as overdue. An eviction or a reboot can explain fewer.
_ATTEMPTS_MAX: Final = 3
_GRACE_MS: Final = HOUR_MS  # A drill is overdue when it has been due for this long.
_RUNNING_MS_MAX: Final = 24 * HOUR_MS  # replaces _GRACE_MS while the schedule is running a step, such as a backup


class Protection(NamedTuple):
    """How well the backups at one location protect one database. None means unknown. The field names appear in JSON output."""

    database: str
    location: str
    lost_ms: int | None  # If the whole cluster were lost, the commits of this last span of time would be lost too.
    return_ms: int | None  # the recovery time: how long the last drill took until its copy could have served
    drill: Drill | None  # the last drill that has passed or failed
    unfinished: Drill | None  # a later drill that could not finish


def protections(destinations: Sequence[Destination], losses: Iterable[Loss], now_ms: int) -> list[Protection]:
    """Return a row for each location and database.

    `losses` covers the locations that receive the databases' WAL continuously. At any other location, a disaster would lose all
    commits since the newest complete backup.
    """
    lost_with_wal = {(loss.location, loss.database): loss.lost_ms for loss in losses if loss.kind is DataKind.POSTGRES}
    rows = []
    for destination in destinations:
        location = destination.status.location
        incomplete = destination.incomplete
        complete = (backup for backup in destination.backups if backup.is_complete and backup.name not in incomplete)
        saved_ms = next((backup.began_wall_ms for backup in complete), 0)
        # The age is at least 1 ms, because a loss of 0 would mean that nothing is lost.
        backup_age_ms = max(now_ms - saved_ms, 1) if saved_ms else None
        for name in destination.databases:
            record = destination.status.drills.get(name, DrillRecord())
            # Nothing can be promised of a backup that a verification or a drill has found damaged.
            if destination.status.is_damaged or (record.last is not None and record.last.is_damage):
                lost_ms = None
                return_ms = None
            else:
                lost_ms = lost_with_wal.get((location, name), backup_age_ms)
                return_ms = record.last.return_ms if record.last else None
            rows.append(Protection(name, location, lost_ms, return_ms, record.last, record.unfinished))
    return rows


def drill_problems(destinations: Sequence[Destination], now_ms: int) -> list[Problem]:
    """Return the problems of failed and overdue drills, at most one of each kind for a database.

    The problems do not name the location, which a viewer may have no right to know.
    """
    by_key: dict[str, Problem] = {}
    for destination in destinations:
        for name in destination.status.drills:
            by_key |= {found.key: found for found in _problems(destination, name, now_ms)}
    return list(by_key.values())


def failure_remedy(name: str) -> str:
    """Return the advice for a database whose drill has failed."""
    return (
        f"if the database itself is sound, run `loggos db base-backup {name}`, and take another backup. If that fails its drill "
        "too, the damage is in the database: restore an earlier time with `loggos db restore`, or correct its drill_query"
    )


def _problems(destination: Destination, name: str, now_ms: int) -> Iterator[Problem]:
    """Yield a problem if the database's last drill has failed, and another if its scheduled drill is overdue."""
    record = destination.status.drills[name]
    if record.last is not None and record.last.is_damage:
        what = f"The backup of {name} has failed its restore drill"
        cause = f"in backup {record.last.backup}, {record.last.error}"
        yield problem("backup_drill_failed", name, what, cause, failure_remedy(name), "/backups")
    is_scheduled = destination.schedule is not None and destination.schedule.drill_every_ms is not None
    if not is_scheduled:
        return
    if cause := _why_overdue(record, now_ms, is_busy=destination.status.running(now_ms) is not None):
        remedy = "fix the cause, and wait for the retry or run `loggos backup drill`"
        yield problem("backup_drill_overdue", name, f"The restore drill of {name} is overdue", cause, remedy, "/backups")


def _why_overdue(record: DrillRecord, now_ms: int, *, is_busy: bool) -> str:
    """Return why a database's drill is overdue, or "" if it is not."""
    is_late = now_ms - record.due_ms > (_RUNNING_MS_MAX if is_busy else _GRACE_MS)
    if not record.due_ms or not (is_late or record.attempts >= _ATTEMPTS_MAX):
        return ""
    obstacle = record.unfinished.error if record.unfinished else "no node has got to it"
    return f"it has been due for {duration(max(now_ms - record.due_ms, 0))}: {obstacle}"


def _gauge(name: str, help_text: str, read: Callable[[Protection], float | None]) -> MetricSpec[list[Protection]]:
    """Return a metric with one series for each database and location. A row for which `read` returns None is left out."""
    values = lambda rows: {label_key(row.database, row.location): value for row in rows if (value := read(row)) is not None}
    return MetricSpec("gauge", f"loggos_backup_{name}", help_text, values, ("workload", "location"))


def _seconds(time_ms: int | None) -> float | None:
    return None if time_ms is None else time_ms / 1000


DATABASE_BACKUP_METRICS: Final = (
    _gauge(
        "loss_seconds",
        "The span of commits that a database would lose with all machines. Absent if unknown.",
        lambda row: _seconds(row.lost_ms),
    ),
    _gauge(
        "drill_passed",
        "1 if a database's last restore drill has passed, and 0 if it has failed. Absent before the first.",
        lambda row: int(not row.drill.error) if row.drill else None,
    ),
    _gauge(
        "drill_timestamp_seconds",
        "When a database's last restore drill passed or failed, or 0.",
        lambda row: row.drill.wall_ms / 1000 if row.drill else 0,
    ),
    _gauge(
        "drill_return_seconds",
        "How long a database took to return in its last restore drill. Absent unless that has passed.",
        lambda row: _seconds(row.return_ms),
    ),
)
