"""Chooses the backup from which a whole cluster is restored.

Besides the *regular* backups, a repository has *interim* ones, which the cluster takes by itself in between, and which copy no
volumes (the local directories of services). It also has the *tail*: the databases' WAL that was copied after a backup. A
*displaced* backup is one of a restored copy whose original has turned out to live (repository/lines.py).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from loggos.backups.capture.store_claim import has_shipped_since
from loggos.backups.messages import BackupError
from loggos.backups.offsite.archives import latest_backup
from loggos.backups.repository.lines import time_ms
from loggos.backups.repository.manifest import Manifest
from loggos.backups.repository.repository import Repository
from loggos.backups.repository.tail import is_interim
from loggos.backups.repository.verify_and_prune import Progress
from loggos.backups.restore.from_backup import Restore
from loggos.backups.restore.original import Succession
from loggos.backups.stores.store import StoreError
from loggos.base.errors import ConfigError

# A copy that has taken backups for this long has not been displaced by its original's nightly backup. The original was probably
# down, and the copy in use.
_IN_USE_MS: Final = 24 * 3_600_000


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
    takes_over: bool = False,
) -> Restore:
    """Return the restore of the backup named `backup`, or of the newest usable one for "". Raises BackupError.

    The tail is restored with the newest backup, but with a named one only if `is_latest`. `keys` decrypt the applications'
    secrets. `is_rehearsal` restores a cluster for practice, which serves its data but runs no workloads. `takes_over`
    restores one that replaces the original even if that runs.
    """
    if takes_over and is_rehearsal:
        raise ConfigError("a rehearsal takes nothing over: give either --rehearsal or --take-over")
    warnings: list[str] = []
    newest = _newest_of_living_line(repository, may_record=not is_rehearsal)
    if backup:
        manifest = repository.manifest(backup)
    else:
        manifest, warnings = latest_backup(repository, progress)
        _explain_choice(repository, manifest, warn)
    regular = manifest
    if is_interim(manifest.name):  # An interim backup has the volumes of the regular backup before it.
        # Without an earlier backup, the invalid name "-" raises BackupError, and `regular` stays the interim backup.
        with suppress(BackupError):
            earlier = [name for name in _names_beside(repository, manifest.name) if name < manifest.name]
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
    restore.succession = Succession(repository, newest, takes_over=takes_over)
    restore.unsaved = regular.unsaved
    return restore


def _names_beside(repository: Repository, name: str) -> list[str]:
    """Return the regular backups that a backup may follow: the displaced ones only if they are of its own line."""
    entries = repository.lines().entries
    line = next((entry.line for entry in entries if entry.name == name), None)
    own = {entry.name for entry in entries if entry.line == line}.intersection(repository.stored_names())
    return [each for each in own.union(repository.names()) if not is_interim(each)]


def _newest_of_living_line(repository: Repository, *, may_record: bool) -> Manifest | None:
    """Displace the backups of each copy whose original has shipped files since, and return the newest readable one that is left.

    The original would displace them at its next check of the store, but may have been lost before that.
    """
    for name in reversed(repository.all_names()):
        if repository.presumed and name not in repository.all_names():
            continue
        try:
            manifest = repository.manifest(name)
        except BackupError:  # The choice of the backup reports that.
            return None
        origin = manifest.origin
        if not origin.is_copy or not has_shipped_since(repository, origin.original):
            return manifest
        sign = repository.lines().sign_of_life(origin.line.original, time.time_ns() // 1_000_000)
        repository.presumed.append(sign)
        if may_record:  # or the restored cluster would find the copy's backups ahead of its own
            with suppress(StoreError):  # the credentials may only read
                repository.record(sign)
    return None


def _explain_choice(repository: Repository, manifest: Manifest, warn: Callable[[str], None]) -> None:
    """Say which cluster's data is restored if several have used the store. Raises ConfigError if only the owner can choose."""
    lines = repository.lines()
    line = manifest.origin.line
    displaced = lines.displaced()
    # What a take-over has displaced needs no mention, since the owner has decided.
    copies = [each for each in lines.entries if each.name in displaced and each.line.taken_over_ms == line.taken_over_ms]
    if copies:
        last = copies[-1]
        first = next(each for each in copies if each.line == last.line)
        if time_ms(last.name) - time_ms(first.name) >= _IN_USE_MS:
            raise ConfigError(
                f"two clusters have used {repository.location}: a restored one for more than a day, and then its original "
                f"again. Nothing was restored: choose the original with `--backup {manifest.name} --latest`, or the restored one "
                f"with `--backup {last.name} --latest`"
            )
        warn(f"the backups of a restored copy, up to {last.name}, are left out, because its original has run since")
    earlier = [each.name for each in lines.entries if each.line == line.original and each.name in lines.stored]
    if manifest.origin.is_copy and earlier:
        warn(
            f"backup {manifest.name} is of a restored cluster, whose original has sent nothing since. "
            f"To restore that original instead, add `--backup {earlier[-1]} --latest`"
        )
