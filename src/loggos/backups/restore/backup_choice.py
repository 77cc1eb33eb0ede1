"""Chooses the backup from which a whole cluster is restored."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from loggos.backups.messages import BackupError
from loggos.backups.offsite.archives import latest_backup
from loggos.backups.repository.repository import Repository
from loggos.backups.repository.tail import is_interim
from loggos.backups.repository.verify_and_prune import Progress
from loggos.backups.restore.from_backup import Restore


def choose_restore(
    repository: Repository,
    backup: str,
    progress: Progress,
    warn: Callable[[str], None],
    *,
    keys: Sequence[bytes],
    is_rehearsal: bool,
    is_latest: bool,
) -> Restore:
    """Return the restore of the backup with this name, or of the newest usable one for "". Raises BackupError.

    The commits that have followed a named backup are restored only if `is_latest`. `keys` decrypt the fleet's secrets.
    """
    warnings: list[str] = []
    if backup:
        manifest = repository.manifest(backup)
    else:
        manifest, warnings = latest_backup(repository, progress)
    regular = manifest
    if is_interim(manifest.name):  # An interim backup has the volumes of the regular backup before it.
        with suppress(BackupError):  # which is also raised for the name "-", if there is no earlier backup
            earlier = [name for name in repository.names() if name < manifest.name]
            regular = repository.manifest(max(earlier, default="-"))
    for warning in warnings:
        warn(f"{warning}, so an earlier backup is used")
    for warning in regular.unsaved.values():
        warn(f"{warning}. To restore an earlier backup, see `loggos backup ls`, and name it with --backup")
    with_tail = is_latest or not backup
    restore = Restore(repository, manifest, progress, saved_keys=keys, is_rehearsal=is_rehearsal, with_tail=with_tail)
    restore.volumes_ms = regular.wall_ms
    return restore
