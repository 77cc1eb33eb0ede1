"""What each PostgreSQL instance (replica) publishes about its disk, for the other instances and for problem reports.

Each running instance has one ephemeral znode in the cluster's ZooKeeper tree, SPACE_ZNODE/REPLICA.STAGE. The stage is part of the
name, because a cluster whose disks are all full can still delete znodes, but cannot create or change any. The znode of a former
stage can therefore always be removed: a stage may be unknown, but it does not stay outdated.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import Final

import msgspec

SPACE_ZNODE: Final = "space"  # the parent of those znodes, below the database's own znode


class Stage(IntEnum):
    """How short of space a disk is. The thresholds of free space depend on the size of the disk (`DiskLadder`)."""

    AMPLE = 0
    TIGHT = 1  # The disk is reported as nearly full, but writes continue.
    READ_ONLY = 2  # Further write transactions are rejected. A lack of inodes also leads here.
    TERMINATING = 3  # So little space is left, or soon will be, that running writes are terminated too.


class DatabaseUsage(msgspec.Struct, frozen=True):
    """The content of an instance's znode: what takes the instance's disk space. Nothing is measured while space is ample."""

    table: str = ""  # the name of the largest table, quoted as SQL needs it
    table_bytes: int = 0  # the size of that table with its indexes
    wal_bytes: int = 0
    unarchived_bytes: int = 0  # the WAL that has yet to be copied to the backup archive
    slot: str = ""  # the replication slot that retains the most WAL, apart from the standbys' slots
    slot_bytes: int = 0  # the WAL that `slot` retains
    is_view: bool = False  # whether `table` is a materialized view
    referring: tuple[str, ...] = ()  # the tables whose foreign keys lead to `table`, which TRUNCATE must name too
    temporary_bytes: int = 0  # the size of the temporary files of running queries
    temporary_pid: int = 0  # the server process whose temporary files are largest


def marker_name(replica: int, stage: Stage) -> str:
    """Return the name of an instance's znode."""
    return f"{replica}.{stage.value}"


def stages_of(names: Iterable[str]) -> dict[int, Stage]:
    """Return the stage by replica number, from the names of the instances' znodes. Names of another form are ignored."""
    stages = {str(stage.value): stage for stage in Stage}
    parts = (name.partition(".") for name in names)
    return {int(replica): stages[stage] for replica, _, stage in parts if replica.isdecimal() and stage in stages}
