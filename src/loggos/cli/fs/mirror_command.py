"""`loggos fs mirror`, which makes a target directory or bucket an exact copy of a source.

A `Mirror` has listed both sides, and compares, copies and deletes single files. This module calls its steps in order, on several
threads. The `FsShell` has the connection to the cluster, and prints errors; its `exit_code` is nonzero after any error.

A *surplus* file is one that only the target has. If any file is not an exact copy at the end, the command names it, and deletes
no surplus file.
"""

from __future__ import annotations

import errno
import sys
from functools import partial
from typing import Annotated, Any

from typer import Argument, Option

from loggos.base.sizes import format_size
from loggos.cli.fs.app import fs_command
from loggos.cli.fs.copy_commands import PANEL, Threads
from loggos.cli.fs.shell import FsShell
from loggos.cli.fs.transfers import open_transfers
from loggos.cli.probe import require_cluster
from loggos.client.files.errors import os_error, printable
from loggos.client.files.mirror.choice import Mirror, open_mirror
from loggos.client.files.mirror.steps import Step
from loggos.client.files.transfers import Transfer

_UNLISTED = "the target took the copy, but does not list it: a similar name may replace or hide it, so rename one of them"


def _resolve_url(shell: FsShell, url: str) -> str:
    """Return the URL, with the cluster's address added to loggos:///PATH.

    Without a profile (a file with credentials), this also checks that the cluster responds, and raises UnreachableError if not.
    """
    url = url.replace("loggos:///", shell.fs.unstrip_protocol("/"), 1)
    if url.startswith("loggos://") and shell.fs.profile is None:
        require_cluster(url.split("/")[2] or shell.fs.cluster, None)
    return url


def _copy_files(shell: FsShell, mirror: Mirror, dry_run: bool, threads: str | None) -> dict[str, int]:
    """Copy the files that differ, and return how many were copied and how many were the same."""
    copied: set[str] = set()
    same: set[str] = set()

    def sync_file(step: Step, callback: Any) -> None:
        if step.is_same():
            same.add(step.name)
            return
        if not dry_run:
            step.copy(callback.relative_update)
        copied.add(step.name)

    with open_transfers(shell, threads) as transfers:
        transfers.total = sum(mirror.sizes.values())
        for names in mirror.rounds():  # Each group of names must be finished before the next begins.
            for step in mirror.steps(names):
                size = mirror.sizes[step.name]
                transfers.add(Transfer(step.name, step.name, size, partial(sync_file, step), step.is_quick, step.is_download))
            transfers.finish()
    unlisted = [] if dry_run else mirror.unlisted(sorted(copied))
    for name in unlisted:
        shell.report_error(os_error(errno.EIO, name, _UNLISTED))
    return {"copied": len(copied.difference(unlisted)), "same": len(same.difference(unlisted))}


def _confirm_surplus(shell: FsShell, mirror: Mirror, threads: str | None) -> None:
    """Ask the source for each surplus file by its name, because a listing can leave out files without an error."""

    def confirm(name: str, callback: Any) -> None:
        mirror.check_absent(name)

    with open_transfers(shell, threads) as transfers:
        for name in mirror.surplus:
            transfers.add(Transfer(name, name, 0, partial(confirm, name), is_download=True))


@fs_command("mirror", PANEL, has_json=True, takes_urls=True)
def _mirror(
    shell: FsShell,
    source: Annotated[str, Argument(metavar="SOURCE", help="A local directory, or any fsspec URL")],
    target: Annotated[str, Argument(metavar="TARGET", help="A local directory, or any fsspec URL")],
    delete: Annotated[bool, Option("--delete", help="Delete files and directories that the source lacks")] = False,
    dry_run: Annotated[bool, Option("--dry-run", help="Only count what would change")] = False,
    threads: Threads = None,
) -> None:
    """Make a directory match another, on any two file systems.

    Every copy is read back and compared. Between buckets, objects keep their keys, headers, metadata and tags. Run the command
    again to resume.

    Example: loggos fs mirror --delete loggos:///data ./backup
    """
    mirror, notes = open_mirror(_resolve_url(shell, source), _resolve_url(shell, target), dry_run, shell.profile_path)
    for note in notes:
        print(printable(f"{shell.name}: {note}"), file=sys.stderr)
    for name, reason in mirror.refused.items():
        shell.report_error(os_error(errno.EINVAL, name, reason))
    # Conflicts are surplus entries in the way of the copy, such as a file where the source has a directory.
    deleted = mirror.remove_conflicts(dry_run) if delete and not shell.exit_code else 0
    if not dry_run:
        for directory in mirror.missing_directories():
            with shell.reporting_errors(directory):
                mirror.make_directory(directory)
    counts = _copy_files(shell, mirror, dry_run, threads)
    if delete and not shell.exit_code:
        _confirm_surplus(shell, mirror, threads)
    if shell.exit_code:
        if delete and mirror.surplus:
            shell.report_error(OSError("surplus files were not deleted, because of the errors above"))
    elif not dry_run:
        deleted += mirror.finish(delete)
    elif delete:
        deleted += len(mirror.surplus)
    counts["deleted"] = deleted
    summary = ", ".join([f"{count:,} {what}" for what, count in counts.items()])
    shell.emit(f"{'dry run: ' if dry_run else ''}{summary}; the source has {format_size(sum(mirror.sizes.values()))}", counts)
