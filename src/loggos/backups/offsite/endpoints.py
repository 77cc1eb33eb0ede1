"""The endpoints that say what must follow the backups to their stores, and what a disaster would lose."""

from typing import Final

import msgspec

from loggos.backups.capture.state_machine import BackupRow
from loggos.base.durations import duration
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import Right

TIMELINE_DIGITS: Final = 8  # with which the name of a WAL segment begins


class Source(msgspec.Struct, frozen=True):
    """The generation of a database that takes its commits. `folder` is the inode id of `path`."""

    database: str
    path: str
    folder: int
    revision: int = 0  # of its specification
    newest: str = ""  # the newest WAL segment in its archive
    wal_files: int = 0  # in its archive
    base_bytes: int = 0  # of the base backups in its archive
    lsn: int = 0  # of the primary, or 0 if unknown
    recorded_lsn: int = 0  # as Patroni has last recorded it. `lsn` is lower if the records in between are no commits
    recorded_ms: int = 0  # when it did so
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
    """A cluster at one moment. `files` changes with every write to Loggos files."""

    sources: list[Source]
    backups: list[BackupRow]
    files: int = 0
    is_drilling: bool = False
    hosts: tuple[str, ...] = ()  # for ZooKeeper clients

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
    safe_ms: int = 0
    segment: str = ""
    error: str = ""

    @property
    def text(self) -> str:
        """The loss, for people."""
        if self.lost_ms is None:
            return "unknown"
        return f"{duration(max(self.lost_ms, 1_000))} of commits" if self.lost_ms else "nothing"


BACKUP_SURVEY: Final = Endpoint("backup/survey", Right.ADMIN, Arguments, Survey, level=7)
BACKUP_LOSSES: Final = Endpoint("backup/losses", Right.BACKUP, Arguments, list[Loss], level=7)
