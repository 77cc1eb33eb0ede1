"""The versions of Loggos that `loggos setup` and `loggos upgrade` keep on a machine. remote/steps.sh uses the same layout.

    /opt/loggos                  a link to the version that the node runs, or a virtual environment that was made by hand
    /opt/loggos-versions/NAME/   a virtual environment for each version
    /opt/loggos-versions/former  a link to the version to go back to; it exists only while a switch is unfinished
    /opt/loggos-versions/ready   the services that were ready before that switch

The units and the tasks' environments name only /opt/loggos, so a switch rebuilds no environment.
"""

from __future__ import annotations

import ctypes
import os
import sys
from pathlib import Path
from typing import Final

CURRENT: Final = Path("/opt/loggos")
VERSIONS: Final = Path("/opt/loggos-versions")
FORMER: Final = VERSIONS / "former"
READY_SERVICES: Final = VERSIONS / "ready"
# Arguments of renameat2(2), which Python does not wrap.
_AT_FDCWD: Final = -100
_RENAME_EXCHANGE: Final = 2


def installed_python() -> str:
    """Return the path by which the units start this interpreter. For the current version, it leads through the link."""
    if CURRENT.is_symlink() and CURRENT.resolve() == Path(sys.prefix).resolve():
        return str(CURRENT / "bin/python")
    return sys.executable


def remember_former() -> None:
    """Record the current version as the one to go back to, unless an unfinished switch has recorded one. Raises OSError."""
    if not CURRENT.is_symlink():
        _move_behind_link()
    if not FORMER.is_symlink():
        _link(FORMER, CURRENT.resolve())


def activate(version: Path) -> None:
    """Make a version the current one. No process of the node may run meanwhile. Raises OSError."""
    _link(CURRENT, version)


def _link(path: Path, target: Path) -> None:
    """Make `path` a symbolic link to `target`, atomically and durably."""
    temporary = VERSIONS / "link"
    temporary.unlink(missing_ok=True)
    temporary.symlink_to(target)
    temporary.replace(path)
    descriptor = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _move_behind_link() -> None:
    """Exchange a hand-made environment with a link to its next place, so that neither its node nor a crash finds it missing."""
    kept = VERSIONS / f"by-hand-{CURRENT.stat().st_ino}"
    kept.unlink(missing_ok=True)
    kept.symlink_to(kept)  # After the exchange, this link is at CURRENT and the environment is at `kept`.
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.renameat2(_AT_FDCWD, bytes(CURRENT), _AT_FDCWD, bytes(kept), _RENAME_EXCHANGE):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(CURRENT))
