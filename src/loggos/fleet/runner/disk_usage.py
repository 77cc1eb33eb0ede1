"""Measures the disk space of a task, a few files at a time, so that its shim stays responsive.

Quotas would be exact, but they need root and a file system that was set up for them. A measurement examines every file, so
it waits until the file system's free space has moved. Others may free what the task fills, so it does not wait for ever.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.fleet.runner.processes import descendants
from loggos.fleet.runner.trees import walk

ROUND_MS: Final = 1_000  # between two looks at the file system
STILL_ROUNDS_MAX: Final = 30  # between two measurements
STILL_BYTES: Final = 1 << 20  # by which the free space must move before a measurement, unless the task has less room
STEP_FILES: Final = 500  # are looked at in one go
STEP_MS: Final = 50  # between two steps, which bounds the CPU time that a task with many files costs
SMALL_BLOCKS: Final = 128  # of 512 bytes; smaller files are not remembered, which bounds the shim's memory
FILE_BYTES_MIN: Final = 512  # what an empty file counts for, since inodes run out too


def free_space(directory: Path) -> tuple[int, int] | None:
    """Return the free bytes of a file system, and what its free inodes would count for. None if they are unknown."""
    try:
        status = os.statvfs(directory)
    except OSError:
        return None
    return status.f_bfree * status.f_frsize, status.f_ffree * FILE_BYTES_MIN


def delays_until_full(
    directory: Path,
    bytes_max: int,
    on_total: Callable[[int], None],
    read_free: Callable[[Path], tuple[int, int] | None] = free_space,
) -> Iterator[int]:
    """Measure the calling shim's task over and over. Yield the milliseconds until the next step; end once it is too large."""
    yield ROUND_MS
    while True:
        before = read_free(directory)
        total = 0
        for count, size in enumerate(_sizes(directory), 1):
            total += size
            if total > bytes_max:
                return
            if count % STEP_FILES == 0:
                yield STEP_MS
        on_total(total)
        moved_bytes = 0
        for _ in range(STILL_ROUNDS_MAX):
            yield ROUND_MS
            after = read_free(directory)
            if before is None or after is None:
                break
            moved_bytes += sum(abs(later - earlier) for earlier, later in zip(before, after, strict=True))
            if moved_bytes >= min(STILL_BYTES, bytes_max - total):
                break
            before = after


def _sizes(directory: Path) -> Iterator[int]:
    """Yield the space of each file, including deleted ones that are still open. One that was already counted yields 0."""
    device = None
    seen = set()  # a file may have several names, or be moved or deleted during the measurement
    for _, _, status in walk(directory):
        yield 0 if status.st_ino in seen else max(status.st_blocks * 512, FILE_BYTES_MIN)
        device = status.st_dev
        if status.st_blocks > SMALL_BLOCKS or status.st_nlink > 1:
            seen.add(status.st_ino)
    for link in _open_files():
        size = 0
        with suppress(OSError):
            if _is_own_deleted_file(link, directory):
                status = link.stat()
                if status.st_dev == device and status.st_ino not in seen:
                    seen.add(status.st_ino)
                    size = status.st_blocks * 512
        yield size


def _is_own_deleted_file(link: Path, directory: Path) -> bool:
    """Return whether a descriptor's file is deleted, and not one that the task merely reads, such as an updated library.

    A file in a private /tmp is not named by its path in `directory`. The link's mode shows how it was opened (proc_pid_fd(5)).
    """
    target = link.readlink()
    return target.name.endswith(" (deleted)") and (target.is_relative_to(directory) or bool(link.lstat().st_mode & stat.S_IWUSR))


def _open_files() -> Iterator[Path]:
    for process in descendants(os.getpid()):
        with suppress(OSError):
            yield from Path(f"/proc/{process.pid}/fd").iterdir()
