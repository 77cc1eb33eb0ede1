"""Chooses the backup from which a whole cluster is restored.

Besides the *regular* backups, a repository has *interim* ones, which the cluster takes by itself in between, and which copy no
volumes (the local directories of services). It also has the *tail*: the databases' WAL that was copied after a backup.
"""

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
    omits_secrets: bool = False,
) -> Restore:
    """Return the restore of the backup named `backup`, or of the newest usable one for "". Raises BackupError.

    The tail is restored with the newest backup, but with a named one only if `is_latest`. `keys` decrypt the applications'
    secrets. `is_rehearsal` restores a cluster for practice, which serves its data but runs no workloads.
    """
    warnings: list[str] = []
    if backup:
        manifest = repository.manifest(backup)
    else:
        manifest, warnings = latest_backup(repository, progress)
    regular = manifest
    if is_interim(manifest.name):  # An interim backup has the volumes of the regular backup before it.
        # Without an earlier backup, the invalid name "-" raises BackupError, and `regular` stays the interim backup.
        with suppress(BackupError):
            earlier = [name for name in repository.names() if name < manifest.name]
            regular = repository.manifest(max(earlier, default="-"))
    for warning in warnings:
        warn(f"{warning}, so an earlier backup is used")
    # `unsaved` has a warning for each database or volume whose latest data the backup lacks.
    for warning in regular.unsaved.values():
        warn(f"{warning}. To restore an earlier backup, see `loggos backup ls`, and name it with --backup")
    with_tail = is_latest or not backup
    restore = Restore(
        repository,
        manifest,
        progress,
        saved_keys=keys,
        is_rehearsal=is_rehearsal,
        with_tail=with_tail,
        omits_secrets=omits_secrets,
    )
    restore.volumes_ms = regular.wall_ms  # the time from which the volumes' data are
    return restore
