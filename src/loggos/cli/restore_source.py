"""What `loggos restore` and `loggos init --restore` share: the options that say what to restore, and how."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

from typer import Option

from loggos.cli.backup_output import format_time
from loggos.cli.exit_codes import warn
from loggos.cli.passphrase import open_repository
from loggos.operations.backup.messages import BackupError

if TYPE_CHECKING:
    from loggos.operations.backup.verify_and_prune import Progress
    from loggos.operations.restore.from_backup import Restore

_NAMES_SHOWN: Final = 5

RehearsalOption = Annotated[bool, Option("--rehearsal", help="Restore a cluster that runs no workloads, alerts or schedules")]
LatestOption = Annotated[bool, Option("--latest", help="With --backup, also restore the commits that have followed that backup")]
SavedSecretsOption = Annotated[
    Path | None,
    Option("--saved-secrets", metavar="DIR", help="The former cluster's secrets directory, to decrypt the fleet's secrets"),
]


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """The backup named `backup` at `url`, or the newest one with the commits after it if that is ""."""

    url: str
    backup: str = ""
    passphrase_file: Path | None = None
    saved_secrets: Path | None = None
    is_rehearsal: bool = False
    is_latest: bool = False

    def open(self, progress: Progress) -> Restore:
        """Read the backup's manifest, and return its restore. Raises BackupError and ConfigError."""
        from loggos.operations.backup.tail import is_interim
        from loggos.operations.offsite.archives import latest_backup
        from loggos.operations.restore.from_backup import Restore
        from loggos.operations.restore.resealing import saved_keys

        keys = saved_keys(self.saved_secrets) if self.saved_secrets is not None else []
        repository = open_repository(self.url, self.passphrase_file)
        manifest, warnings = (repository.manifest(self.backup), []) if self.backup else latest_backup(repository, progress)
        regular = manifest
        if is_interim(manifest.name):  # which has the volumes of the backup before it
            with suppress(BackupError):
                regular = repository.manifest(max((name for name in repository.names() if name < manifest.name), default="-"))
        for warning in warnings:
            warn(f"{warning}, so an earlier backup is used")
        for warning in regular.unsaved.values():
            warn(f"{warning}. To restore an earlier backup, see `loggos backup ls`, and name it with --backup")
        with_tail = self.is_latest or not self.backup
        restore = Restore(repository, manifest, progress, saved_keys=keys, is_rehearsal=self.is_rehearsal, with_tail=with_tail)
        restore.volumes_ms = regular.wall_ms
        return restore

    def report(self, restore: Restore) -> None:
        """Say up to when the databases and the files return, and warn of whatever will not work in the restored cluster."""
        for database, until_ms in restore.tail.until_ms.items():
            warn(f"database {database} returns with its commits until about {format_time(until_ms)}")
        if restore.tail.until_ms or restore.volumes_ms != restore.manifest.wall_ms:
            times = f"{format_time(restore.manifest.wall_ms)}, and volumes as of {format_time(restore.volumes_ms)}"
            warn(f"uploads and other files return as of {times}")
        for warning in restore.tail.warnings:
            warn(warning)
        if self.is_rehearsal:
            warn("the cluster is a rehearsal: it runs no workloads, alerts or schedules")
        if names := restore.unreadable:
            more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
            what = ", ".join(names[:_NAMES_SHOWN]) + more
            warn(f"the backup has no key for the {what}: set each again, or repeat the restore with --saved-secrets DIR")
