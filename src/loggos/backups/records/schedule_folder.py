"""Identifies the folder of a schedule, whose path may lead elsewhere on each node, and elsewhere again after an unmount.

The command that sets the schedule writes a random id into the folder that it sees. A node uses the path only while it finds that
id there, and never creates the folder. So all backups are in one place, whether or not it is shared between machines.
"""

from __future__ import annotations

import os
import re
import secrets
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.backups.messages import BackupError
from loggos.base.errors import ConfigError
from loggos.security.private_files import write_private

ID_FILE: Final = "schedule-id"
_FSTAB: Final = Path("/etc/fstab")


def mark_folder(folder: Path, scheduled_id: str = "", fstab: Path = _FSTAB) -> str:
    """Create the folder and its id if they are missing, and return the id. Raises ConfigError.

    `scheduled_id` is that of the schedule that the path already has.
    """
    try:
        found = _read_id(folder)
        if scheduled_id and found != scheduled_id:
            raise ConfigError(
                f"on this machine, {folder} is not the folder that its schedule uses: mount that, run the command on a machine "
                "that has it, or first remove the schedule with `loggos backup schedule rm`"
            )
        if found:
            return found
        _check_mounted(folder, fstab)
        names = set(os.listdir(folder)) - {"lost+found"} if folder.exists() else set()
        if names and not {"locks", "objects"} & names:  # an installed node becomes the owner of the folder
            raise ConfigError(f"{folder} holds other files, such as {min(names)}: give the backups a folder of their own")
        folder.mkdir(0o700, parents=True, exist_ok=True)
        write_private(folder / ID_FILE, secrets.token_hex(16).encode())
        return _read_id(folder)
    except OSError as error:
        raise ConfigError(f"cannot use the folder {folder}: {error.strerror}: use sudo, or name another") from None


def require_folder(folder: Path, expected_id: str) -> None:
    """Raise BackupError unless the path leads to the folder with this id."""
    try:
        found = _read_id(folder)
    except OSError as error:
        raise BackupError(f"cannot read {folder}: {error.strerror}") from None
    if found != expected_id:
        state = "has another" if found else "lacks the file"
        raise BackupError(f"{folder} {state} {ID_FILE}: its disk is not mounted, or the folder is on another machine")


def _read_id(folder: Path) -> str:
    with suppress(FileNotFoundError):
        text = (folder / ID_FILE).read_text("ascii", "replace").strip()
        return text if re.fullmatch("[0-9a-f]{32}", text) else ""
    return ""


def _check_mounted(folder: Path, fstab: Path) -> None:
    """Raise ConfigError if the folder is below a mount point of `fstab` on which nothing is mounted."""
    mounted = _mount_points(Path("/proc/self/mounts"))  # `ismount` misses bind mounts
    for point in _mount_points(fstab):
        real = Path(os.path.realpath(point))
        if folder.resolve().is_relative_to(real) and str(real) not in mounted and not os.path.ismount(real):
            raise ConfigError(f"{folder} is on {point}, which {fstab} lists, but which is not mounted: mount it first")


def _mount_points(table: Path) -> list[str]:
    with suppress(OSError):
        points = re.findall(r"^[ \t]*[^#\s]\S*[ \t]+(/\S*)", table.read_text("utf-8", "replace"), re.MULTILINE)
        return [point.replace("\\040", " ") for point in points]
    return []
