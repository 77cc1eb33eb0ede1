"""What a node's caches of environments and builds share: each entry is a folder with a file lock, marked as complete last."""

from __future__ import annotations

import fcntl
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

COMPLETE: Final = "loggos-complete"  # its modification time is that of the entry's last use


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
    import ctypes

    pending = path / f"{COMPLETE}.next"
    pending.write_text(text)
    with pending.open("rb") as file:  # One sync of the file system is much faster than one for each of many files.
        if sys.platform != "linux" or ctypes.CDLL(None).syncfs(file.fileno()):
            os.sync()
    pending.rename(path / COMPLETE)
