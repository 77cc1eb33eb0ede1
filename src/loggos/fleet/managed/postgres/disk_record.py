"""What a PostgreSQL instance publishes about its disk, for the other instances and for the node's problems (disk_guard.py).

Each running instance has one ephemeral znode, SPACE_ZNODE/REPLICA.STAGE. The stage is part of the name, because a cluster whose
disks are all full still deletes znodes but changes none: a stage may be unknown, but it does not stay outdated.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Final

import msgspec

SPACE_ZNODE: Final = "space"  # below a database's namespace


class Stage(IntEnum):
    """How short of space a disk is, by the rungs of `DiskLadder`."""

    AMPLE = 0
    TIGHT = 1  # below `warning`
    READ_ONLY = 2  # below `databases`, or short of inodes
    TERMINATING = 3  # below `transactions`, or about to be


class DatabaseUsage(msgspec.Struct, frozen=True):
    """The content of that znode: what takes an instance's space. It is not measured while the space is ample."""

    table: str = ""  # the largest, quoted as SQL needs it
    table_bytes: int = 0  # with its indexes
    wal_bytes: int = 0
    unarchived_bytes: int = 0
    slot: str = ""  # the replication slot that retains the most WAL, apart from the standbys' slots
    slot_bytes: int = 0
    is_view: bool = False  # whether `table` is a materialized view
    referring: tuple[str, ...] = ()  # the tables whose foreign keys lead to `table`, which TRUNCATE must name too
    temporary_bytes: int = 0  # in the files of running queries
    temporary_pid: int = 0  # the process that has the most of those


def marker_name(replica: int, stage: Stage) -> str:
    """Return the name of an instance's znode."""
    return f"{replica}.{stage.value}"


def stages_of(names: Iterable[str]) -> dict[int, Stage]:
    """Return the stage of each replica that has one of these znodes."""
    stages = {str(stage.value): stage for stage in Stage}
    parts = (name.partition(".") for name in names)
    return {int(replica): stages[stage] for replica, _, stage in parts if replica.isdecimal() and stage in stages}
