"""What a disaster would mean for each database, and the problems and the metrics of restore drills."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from loggos.backups.offsite.endpoints import Loss
from loggos.backups.records.drills import Drill, DrillRecord
from loggos.backups.records.schedule import HOUR_MS
from loggos.backups.records.schedule_health import Destination
from loggos.base.durations import duration
from loggos.node.metric_specs import MetricSpec
from loggos.node.metrics import label_key
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem

_ATTEMPTS_MAX: Final = 3  # an eviction or a reboot explains fewer
_GRACE_MS: Final = HOUR_MS  # for a drill that is due
_RUNNING_MS_MAX: Final = 24 * HOUR_MS  # the steps before it, and its own, excuse it for so long


class Protection(NamedTuple):
    """What the backups at one location would save of a database. None is unknown. The fields are keys of JSON."""

    database: str
    location: str
    lost_ms: int | None  # the commits of this much time would be lost
    return_ms: int | None
    drill: Drill | None  # the last one that has passed or failed
    unfinished: Drill | None  # a later one


def protections(found: Sequence[Destination], losses: Iterable[Loss], now_ms: int) -> list[Protection]:
    """Return a row for each location and database. `losses` are those of the locations to which the WAL follows."""
    shipped = {(each.location, each.database): each.lost_ms for each in losses}
    rows = []
    for each in found:
        location = each.status.location
        incomplete = each.incomplete
        saved_ms = next((row.began_wall_ms for row in each.backups if row.is_complete and row.name not in incomplete), 0)
        for name in each.databases:
            record = each.status.drills.get(name, DrillRecord())
            lost_ms = shipped.get((location, name), max(now_ms - saved_ms, 1) if saved_ms else None)
            if each.status.is_damaged or (record.last is not None and record.last.is_damage):
                rows.append(Protection(name, location, None, None, record.last, record.unfinished))
            else:
                return_ms = record.last.return_ms if record.last else None
                rows.append(Protection(name, location, lost_ms, return_ms, record.last, record.unfinished))
    return rows


def drill_problems(found: Sequence[Destination], now_ms: int) -> list[Problem]:
    """Return at most one problem of each kind for a database. Its viewers may lack the right to know the locations."""
    problems = (each for place in found for name in place.status.drills for each in _problems(place, name, now_ms))
    return list({each.key: each for each in problems}.values())


def failure_remedy(name: str) -> str:
    """Return what heals a failed drill."""
    return (
        f"if the database itself is sound, run `loggos db base-backup {name}`, and take another backup. If that fails its drill "
        "too, the damage is in the database: restore an earlier time with `loggos db restore`, or correct its drill_query"
    )


def _problems(found: Destination, name: str, now_ms: int) -> Iterator[Problem]:
    record = found.status.drills[name]
    if record.last is not None and record.last.is_damage:
        what = f"The backup of {name} has failed its restore drill"
        cause = f"in backup {record.last.backup}, {record.last.error}"
        yield problem("backup_drill_failed", name, what, cause, failure_remedy(name), "/backups")
    is_scheduled = found.schedule is not None and found.schedule.drill_every_ms is not None
    if is_scheduled and (cause := _why_overdue(record, now_ms, is_busy=found.status.running(now_ms) is not None)):
        remedy = "fix the cause, and wait for the retry or run `loggos backup drill`"
        yield problem("backup_drill_overdue", name, f"The restore drill of {name} is overdue", cause, remedy, "/backups")


def _why_overdue(record: DrillRecord, now_ms: int, *, is_busy: bool) -> str:
    is_late = now_ms - record.due_ms > (_RUNNING_MS_MAX if is_busy else _GRACE_MS)
    if not record.due_ms or not (is_late or record.attempts >= _ATTEMPTS_MAX):
        return ""
    obstacle = record.unfinished.error if record.unfinished else "no node has got to it"
    return f"it has been due for {duration(max(now_ms - record.due_ms, 0))}: {obstacle}"


def _gauge(name: str, help_text: str, read: Callable[[Protection], float | None]) -> MetricSpec[list[Protection]]:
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
