"""What `loggos restore` and `loggos init --restore` share: the options that say what to restore, and how."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from typer import Option

from loggos.backups.repository.omissions import left_out_words
from loggos.cli.backup_output import format_time
from loggos.cli.exit_codes import warn
from loggos.cli.passphrase import open_repository
from loggos.protocols.succession import TAKE_OVER_COMMAND

if TYPE_CHECKING:
    from loggos.backups.repository.verify_and_prune import Progress
    from loggos.backups.restore.from_backup import Restore

RehearsalOption = Annotated[bool, Option("--rehearsal", help="Restore a cluster that runs no workloads, alerts or schedules")]
TakeOverOption = Annotated[
    bool, Option("--take-over", help="Take over the backups and DNS records, even if the backup's cluster runs or returns")
]
LatestOption = Annotated[bool, Option("--latest", help="With --backup, also restore the commits that have followed that backup")]
SavedSecretsOption = Annotated[
    Path | None,
    Option("--saved-secrets", metavar="DIR", help="The former cluster's secrets directory, to decrypt the fleet's secrets"),
]
WithoutSecretsOption = Annotated[
    bool, Option("--without-secrets", help="Restore a backup that lacks the key of its secrets, which are then lost")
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
    omits_secrets: bool = False
    takes_over: bool = False

    def open(self, progress: Progress) -> Restore:
        """Read the backup's manifest, and return its restore. Raises BackupError and ConfigError."""
        from loggos.backups.restore.backup_choice import choose_restore
        from loggos.backups.restore.resealing import saved_keys

        keys = saved_keys(self.saved_secrets) if self.saved_secrets is not None else []
        repository = open_repository(self.url, self.passphrase_file)
        return choose_restore(
            repository,
            self.backup,
            progress,
            warn,
            keys=keys,
            is_rehearsal=self.is_rehearsal,
            is_latest=self.is_latest,
            omits_secrets=self.omits_secrets,
            takes_over=self.takes_over,
        )

    def report(self, restore: Restore) -> None:
        """Say up to when the databases and the files return, and warn of whatever will not work in the restored cluster."""
        from loggos.backups.restore.resealing import listed

        for database, until_ms in restore.tail.until_ms.items():
            # An idle database writes no WAL, so the store cannot show whether there were commits after this time.
            until = format_time(until_ms)
            warn(f"database {database} returns with its commits until about {until}. If it was idle after that, none are lost")
        if restore.tail.until_ms or restore.tail.files_ms != restore.volumes_ms:
            times = f"{format_time(restore.tail.files_ms)}, and volumes as of {format_time(restore.volumes_ms)}"
            warn(f"uploads, other files and Redis return as of {times}")
        if paths := restore.tail.put_back:
            warn(f"some deleted files return too, because restored rows may refer to them: {listed(paths)}")
        for warning in restore.tail.warnings:
            warn(warning)
        warn(f"the backup leaves out: {left_out_words(restore.left_out)}")
        if self.is_rehearsal:
            warn("the cluster is a rehearsal: it runs no workloads, alerts or schedules, and no database's subscriptions or jobs")
        if restore.succession.is_watchful:
            warn(
                "the original cluster does not respond, so this one continues its backups and DNS records, and returns them if "
                f"it reappears. Once it is gone for good, run `{TAKE_OVER_COMMAND}`, which also lets its backups expire"
            )
        if names := restore.unreadable:
            warn(f"the backup has no key for the {listed(names)}: set each again, or repeat the restore with --saved-secrets DIR")
