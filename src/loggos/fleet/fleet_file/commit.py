"""Asks git which commit a fleet file and its code are from."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos.base.errors import InputError
from loggos.fleet.code.folder import list_folder
from loggos.fleet.state.applications import GitCommit

if TYPE_CHECKING:
    from loggos.fleet.fleet_file.reader import FleetFile

GIT_TIMEOUT_S: Final = 30
TEXT_CHARS_MAX: Final = 200  # of a subject or an author
_LAST_COMMIT: Final = ("log", "-1", "--no-show-signature", "--encoding=UTF-8", "--format=%H%x00%s%x00%an")
_STATUS: Final = ("status", "--porcelain", "-z", "--no-renames", "--untracked-files=all")


def commit_of(file: FleetFile, warn: Callable[[str], None]) -> GitCommit | None:
    """Return the commit that is checked out, or None if git tracks nothing of the project."""
    own = file.path.resolve()
    folders = sorted({source.folder.resolve() for source in file.sources.values() if source.folder})
    start = folders[0] if folders else own.parent
    top = next((folder for folder in (start, *start.parents) if (folder / ".git").exists()), None)
    if top is None:
        return None
    inside = [str(path) for path in (own, *folders) if path.is_relative_to(top)]
    try:
        if not _git(top, "ls-files", "--", *inside):
            return None
        digest, subject, author = _git(top, *_LAST_COMMIT).rstrip("\n").split("\0")
        changes = _git(top, *_STATUS, "--", *inside).split("\0")[:-1]
    except (OSError, ValueError, subprocess.SubprocessError) as error:
        cause = os.fsdecode(getattr(error, "stderr", b"") or b"").partition("\n")[0] or error
        warn(f"the release names no commit, because git cannot read {top}: {cause}")
        return None
    untracked = {top / change[3:] for change in changes if change.startswith("??")}
    is_dirty = len(untracked) < len(changes) or own in untracked or _uploads_any(folders, untracked)
    return GitCommit(digest, _printable(subject), _printable(author), is_dirty)


def _git(folder: Path, *words: str) -> str:
    command = ["git", "--no-optional-locks", "--literal-pathspecs", "-C", str(folder), *words]
    return os.fsdecode(subprocess.run(command, input=b"", capture_output=True, check=True, timeout=GIT_TIMEOUT_S).stdout)


def _uploads_any(folders: list[Path], paths: set[Path]) -> bool:
    with suppress(InputError):  # the upload reports it
        return bool(paths) and any(folder / member.name in paths for folder in folders for member in list_folder(folder))
    return True


def _printable(text: str) -> str:
    return "".join(letter if letter.isprintable() else " " for letter in text[:TEXT_CHARS_MAX])
