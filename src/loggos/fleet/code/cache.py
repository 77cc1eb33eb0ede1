"""What a node's caches of environments and builds share: each entry is a folder with a file lock, marked as complete last."""

from __future__ import annotations

import fcntl
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Final

COMPLETE: Final = "loggos-complete"  # its modification time is that of the entry's last use
SYNCS_MAX: Final = 200  # for more files, one sync of the file system is faster, although it also writes other processes' data


@contextmanager
def exclusively(path: Path, *, waits: bool = True) -> Iterator[None]:
    """Hold the file lock of an entry. Eviction removes the lock's file, so a waiter may have to open it again."""
    while True:
        with path.with_suffix(".lock").open("a") as guard:
            fcntl.flock(guard, fcntl.LOCK_EX | (0 if waits else fcntl.LOCK_NB))
            if os.fstat(guard.fileno()).st_nlink:
                yield
                return


def last_use_s(path: Path) -> float:
    """Return when an entry was used last, or 0 if it is not complete."""
    try:
        return (path / COMPLETE).stat().st_mtime
    except FileNotFoundError:
        return 0.0


def mark_complete(path: Path, text: str) -> None:
    """Make an entry durable and then mark it, so that a power cut cannot leave the mark beside empty files."""
    pending = path / f"{COMPLETE}.next"
    pending.write_text(text)
    has_few = len(list(islice(path.rglob("*"), SYNCS_MAX))) < SYNCS_MAX
    if has_few or not _sync_file_system(pending):
        for each in (*path.rglob("*"), path):
            with suppress(OSError):  # a dangling link
                descriptor = os.open(each, os.O_RDONLY)
                try:
                    os.fsync(descriptor)
                finally:
                    os.close(descriptor)
    pending.rename(path / COMPLETE)


def _sync_file_system(path: Path) -> bool:
    import ctypes

    with path.open("rb") as file:
        return sys.platform == "linux" and not ctypes.CDLL(None).syncfs(file.fileno())
