"""The admin API endpoints that report what must be copied to the backups' stores, and what a disaster would lose.

Each PostgreSQL database writes its base backups and WAL to an *archive* in the cluster's own file system. Between backups, a
background job copies that WAL to each *location*, a folder or bucket with backups. The job polls BACKUP_SURVEY to find its work.

A database begins another *generation*, with its own folder in the archive, when it is created, recovered or upgraded. An LSN is a
position in the WAL. Patroni, which manages PostgreSQL's fail-over, records the primary's LSN. An endpoint's `level` is the
version of the cluster's protocol from which it is served.
"""

from typing import Final

import msgspec

from loggos.backups.capture.state_machine import BackupRow
from loggos.base.durations import duration
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import Right

TIMELINE_DIGITS: Final = 8  # The name of a WAL segment begins with its timeline, in this many hexadecimal digits.


class Source(msgspec.Struct, frozen=True):
    """A database's current generation, whose WAL is to be copied.

    `path` is the generation's folder in the archive. `folder` is the inode id of that path, and identifies the generation.
    """

    database: str
    path: str
    folder: int
    revision: int = 0  # the version of the database's specification
    newest: str = ""  # the newest WAL segment in its archive
    wal_files: int = 0  # the number of WAL files in its archive
    base_bytes: int = 0  # the total size of the base backups in its archive
    lsn: int = 0  # the position up to which the primary may have commits, or 0 if unknown
    recorded_lsn: int = 0  # the position that Patroni last recorded. It exceeds `lsn` if the WAL between them has no commit.
    recorded_ms: int = 0  # when Patroni recorded that position
    is_running: bool = False

    @property
    def generation(self) -> int:
        """The number that `path` ends with."""
        return int(self.path.rpartition("/")[2])

    @property
    def chance(self) -> str:
        """A text that changes with each new timeline or base backup, which may let a recovery get past a gap in the WAL."""
        return f"{self.newest[:TIMELINE_DIGITS]}:{self.base_bytes}"

    def has_left(self, segment: str) -> bool:
        """Return whether the database is on a later timeline than a segment. The same positions then stand for other commits."""
        return segment[:TIMELINE_DIGITS] < self.newest[:TIMELINE_DIGITS]


class Survey(msgspec.Struct, frozen=True):
    """The state of a cluster's databases, backups and files at one moment.

    `files` is a checksum that changes with every write to the cluster's file system.
    """

    sources: list[Source]
    backups: list[BackupRow]
    files: int = 0
    is_drilling: bool = False  # whether a drill, a trial recovery of a database, has its temporary copy in the cluster's files
    hosts: tuple[str, ...] = ()  # the nodes' addresses for ZooKeeper clients

    def complete_backups(self, location: str) -> list[BackupRow]:
        """Return the cluster's records of its complete backups at a location."""
        return [row for row in self.backups if row.location == location and row.is_complete]

    def newest_backup(self, location: str) -> str:
        """Return the name of the last complete backup at a location, or ""."""
        return max((row.name for row in self.complete_backups(location)), default="")


class Loss(msgspec.Struct, frozen=True):
    """What a database would lose at most if only `location` survived: `lost_ms` of commits, or an unknown amount for None."""

    location: str
    database: str
    lost_ms: int | None = None
    safe_ms: int = 0  # The location has all commits up to this Unix time.
    segment: str = ""  # the last WAL segment that a recovery from the location reaches
    error: str = ""  # why the location is falling behind, or ""

    @property
    def text(self) -> str:
        """The loss in words, such as "nothing". A loss below 1 s is rounded up."""
        if self.lost_ms is None:
            return "unknown"
        return f"{duration(max(self.lost_ms, 1_000))} of commits" if self.lost_ms else "nothing"


BACKUP_SURVEY: Final = Endpoint("backup/survey", Right.ADMIN, Arguments, Survey, level=7)
BACKUP_LOSSES: Final = Endpoint("backup/losses", Right.BACKUP, Arguments, list[Loss], level=7)
