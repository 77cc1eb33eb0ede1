"""A node's size thresholds for journal, snapshots and free space, scaled down on a small volume such as a tmpfs."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from loggos.base.disk_ladder import DiskLadder
from loggos.base.errors import ConfigError, OutOfSpaceError
from loggos.base.limits import (
    DISK_RESERVE_BYTES,
    LOG_TAIL_BYTES,
    SEGMENT_BYTES,
    SEGMENT_VOLUME_SHARE,
    SNAPSHOT_JOURNAL_BYTES,
    SNAPSHOT_JOURNAL_VOLUME_SHARE,
)

NEW_NODE_BYTES_MIN: Final = 8 << 20  # free space that a new node needs: two journal segments and a first snapshot
VOLUME_BYTES_MIN: Final = 16 << 20  # smallest volume: a 1 MiB request takes 1 MiB in each of two snapshots and the journal


@dataclass(frozen=True, slots=True)
class StorageSizes:
    """Sizes in bytes: of a journal segment, the journal between snapshots, the log in memory, and the disk space kept free.

    The simulator uses small values.
    """

    segment_bytes: int = SEGMENT_BYTES
    snapshot_journal_bytes: int = SNAPSHOT_JOURNAL_BYTES
    log_tail_bytes: int = LOG_TAIL_BYTES
    disk_reserve_bytes: int = DISK_RESERVE_BYTES


def fit_to_volume(sizes: StorageSizes, volume_bytes: int, data: str) -> StorageSizes:
    """Return the storage thresholds scaled down to a volume of `volume_bytes`.

    Raises ConfigError, naming the data directory `data`, if the volume is too small for a node.
    """
    if volume_bytes < VOLUME_BYTES_MIN:
        detail = f"{volume_bytes >> 20} MiB, but a node needs {VOLUME_BYTES_MIN >> 20} MiB"
        raise ConfigError(f"the data directory {data} is on a volume of {detail}: enlarge it or use another one")
    return replace(
        sizes,
        segment_bytes=min(sizes.segment_bytes, volume_bytes // SEGMENT_VOLUME_SHARE),
        snapshot_journal_bytes=min(sizes.snapshot_journal_bytes, volume_bytes // SNAPSHOT_JOURNAL_VOLUME_SHARE),
        disk_reserve_bytes=min(sizes.disk_reserve_bytes, DiskLadder.of(volume_bytes).log),
    )


def check_free_space(free_bytes: int, data: str) -> None:
    """Raise OutOfSpaceError if a new node lacks the space to start. Otherwise the others would wait for it during bootstrap."""
    if free_bytes < NEW_NODE_BYTES_MIN:
        free = f"{free_bytes >> 20} MiB"
        needed = f"{NEW_NODE_BYTES_MIN >> 20} MiB"
        raise OutOfSpaceError(
            f"{free} are free for the data directory {data}, but a new node needs {needed}: free space or use another directory"
        )
