"""Examines the storage behind a directory: the type of its file system, and how long a synced write takes there."""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import psutil

from loggos.host.disk import data_sync

SYNC_BYTES: Final = 4096  # the size of each timed write
MEMORY_FILE_SYSTEMS: Final = ("tmpfs", "ramfs")  # These keep nothing across a reboot.


def sync_times_s(
    directory: Path, count: int, clock: Callable[[], float] = time.perf_counter, sync: Callable[[int], None] = data_sync
) -> Iterator[float]:
    """Yield the durations of `count` synced writes to a preallocated file that has no name. Raises OSError."""
    with tempfile.TemporaryFile(dir=directory) as file:
        descriptor = file.fileno()
        # Allocating the whole file first keeps its growth out of the timed writes.
        os.pwrite(descriptor, bytes(count * SYNC_BYTES), 0)
        os.fsync(descriptor)
        block = os.urandom(SYNC_BYTES)
        for number in range(count):
            began = clock()
            os.pwrite(descriptor, block, number * SYNC_BYTES)
            sync(descriptor)
            yield clock() - began


def file_system(directory: Path) -> str:
    """Return the type of the file system that holds a directory, by the longest matching mount point, or "unknown"."""
    target = directory.resolve()
    mounts = sorted(psutil.disk_partitions(all=True), key=lambda part: len(part.mountpoint))
    return next((part.fstype for part in reversed(mounts) if target.is_relative_to(part.mountpoint)), "unknown")
