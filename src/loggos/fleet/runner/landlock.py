"""Keeps tasks from reading the node's files where both run as one user, through Landlock (Linux 5.19 and later).

Landlock can only allow, so a directory is hidden by allowing everything beside it and beside each of its ancestors. A file that
is created directly in such an ancestor after the task has started is therefore unreadable too. Only reading is restricted.

Restricting writes would also forbid creating files in every directory above the node's data.
"""

from __future__ import annotations

import ctypes
import os
import stat
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.fleet.runner.kernel import IS_LINUX, PR_SET_NO_NEW_PRIVS, checked, libc, prctl

_CREATE_RULESET: Final = 444
_ADD_RULE: Final = 445
_RESTRICT_SELF: Final = 446
_ASK_VERSION: Final = 1
_PATH_BENEATH: Final = 1
_READ_FILE: Final = 1 << 2
_REFER: Final = 1 << 13  # moving files between directories, which version 1 always forbids


def _call(*arguments: int | bytes | None) -> int:
    return int(libc.syscall(*(ctypes.c_long(value) if isinstance(value, int) else value for value in arguments)))


def is_available() -> bool:
    """Return whether this kernel can hide directories."""
    return IS_LINUX and _call(_CREATE_RULESET, None, 0, _ASK_VERSION) >= 2


def _beside(hidden: Sequence[Path]) -> Iterator[Path]:
    """Yield the files and directories that together cover everything but `hidden`."""
    ancestors = {ancestor for path in hidden for ancestor in path.parents}
    for ancestor in ancestors:
        if not any(ancestor.is_relative_to(path) for path in hidden):
            with suppress(OSError):
                yield from (entry for entry in ancestor.iterdir() if entry not in ancestors and entry not in hidden)


def _allow(ruleset: int, path: Path, access: int) -> None:
    with suppress(OSError):  # a path that has vanished or cannot be reached needs no rule
        target = os.open(path, os.O_PATH | os.O_NOFOLLOW)
        _call(_ADD_RULE, ruleset, _PATH_BENEATH, struct.pack("=Qi", access, target), 0)
        os.close(target)


def is_exposed(path: Path) -> bool:
    """Return whether this user can read a file or enter a directory, or may be able to once it exists."""
    try:
        is_directory = stat.S_ISDIR(path.stat().st_mode)
    except OSError as error:
        return not isinstance(error, PermissionError)
    return os.access(path, os.X_OK if is_directory else os.R_OK)


def hide(hidden: Sequence[Path], visible: Sequence[Path]) -> None:
    """Keep this process and its descendants from reading files in `hidden`, except in `visible`. All paths are resolved ones."""
    hidden = [path for path in hidden if is_exposed(path)]  # hiding /etc/loggos costs later versions of /etc/resolv.conf
    if not hidden or not is_available():
        return
    ruleset = checked(_call(_CREATE_RULESET, struct.pack("=Q", _READ_FILE | _REFER), 8, 0), "create a Landlock ruleset")
    _allow(ruleset, Path("/"), _REFER)  # the kernel still refuses a move or link that would make a hidden file readable
    for path in (*_beside(hidden), *visible):
        _allow(ruleset, path, _READ_FILE)
    prctl(PR_SET_NO_NEW_PRIVS, 1)
    checked(_call(_RESTRICT_SELF, ruleset, 0), "hide the node's files")
    os.close(ruleset)
