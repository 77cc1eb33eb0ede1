"""Asks git about the repository that a folder is in. Nothing here changes the repository."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Final

from loggos.base.errors import LoggosError

TIMEOUT_S: Final = 30
# A file system monitor is a program that the repository's settings name, and reading a project must run none.
_OPTIONS: Final = ("--no-optional-locks", "--literal-pathspecs", "-c", "core.fsmonitor=false")


class GitError(LoggosError):
    """git is missing or has failed. The message is the first line of its error."""


def repository_of(folder: Path) -> Path | None:
    """Return the top of the work tree that has a folder, if there is one. The folder's path must be absolute."""
    return next((each for each in (folder, *folder.parents) if (each / ".git").exists()), None)


def run_git(folder: Path, *words: str) -> str:
    """Run git in a folder, and return its output. Raises GitError."""
    command = ["git", *_OPTIONS, "-C", str(folder), *words]
    try:
        done = subprocess.run(command, input=b"", capture_output=True, check=False, timeout=TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise GitError(str(error)) from None
    if done.returncode:
        raise GitError(os.fsdecode(done.stderr).partition("\n")[0] or f"git has exited with {done.returncode}")
    return os.fsdecode(done.stdout)


def tracked_files(folder: Path) -> list[str]:
    """Return the relative paths of the files below a folder that git tracks, also in submodules. Raises GitError."""
    if repository_of(folder) is None:
        return []
    return run_git(folder, "ls-files", "-z", "--recurse-submodules").split("\0")[:-1]
