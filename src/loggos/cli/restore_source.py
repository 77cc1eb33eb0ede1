"""What `loggos restore` and `loggos init --restore` share: the options that say what to restore, and how."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

from typer import Option

from loggos.cli.exit_codes import warn
from loggos.cli.passphrase import open_repository

if TYPE_CHECKING:
    from loggos.operations.backup.restore import Restore
    from loggos.operations.backup.verify_and_prune import Progress

_NAMES_SHOWN: Final = 5

RehearsalOption = Annotated[bool, Option("--rehearsal", help="Restore a cluster that runs no workloads, alerts or schedules")]
SavedSecretsOption = Annotated[
    Path | None,
    Option("--saved-secrets", metavar="DIR", help="The former cluster's secrets directory, to decrypt the fleet's secrets"),
]


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """The backup named `backup` at `url`, or the newest one if that is ""."""

    url: str
    backup: str = ""
    passphrase_file: Path | None = None
    saved_secrets: Path | None = None
    is_rehearsal: bool = False

    def open(self, progress: Progress) -> Restore:
        """Read the backup's manifest, and return its restore. Raises BackupError and ConfigError."""
        from loggos.operations.backup.resealing import saved_keys
        from loggos.operations.backup.restore import Restore

        keys = saved_keys(self.saved_secrets) if self.saved_secrets is not None else []
        repository = open_repository(self.url, self.passphrase_file)
        manifest = repository.manifest(self.backup)
        for warning in manifest.unsaved.values():
            warn(f"{warning}. To restore an earlier backup, see `loggos backup ls`, and name it with --backup")
        return Restore(repository, manifest, progress, saved_keys=keys, is_rehearsal=self.is_rehearsal)

    def report(self, restore: Restore) -> None:
        """Warn of whatever will not work in the restored cluster."""
        if self.is_rehearsal:
            warn("the cluster is a rehearsal: it runs no workloads, alerts or schedules")
        if names := restore.unreadable:
            more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
            what = ", ".join(names[:_NAMES_SHOWN]) + more
            warn(f"the backup has no key for the {what}: set each again, or repeat the restore with --saved-secrets DIR")
