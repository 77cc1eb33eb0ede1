"""Small volumes, which can be filled."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.skip_ledger import may_mount
from tests.waiting import wait_for


def fill(path: Path) -> None:
    """Take all the room there is."""
    with pytest.raises(OSError, match="space"), path.open("wb", buffering=0) as file:
        while True:
            assert file.write(bytes(1 << 16)) > 0


@contextmanager
def small_volume(folder: Path, megabytes: int) -> Iterator[None]:
    """A tmpfs there, while it lasts. Skips where none may be mounted."""
    if not may_mount():
        pytest.skip("mounting a tmpfs is not permitted here")
    folder.mkdir(parents=True, exist_ok=True)
    command = ["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", str(folder)]
    if subprocess.run(command, capture_output=True, check=False).returncode != 0:
        pytest.skip("mounting a tmpfs is not permitted here outside of a namespace")
    try:
        yield
    finally:
        unmount = ["umount", str(folder)]
        wait_for(lambda: subprocess.run(unmount, capture_output=True, check=False).returncode == 0, "nobody uses it")


@contextmanager
def ext4_volume(folder: Path, megabytes: int) -> Iterator[None]:
    """Mount an ext4 file system without reserved blocks. Unlike a tmpfs, it does not count as the memory of a task."""
    if os.geteuid():
        pytest.skip("only root can mount a loop device")
    folder.mkdir(parents=True, exist_ok=True)
    mode = folder.stat().st_mode
    with tempfile.NamedTemporaryFile() as image:
        image.truncate(megabytes << 20)
        subprocess.run(["mkfs.ext4", "-qm0", image.name], check=True)
        subprocess.run(["mount", "-o", "loop", image.name, folder], check=True)
        try:
            folder.chmod(mode)
            yield
        finally:
            subprocess.run(["umount", "--lazy", folder], check=True)


def leave_bytes(path: Path, free_bytes: int) -> None:
    """Extend a file until its volume has only about this much free."""
    with path.open("ab") as file:
        os.posix_fallocate(file.fileno(), path.stat().st_size, shutil.disk_usage(path).free - free_bytes)
