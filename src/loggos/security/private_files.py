"""Writes files that hold secrets."""

from __future__ import annotations

import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path


def write_private(path: Path, data: bytes, like: os.stat_result | None = None, *, inherits_owner: bool = False) -> None:
    """Replace a file atomically and durably. Only its owner can ever read it. Raises OSError.

    With `like`, the status of another file, it gets that file's owner and group if this process may set them. If that group alone
    could also read that file, it can read this one. With `inherits_owner`, root gives it to the owner of its directory.
    """
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, temporary = tempfile.mkstemp(prefix=f".{path.name}.", dir=path.parent)  # with mode 0600
    try:
        with open(descriptor, "wb") as file:
            if inherits_owner and os.geteuid() == 0:
                folder = path.parent.stat()
                with suppress(PermissionError):
                    os.fchown(descriptor, folder.st_uid, folder.st_gid)
            if like is not None:
                with suppress(PermissionError):
                    os.fchown(descriptor, like.st_uid, like.st_gid)
                    if like.st_mode & (stat.S_IRGRP | stat.S_IROTH) == stat.S_IRGRP:  # chosen, and not just the umask's default
                        os.fchmod(descriptor, 0o640)
            file.write(data)
            file.flush()
            os.fsync(descriptor)
        os.replace(temporary, path)
    except OSError:
        os.unlink(temporary)
        raise
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
