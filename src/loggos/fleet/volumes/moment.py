"""Sets aside what has changed in a volume since its files were stored, as it is at one moment (packer.py)."""

from __future__ import annotations

import math
import os
import sqlite3
import stat
import time
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from loggos.fleet.runner.pausing import PAUSE_S_MAX
from loggos.fleet.volumes.file_states import JOURNALS, VANISHED, FileState, open_file
from loggos.fleet.volumes.spool import DiskBudget, chunks_of
from loggos.fleet.volumes.sqlite_snapshot import Snapshot, recover

SNAPSHOT_S: Final = 0.5  # to begin one, which takes a millisecond
DUMP_ADVICE: Final = "have a `backup` command write a dump, and name that in `backup_paths`"


class ChangedError(ValueError):
    """No moment was found at which the files were at rest."""


class TooLongError(ChangedError):
    """The replica had to continue before everything was set aside."""


class Aside(NamedTuple):
    """An entry as it was at the moment. `copy` has a file's data from `offset` on."""

    state: FileState
    mtime_s: int
    copy: Path | None = None
    link: str = ""
    offset: int = 0


def kept_changing(name: str) -> ChangedError:
    """Return the error for a file that has changed during the moment."""
    return ChangedError(f"files kept changing, such as {name!r}: {DUMP_ADVICE}")


def locked(name: str) -> ChangedError:
    """Return the error for a database that could be neither read nor recovered."""
    return ChangedError(f"the database {name!r} was locked in every attempt: {DUMP_ADVICE}")


def too_long(name: str) -> ChangedError:
    """Return the error for a pause that has ended while the file `name` was being copied, or the files listed."""
    what = f"copying the files that keep changing, such as {name!r}," if name else "listing its files"
    advice = f"use WAL mode for SQLite, or {DUMP_ADVICE}"
    return TooLongError(f"{what} would pause the replica for more than {PAUSE_S_MAX:g} s: {advice}")


class Moment:
    """The scan of one moment, and what the archive lacks of that moment, in the directory `scratch`."""

    def __init__(self, top: Path, scratch: Path, budget: DiskBudget) -> None:
        self._top = top
        self._scratch = scratch
        self._budget = budget
        self._snapshots: dict[str, tuple[Snapshot, int]] = {}  # each with its file's mtime
        self._unrecovered: list[str] = []  # the databases that were set aside with their journals
        self.states: dict[str, FileState] = {}
        self.asides: dict[str, Aside] = {}
        self.latest = ""  # the file that was begun last
        self.deadline_s = math.inf  # for whatever keeps the replica waiting
        self._paths: dict[str, Path] = {}

    def _path_of(self, name: str) -> Path:
        return self._paths.setdefault(name, self._scratch / str(len(self._paths)))

    def check_deadline(self) -> None:
        """Raise ChangedError if the replica has waited for too long."""
        if time.monotonic() > self.deadline_s:
            raise too_long(self.latest)

    def stage(self, name: str) -> None:
        """Copy a file before the moment, at which only its changes then have to be written."""
        with suppress(*VANISHED):
            self._copy(self._top / name, self._path_of(name))

    def is_staged(self, name: str) -> bool:
        """Return whether `stage` has copied a file."""
        return self._path_of(name).exists()

    def copy_file(self, name: str, offset: int = 0) -> None:
        """Set a file, link or directory aside. Raises ChangedError if it is not as the scan has found it."""
        self.latest = name
        state = self.states[name]
        path = self._top / name
        try:
            aside = Aside(state, int(path.lstat().st_mtime), offset=offset)
            if stat.S_ISREG(state.mode):
                aside = aside._replace(copy=self._path_of(name))
                self._copy(path, self._path_of(name), offset, state.size)
                if not offset and path.lstat().st_ctime_ns != state.changed_ns:
                    raise FileNotFoundError(name)
            elif stat.S_ISLNK(state.mode):
                aside = aside._replace(link=os.readlink(path))
        except VANISHED:
            raise kept_changing(name) from None
        self.asides[name] = aside

    def _copy(self, source: Path, target: Path, offset: int = 0, end: int | None = None) -> None:
        """Make `target` equal to a range of `source`, by writing only the chunks that differ."""
        with open_file(source) as file, target.open("r+b" if target.exists() else "w+b") as copy:
            size = (os.fstat(file.fileno()).st_size if end is None else end) - offset
            self._budget.require(size - target.stat().st_size)
            file.seek(offset)
            for chunk in chunks_of(file, size):
                self.check_deadline()
                start = copy.tell()
                if copy.read(len(chunk)) != chunk:
                    copy.seek(start)
                    copy.write(chunk)
            copy.truncate(size)

    def _mtime_s(self, name: str) -> int:
        try:
            return int((self._top / name).lstat().st_mtime)
        except VANISHED:
            raise kept_changing(name) from None

    def begin_snapshot(self, name: str, *, is_wal: bool, lock_wait_s: float) -> Snapshot:
        """Return a database's snapshot, which has an `error` if it could not begin. Raises ChangedError."""
        self.latest = name
        snapshot = Snapshot(self._top / name, is_wal=is_wal)
        self._snapshots[name] = (snapshot, self._mtime_s(name))
        if not snapshot.begin(lock_wait_s, SNAPSHOT_S):
            raise locked(name)
        return snapshot

    def copy_database_files(self, name: str) -> None:
        """Set aside a database that has no snapshot, with its journal, as a crash would leave them."""
        snapshot, mtime_s = self._snapshots.pop(name)
        snapshot.close()
        copy = self._path_of(name)
        try:
            self._copy(self._top / name, copy)
        except VANISHED:
            raise kept_changing(name) from None
        self.asides[name] = Aside(self.states[name], mtime_s, copy)
        for suffix in JOURNALS:
            with suppress(*VANISHED):
                self._copy(self._top / (name + suffix), Path(f"{copy}{suffix}"))
        self._unrecovered.append(name)

    def copy_snapshots(self, *, is_wal: bool) -> None:
        """Set aside the databases of one journal mode, and end their snapshots. Raises ChangedError."""

        def check() -> None:
            self._budget.require(0)
            if not is_wal:  # Such a snapshot keeps writers waiting, also without a pause.
                self.check_deadline()

        for name, (snapshot, mtime_s) in list(self._snapshots.items()):
            if snapshot.is_wal == is_wal:
                self.latest = name
                copy = self._path_of(name)
                copy.unlink(missing_ok=True)
                self._budget.require(self.states[name].size)
                try:
                    snapshot.copy_to(copy, check)
                except sqlite3.Error as error:
                    raise ValueError(f"SQLite cannot copy the database {name!r}: {error}") from None
                self._snapshots.pop(name)[0].close()
                self.asides[name] = Aside(self.states[name], mtime_s, copy)

    def recover_databases(self) -> None:
        """Make one file of each database that was set aside with its journal. A journal that SQLite rejects is kept."""
        for name in self._unrecovered:
            aside = self.asides[name]
            assert aside.copy is not None
            recover(aside.copy)
            for suffix in JOURNALS:
                journal = Path(f"{aside.copy}{suffix}")
                if journal.exists():
                    self.asides[name + suffix] = aside._replace(copy=journal)

    def close(self) -> None:
        """End all snapshots."""
        while self._snapshots:
            self._snapshots.popitem()[1][0].close()
