"""Says what a disaster would lose of each kind of data other than PostgreSQL's commits, which status.py covers.

Each result is an upper bound, for one location. Without evidence for a bound, the loss is unknown.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, NamedTuple

from loggos.backups.offsite.endpoints import DataKind, Loss, Survey
from loggos.backups.offsite.status import Progress
from loggos.backups.offsite.survey import progresses, redis_archives, take_survey
from loggos.backups.records.records import read_destinations
from loggos.backups.records.schedule_health import Destination
from loggos.backups.records.volumes import VolumeCopy, volume_copies

if TYPE_CHECKING:
    from loggos.node.state_machine_registry import StateMachineRegistry


class StoredUntil(NamedTuple):
    """The times before which a location has all writes of some kinds of data, each 0 if that is unknown."""

    backup_ms: int = 0  # Everything that is in the cluster itself is in the newest backup, which may be an interim one.
    prepared_ms: int = 0  # The newest regular backup that is complete also has what volumes and Redis held.
    files_ms: int = 0


def stored_until(survey: Survey, destination: Destination, progress: Progress, *, is_current: bool) -> StoredUntil:
    """Return what a location has. `is_current` means that the survey includes every change up to its time."""
    location = destination.status.location
    if destination.status.is_damaged or progress.rival:
        return StoredUntil()
    backup_ms = max((row.began_wall_ms for row in survey.complete_backups(location)), default=0)
    whole = [row for row in destination.backups if row.is_complete and row.name not in destination.incomplete]
    slot = survey.slot(progress.slot_name(location))
    files_ms = backup_ms
    if slot is not None and slot.has_backup and slot.waiting_ms:
        files_ms = max(backup_ms, slot.waiting_ms - 1)
    elif slot is not None and slot.has_backup and is_current:
        files_ms = survey.now_ms
    return StoredUntil(backup_ms, max((row.began_wall_ms for row in whole), default=0), files_ms)


def volume_safe_ms(volume: VolumeCopy, stored: StoredUntil) -> int:
    """Return the time before which a location has all writes to a volume, or 0."""
    # The cluster knows only the time of its present copy. A backup that began before that has an earlier copy, or none.
    return volume.copied_ms if volume.copied_ms <= stored.backup_ms else 0


def other_losses(registry: StateMachineRegistry, now_ms: int, flushed: Mapping[str, int], *, is_current: bool) -> Iterator[Loss]:
    """Yield the losses at each location. `flushed` names each Redis that has just put all of its writes into Loggos files."""
    survey = take_survey(registry, now_ms)
    scheduled = {location: progress for progress, location in progresses(registry)}
    for destination in read_destinations(registry):
        location = destination.status.location
        progress = scheduled.get(location, Progress())
        stored = stored_until(survey, destination, progress, is_current=is_current)
        for redis in redis_archives(registry, now_ms):
            safe_ms = max(stored.prepared_ms, progress.redis_ms.get(redis.name, 0)) if stored.backup_ms else 0
            if stored.files_ms == now_ms:
                safe_ms = now_ms if redis.name in flushed else max(safe_ms, redis.archived_ms or 0)
            yield _loss(location, DataKind.REDIS, redis.name, safe_ms, now_ms)
        if survey.files:
            yield _loss(location, DataKind.FILES, "", stored.files_ms, now_ms)
        for volume in volume_copies(registry):
            if volume.omission and not volume.copied_ms:
                yield Loss(location, volume.name, kind=DataKind.VOLUME, omission=volume.omission)
            else:
                yield _loss(location, DataKind.VOLUME, volume.name, volume_safe_ms(volume, stored), now_ms)
        yield _loss(location, DataKind.REST, "", stored.backup_ms, now_ms)


def _loss(location: str, kind: DataKind, name: str, safe_ms: int, now_ms: int) -> Loss:
    if not safe_ms:
        return Loss(location, name, kind=kind)
    # If the clock was set back, the loss must not turn into "nothing".
    lost_ms = 0 if safe_ms == now_ms else max(now_ms - safe_ms, 1)
    return Loss(location, name, lost_ms, safe_ms, kind=kind)
