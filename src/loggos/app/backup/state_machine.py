"""The state machine that records the cluster's backups, and the leases of those that are running.

While any lease exists, no node deletes blocks or partitions, applies retention, or compacts. A lease that has ended never
returns, so a renewal that succeeds shows that nothing was deleted since the backup began.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandRejectedError, TableStateMachine
from loggos.base.table import Record, Table

BACKUPS: Final = 20  # the state machine's id
BACKUPS_LEVEL: Final = 5  # the feature level from which its commands may be proposed
LEASE_MS: Final = 120_000  # longer than a call and an upload that both time out
RUNNING_MAX: Final = 4  # each one keeps a copy of the replicated state on a node's disk
HISTORY_MAX: Final = 200
LOCATION_CHARS_MAX: Final = 1_024


class BackupRow(Record, frozen=True):
    """A backup that has begun. One that is not complete may still have left data at `location`, a URL without credentials.

    `expires_ms` is the time on the cluster's clock at which its lease ends, or 0 once the lease has ended.
    """

    name: str
    location: str
    began_wall_ms: int
    expires_ms: int = 0
    is_complete: bool = False


class BeginBackup(Command, frozen=True, tag=1):
    """Takes a lease for a backup. The backup holds the cluster as it is when this command is applied."""

    name: str
    location: str


class RenewBackup(Command, frozen=True, tag=2):
    """Extends the lease of a running backup. It is rejected if the lease has ended."""

    name: str


class EndBackup(Command, frozen=True, tag=3):
    """Ends the lease of a backup. With `is_empty`, the backup has stored nothing, and is removed from the history too."""

    name: str
    is_complete: bool
    is_empty: bool = False


class ExpireBackup(Command, frozen=True, tag=4):
    """Ends the lease of a backup if its client has not renewed it in time."""

    name: str


class BackupsStateMachine(TableStateMachine):
    """The most recent backups by name, the oldest first."""

    ID = BACKUPS
    LEVEL = 4  # so that a data process can follow it at that level; nothing is proposed before BACKUPS_LEVEL

    def __init__(self) -> None:
        self.backups: Table[str, BackupRow] = Table(BackupRow, lambda row: row.name)
        self._by_running = self.backups.group(lambda row: row.expires_ms != 0)
        super().__init__(
            (self.backups,),
            {BeginBackup: self._begin, RenewBackup: self._renew, EndBackup: self._end, ExpireBackup: self._expire},
        )

    def is_running(self) -> bool:
        """Return whether any backup holds a lease, so that no data may be deleted."""
        return self._by_running.count(True) > 0

    def running(self) -> list[str]:
        """Return the names of the backups that hold a lease."""
        return self._by_running.of(True)

    def overdue(self, cluster_ms: int) -> tuple[list[Command], int | None]:
        """Return the commands that end the expired leases, and the time on the cluster's clock at which the next one expires."""
        rows = [self.backups[name] for name in self.running()]
        commands: list[Command] = [ExpireBackup(row.name) for row in rows if row.expires_ms <= cluster_ms]
        return commands, min([row.expires_ms for row in rows if row.expires_ms > cluster_ms], default=None)

    def _begin(self, command: BeginBackup, index: Index, stamps: Stamps) -> int:
        if command.name in self.backups:
            raise CommandRejectedError(f"backup {command.name} has begun already")
        if len(self.running()) >= RUNNING_MAX:
            raise CommandRejectedError(f"{RUNNING_MAX} backups are running: wait until one has ended")
        if len(self.backups) >= HISTORY_MAX:
            self._drop_oldest()
        location = command.location[:LOCATION_CHARS_MAX]
        self.backups.put(BackupRow(command.name, location, stamps.wall_ms, stamps.cluster_ms + LEASE_MS))
        return int(index)

    def _drop_oldest(self) -> None:
        """Remove the oldest ended backup from the history, preferring one whose location another backup also names."""
        counts = Counter(row.location for row in self.backups)
        ended = [row for row in self.backups if not row.expires_ms]
        self.backups.drop(next((row for row in ended if counts[row.location] > 1), ended[0]).name)

    def _renew(self, command: RenewBackup, index: Index, stamps: Stamps) -> int:
        row = self.backups.get(command.name)
        if row is None or not row.expires_ms:
            raise CommandRejectedError(
                f"the lease of backup {command.name} has ended, because it was not renewed for {LEASE_MS // 1000} s: "
                "run the backup again"
            )
        self.backups.put(replace(row, expires_ms=stamps.cluster_ms + LEASE_MS))
        return 0

    def _end(self, command: EndBackup, index: Index, stamps: Stamps) -> int:
        row = self.backups.get(command.name)
        if row is not None and command.is_empty:
            self.backups.drop(row.name)
        elif row is not None:
            self.backups.put(replace(row, expires_ms=0, is_complete=row.is_complete or command.is_complete))
        return 0

    def _expire(self, command: ExpireBackup, index: Index, stamps: Stamps) -> int:
        row = self.backups.get(command.name)
        if row is not None and 0 < row.expires_ms <= stamps.cluster_ms:
            self.backups.put(replace(row, expires_ms=0))
        return 0
