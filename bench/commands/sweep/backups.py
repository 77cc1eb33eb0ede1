"""Encrypted backups of a cluster with many small files, five in each directory."""

from __future__ import annotations

from typing import Final

from bench.commands.sweep.case import Case, Expect, Site, Subject, command, for_all, item

_RESTORE: Final = "loggos restore backups --path /data --as /restored"
_REMOVE: Final = "loggos fs rm -r -f -skipTrash /restored"
_READ: Final = "loggos fs cat '/restored/*/*'"
_RESTORED: Final = f"{_RESTORE}; {_READ}"


def _add_files(site: Site, numbers: range) -> None:
    site.environment["LOGGOS_BACKUP_PASSPHRASE"] = "the passphrase of the sweep's backups"
    fs = site.cluster.fs
    for_all(lambda number: fs.pipe_file(f"/data/{number // 5}/{number}", f"{item(number)}\n".encode()), numbers)


SUBJECTS: Final = (
    Subject(
        "saved-files",
        50,
        _add_files,
        (
            Case("backup create", "loggos backup create backups", before=f"rm -rf backups; {_REMOVE}", result=_RESTORED),
            command("backup verify backups", Expect.NONE),
            Case("restore --path", _RESTORE, before=_REMOVE, result=_READ),
        ),
    ),
)
