"""What the cluster has, what has left the site, and what follows from the two: the work that is due, problems, and losses."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.backups.offsite.endpoints import Loss, Source, Survey
from loggos.backups.records.schedule import HOUR_MS, Failure
from loggos.databases.postgres.wal import covers
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem

if TYPE_CHECKING:
    from loggos.client.admin_api import AdminClient

OFFSITE: Final = "backup-offsite"  # the kind of the setting that holds a `Progress`. It is named like its schedule
OFFSITE_LEVEL: Final = 7  # A node of an earlier release would take a pruned interim backup for a vanished one.
STALL_MS: Final = 900_000  # of commits that the store lacks, while archived WAL waits; and of waiting for a lock

Samples = Mapping[int, int]  # for positions in a primary's WAL, the last time at which it was seen there


class Task(StrEnum):
    """What one child process does. The two run side by side."""

    SHIP = "ship"
    INTERIM = "interim"


class Shipped(msgspec.Struct, frozen=True):
    """The store can recover a database up to `segment`, with at least the commits before `safe_ms`.

    `folder`, `revision` and `chance` are those of its `Source` before the last interim backup.
    """

    folder: int
    revision: int = 0
    chance: str = ""
    segment: str = ""
    safe_ms: int = 0
    gap_at: int = 0  # `Source.wal_files` when a gap was found after `segment`, or 0
    judged: str = ""  # the last backup after which the recovery was planned, because a restore starts from the newest
    obstacle: str = ""  # why that plan does not reach `segment`


class Progress(msgspec.Struct, frozen=True, kw_only=True):
    """What has followed the backups of the schedule that was created at `schedule_ms`. `node` runs the tasks `running`."""

    cluster_id: int = 0
    schedule_ms: int = 0
    node: int = 0
    running: tuple[Task, ...] = ()
    renewed_ms: int = 0
    files: int = 0  # `Survey.files` before the last interim backup
    databases: dict[str, Shipped] = {}
    failures: dict[Task, Failure] = {}  # With a count of 0, the task has waited for a prune from `wall_ms` to `retry_ms`.
    rival: str = ""  # the newest backup in the store, if another cluster has taken it

    def of(self, source: Source) -> Shipped | None:
        """Return how far a source has been shipped, or None if no backup is known to have its generation."""
        shipped = self.databases.get(source.database)
        return shipped if shipped is not None and shipped.folder == source.folder else None


def safe_ms(samples: Samples, segment: str) -> int:
    """Return the last time whose commits are all known to be in the WAL up to `segment`, or 0."""
    return max((wall_ms for lsn, wall_ms in samples.items() if covers(segment, lsn)), default=0)


def has_wal_to_ship(source: Source, shipped: Shipped | None) -> bool:
    """Return whether the archive has segments that may continue the tail."""
    return shipped is not None and "" < shipped.segment < source.newest and shipped.gap_at != source.wal_files


def needs_judging(shipped: Shipped | None, newest_backup: str) -> bool:
    """Return whether a backup has been taken since it was shown that the archive can be recovered."""
    return shipped is not None and bool(shipped.segment) and shipped.judged != newest_backup


def needs_backup(source: Source, shipped: Shipped | None) -> bool:
    """Return whether WAL alone cannot bring a database back as it is."""
    if shipped is None or shipped.revision != source.revision:
        return True
    is_broken = bool(shipped.gap_at or shipped.obstacle) or not shipped.segment
    return is_broken and shipped.chance != source.chance


def due_tasks(survey: Survey, progress: Progress, location: str, now_ms: int, interval_ms: float) -> list[Task]:
    """Return what should run. Files wait for `interval_ms` after a backup, and once more for a drill to remove its own."""
    began_ms = [row.began_wall_ms for row in survey.backups if row.location == location and row.is_complete]
    if not began_ms:
        return []
    is_old = abs(now_ms - max(began_ms)) >= interval_ms * (2 if survey.is_drilling else 1)
    is_urgent = any(needs_backup(source, progress.of(source)) for source in survey.sources)
    has_wal = any(has_wal_to_ship(source, progress.of(source)) for source in survey.sources)
    is_unjudged = any(needs_judging(progress.of(source), survey.newest_backup(location)) for source in survey.sources)
    is_wanted = {
        Task.SHIP: has_wal or is_unjudged,
        Task.INTERIM: is_urgent or (is_old and survey.files != progress.files),
    }
    waiting = {task for task, failure in progress.failures.items() if now_ms < failure.retry_ms < now_ms + HOUR_MS}
    return [task for task in Task if (is_wanted[task] or task in progress.failures) and task not in waiting]


def losses(survey: Survey, progress: Progress, location: str, now_ms: int) -> Iterator[Loss]:
    """Yield the loss of each database."""
    for source in survey.sources:
        shipped = progress.of(source)
        error = _error(progress, shipped)
        if shipped is None or shipped.obstacle or progress.rival:
            yield Loss(location, source.database, error=error)
        elif covers(shipped.segment, source.lsn) and not source.has_left(shipped.segment):
            yield Loss(location, source.database, 0, now_ms, shipped.segment, error)
        else:
            lost_ms = max(now_ms - shipped.safe_ms, 1) if shipped.safe_ms else None
            if not error and (lost_ms or 0) > STALL_MS and has_wal_to_ship(source, shipped):
                error = "no node ships the archived WAL, or it is written faster than the store takes it"
            yield Loss(location, source.database, lost_ms, shipped.safe_ms, shipped.segment, error)


def _error(progress: Progress, shipped: Shipped | None) -> str:
    if progress.rival:
        return f"another cluster has taken the newest backup there, {progress.rival}, so a restore would return that cluster"
    if shipped is not None and shipped.obstacle:
        return f"a database cannot be restored from backup {shipped.judged}, so it waits for a base backup: {shipped.obstacle}"
    if shipped is not None and shipped.gap_at:
        return f"an archive has a gap after the segment {shipped.segment}, so its WAL waits for the next base backup"
    failures = (each for each in progress.failures.values() if each.count or each.retry_ms - each.wall_ms > STALL_MS)
    return next((f"on node {each.node}: {each.reason}" for each in failures), "")


def problems(survey: Survey, progress: Progress, location: str, now_ms: int) -> Iterator[Problem]:
    """Yield the problem of a schedule whose store does not get what it should."""
    found = list(losses(survey, progress, location, now_ms))
    if not (cause := next((each.error for each in found if each.error), _error(progress, None))):
        return
    if at_risk := ", ".join(f"{each.database}: {each.text}" for each in found if each.lost_ms != 0):
        cause += f". What a disaster would lose: {at_risk}"
    remedy = "fix the cause, and the store catches up by itself"
    if progress.rival:
        confirm = f"loggos backup schedule run {shlex.quote(location)} --full"
        remedy = f"if that cluster still runs, stop it or remove its schedule. Then run `{confirm}` on the one that continues"
    yield problem("backup_behind", location, f"Commits or files do not reach `{location}`", cause, remedy, "/backups")


def read_losses(api: AdminClient) -> list[Loss]:
    """Return the loss of each database at each schedule's location. Raises the errors of `AdminClient.call`."""
    from loggos.client.admin_api import AdminError

    try:
        return msgspec.convert(api.call("backup/losses"), list[Loss])
    except AdminError as error:
        if error.status != 404:  # from a node of an earlier release
            raise
        return []
