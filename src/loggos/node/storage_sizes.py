"""How much of its volume a node uses before it tidies up: less on a small one (a container's tmpfs, a memory card)."""

from __future__ import annotations

from dataclasses import dataclass, replace

from loggos.base.errors import ConfigError, OutOfSpaceError
from loggos.base.limits import (
    DISK_RESERVE_BYTES,
    LOG_TAIL_BYTES,
    NEW_NODE_BYTES_MIN,
    RESERVE_VOLUME_SHARE,
    SEGMENT_BYTES,
    SEGMENT_VOLUME_SHARE,
    SNAPSHOT_JOURNAL_BYTES,
    SNAPSHOT_JOURNAL_VOLUME_SHARE,
    VOLUME_BYTES_MIN,
)


@dataclass(frozen=True, slots=True)
class StorageSizes:
    """When the journal turns over, a snapshot is made, and applied entries leave memory; simulation makes them small."""

    segment_bytes: int = SEGMENT_BYTES
    snapshot_journal_bytes: int = SNAPSHOT_JOURNAL_BYTES
    log_tail_bytes: int = LOG_TAIL_BYTES
    disk_reserve_bytes: int = DISK_RESERVE_BYTES


def fit_to_volume(sizes: StorageSizes, volume_bytes: int, data: str) -> StorageSizes:
    """Sizes for a volume of so many bytes in all. ConfigError: it is too small for any."""
    if volume_bytes < VOLUME_BYTES_MIN:
        detail = f"{volume_bytes >> 20} MiB, and a node needs {VOLUME_BYTES_MIN >> 20} MiB"
        raise ConfigError(f"the data directory {data} lies on a volume of {detail}: make it larger, or name another one")
    return replace(
        sizes,
        segment_bytes=min(sizes.segment_bytes, volume_bytes // SEGMENT_VOLUME_SHARE),
        snapshot_journal_bytes=min(sizes.snapshot_journal_bytes, volume_bytes // SNAPSHOT_JOURNAL_VOLUME_SHARE),
        disk_reserve_bytes=min(sizes.disk_reserve_bytes, volume_bytes // RESERVE_VOLUME_SHARE),
    )


def check_free_space(free_bytes: int, data: str) -> None:
    """OutOfSpaceError where a new node could not even begin: the others would wait for it at a first start."""
    if free_bytes < NEW_NODE_BYTES_MIN:
        free, needed = f"{free_bytes >> 20} MiB", f"{NEW_NODE_BYTES_MIN >> 20} MiB"
        raise OutOfSpaceError(
            f"{free} are free for the data directory {data}, and a new node needs {needed}: free space, or name another directory"
        )
