"""Packs a volume as it was at one moment, while its replica keeps running.

1. All files at rest are compressed into the archive, however long that takes.
2. At the *moment*, a scan finds what has changed since. Those files are set aside uncompressed, and each SQLite database in use
   gets a snapshot. The replica is paused for this step, unless two equal scans can prove the moment without that.
3. What was set aside replaces its entries in the archive.

An archive is finished only with such a moment. Without one, `pack` raises ChangedError, and the volume keeps its earlier copy.
"""

from __future__ import annotations

import hashlib
import os
import sqlite3
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from loggos.fleet.runner.pausing import PAUSE_S_MAX, Pauser
from loggos.fleet.volumes.file_states import JOURNALS, VANISHED, FileState, Scanner, open_file
from loggos.fleet.volumes.spool import DiskBudget, Spool, chunks_of
from loggos.fleet.volumes.sqlite_snapshot import Snapshot, is_in_wal_mode, is_recoverable, recover

ATTEMPTS: Final = 8
LONG_PAUSES_MAX: Final = 2  # The first may be due to a large file that has since come to rest.
RETRY_S: Final = 0.1  # before the second attempt, twice that before the third, and so on
LOG_BYTES_MIN: Final = 16 << 20  # Of a larger file that has grown, only the new end is copied during the pause.
LOCK_WAIT_S: Final = 2.0  # for a database whose writer is running
SNAPSHOT_S: Final = 0.5  # to begin one, which takes a millisecond
_DIRTY_NS: Final = 600 * 10**9  # far longer than Linux keeps a changed page in memory only
_DUMP_ADVICE: Final = "have a `backup` command write a dump, and name that in `backup_paths`"


class ChangedError(ValueError):
    """No moment was found at which the files were at rest."""


class _TooLongError(ChangedError):
    """The replica had to go on before everything was set aside."""


class _Aside(NamedTuple):
    """An entry as it was at the moment. `copy` has a file's data from `offset` on."""

    state: FileState
    mtime_s: int
    copy: Path | None = None
    link: str = ""
    offset: int = 0


def pack(archive: Path, scanner: Scanner, pauser: Pauser | None = None, budget: DiskBudget | None = None) -> None:
    """Write the files that `scanner` lists into an archive. Raises ChangedError, ValueError or OSError."""
    budget = budget or DiskBudget(scanner.top)
    with archive.open("w+b") as file:
        packer = _Packer(Spool(file, budget), scanner, pauser, budget)
        failure = ChangedError()
        long_pauses = 0
        for attempt in range(ATTEMPTS):
            time.sleep(RETRY_S * attempt)
            try:
                return packer.attempt(is_first=not attempt)
            except _TooLongError as error:
                failure = error
                long_pauses += 1
                if long_pauses == LONG_PAUSES_MAX:
                    break
            except ChangedError as error:
                failure = error
    raise failure


class _Packer:
    """Keeps what one attempt has stored and learned for the next."""

    def __init__(self, spool: Spool, scanner: Scanner, pauser: Pauser | None, budget: DiskBudget) -> None:
        self._spool = spool
        self._scanner = scanner
        self._top = scanner.top
        self._pauser = pauser
        self._budget = budget
        self._rewritten: set[str] = set()  # files that grew, but not only at their end
        self._contended: set[str] = set()  # databases that can only be copied between two commits

    def attempt(self, *, is_first: bool) -> None:
        """Finish the archive, or raise ChangedError."""
        for _ in range(1 + is_first):  # A second round takes the files that have arrived during the long first one.
            states = self._store_resting_files()
        # Snapshots in WAL mode disturb no writer, so they are first tried without a pause.
        is_harmless = all(states[name].is_database and is_in_wal_mode(self._top / name) for name in self._outdated(states))
        with tempfile.TemporaryDirectory() as scratch:
            moment = _Moment(self._top, Path(scratch), self._budget)
            with closing(moment):
                is_taken = not (is_first and is_harmless) and self._take_paused(moment)
                if not is_taken:
                    self._take_running(moment)
                moment.copy_snapshots(is_wal=True)
            moment.recover_databases()
            self._store(moment)
        self._spool.finish()

    def _outdated(self, states: dict[str, FileState]) -> list[str]:
        entries = self._spool.entries
        return [name for name, state in states.items() if name not in entries or entries[name].state != state]

    def _store_resting_files(self) -> dict[str, FileState]:
        """Store the new files, and those that have changed and are at rest again. Return the scan."""
        states = self._scanner.scan()
        self._spool.keep_only(states)
        for name in self._outdated(states):
            state = states[name]
            parent = self._spool.entries.get(os.path.dirname(name) or ".")
            has_parent = name == "." or (parent is not None and stat.S_ISDIR(parent.state.mode))
            is_in_use = state.has_journal or (state.is_database and not state.is_settled)
            earlier = self._spool.entries.get(name)
            # Storing a large file again whenever it changes would only fill the disk.
            is_due = earlier is None or earlier.state.inode != state.inode or state.is_settled
            if has_parent and is_due and not is_in_use:
                with suppress(*VANISHED):
                    self._store_file(name, state)
        return states

    def _store_file(self, name: str, state: FileState) -> None:
        path = self._top / name
        status = path.lstat()
        if stat.S_IFMT(status.st_mode) != stat.S_IFMT(state.mode):
            raise FileNotFoundError(name)
        stored = state if state.is_settled else _unproven(state)
        if not stat.S_ISREG(state.mode):
            self._spool.add(name, stored, int(status.st_mtime), link=os.readlink(path) if stat.S_ISLNK(state.mode) else "")
            return
        with open_file(path) as file:
            # A write through mmap changes a file's times only if its page was clean.
            if time.time_ns() - state.changed_ns < _DIRTY_NS:
                os.fsync(file.fileno())
            self._spool.add(name, stored, int(status.st_mtime), chunks_of(file, state.size))

    def _log_offset(self, name: str, state: FileState) -> int:
        """Return how much of a file the archive already has if the file is a log, and otherwise 0."""
        earlier = self._spool.entries.get(name)
        is_log = earlier is not None and state.extends(earlier.state) and not state.is_database and name not in self._rewritten
        return earlier.state.size if earlier is not None and is_log else 0

    def _take_paused(self, moment: _Moment) -> bool:
        """Take the moment during a pause. Return False, with nothing taken, if the replica cannot be paused."""
        if self._pauser is None:
            return False
        with ExitStack() as locks:
            for name in sorted(self._contended):  # A reader's lock keeps the writer from beginning its next commit.
                lock = locks.enter_context(closing(Snapshot(self._top / name, is_wal=False)))
                lock.begin(LOCK_WAIT_S, SNAPSHOT_S)
            began_s = time.monotonic()
            try:
                if not self._pauser.pause():
                    return False
                self._set_aside(moment, deadline_s=began_s + PAUSE_S_MAX)
                locks.close()
            finally:
                has_lasted = self._pauser.resume()
        if not has_lasted:
            raise _too_long(moment.latest)
        return True

    def _set_aside(self, moment: _Moment, deadline_s: float) -> None:
        moment.states = self._scanner.scan()
        # Databases come last, since opening one of their files under another name would drop a snapshot's lock.
        for name in sorted(self._outdated(moment.states), key=lambda name: moment.states[name].is_database):
            state = moment.states[name]
            if time.monotonic() > deadline_s:
                raise _too_long(moment.latest)
            if not state.is_database:
                moment.copy_file(name, self._log_offset(name, state) if state.size >= LOG_BYTES_MIN else 0)
                continue
            is_wal = name not in self._contended and is_in_wal_mode(self._top / name)
            snapshot = moment.begin_snapshot(name, is_wal=is_wal, lock_wait_s=0)
            if snapshot.is_locked_out and not is_recoverable(self._top / name):
                if not is_wal:
                    self._contended.add(name)
                raise _locked(name)
            if snapshot.error is not None:
                moment.copy_database_files(name)
        moment.copy_snapshots(is_wal=False)

    def _take_running(self, moment: _Moment) -> None:
        """Take the moment between two scans, in which only one thing may change: a log, or a database that has a snapshot."""
        states = moment.states = self._scanner.scan()
        outdated = sorted(self._outdated(states), key=lambda name: states[name].is_database)
        changing = {name for name in outdated if not states[name].is_settled or not states[name].is_database}
        may_change = set()
        for name in outdated:
            if len(changing) > 1:
                break
            if offset := self._log_offset(name, states[name]):
                moment.copy_file(name, offset)
                may_change.add(name)
            elif not states[name].is_database:
                break
            elif moment.begin_snapshot(name, is_wal=is_in_wal_mode(self._top / name), lock_wait_s=LOCK_WAIT_S).error is None:
                may_change.add(name)
            else:
                moment.copy_database_files(name)
        later = self._scanner.scan()
        changing |= {name for name in states.keys() | later.keys() if states.get(name) != later.get(name)}
        if len(changing) > 1 or not changing <= may_change:
            cause = "the replica could not be paused"
            advice = _DUMP_ADVICE if self._pauser else "if the node's runner is older than 0.25.0, run `loggos restart` there"
            raise ChangedError(f"files kept changing, such as {min(changing)!r}, and {cause}: {advice}")
        moment.copy_snapshots(is_wal=False)

    def _store(self, moment: _Moment) -> None:
        """Bring the archive to the moment. Raises ChangedError if a file was wrongly taken for a log."""
        self._spool.keep_only(moment.states)
        for name, aside in sorted(moment.asides.items(), key=lambda item: (item[0] != ".", item[0])):
            state = _unproven(aside.state)  # in case this attempt fails
            if aside.copy is None:
                self._spool.add(name, state, aside.mtime_s, link=aside.link)
                continue
            with aside.copy.open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                head = self._head_of_log(name, aside.offset) if aside.offset else iter(())
                self._spool.add(name, state._replace(size=aside.offset + size), aside.mtime_s, chain(head, chunks_of(file, size)))
            aside.copy.unlink()

    def _head_of_log(self, name: str, size: int) -> Iterator[bytes]:
        """Yield a file's first bytes. They were the same at the moment if they are the same as before it."""
        content = hashlib.sha256()
        with suppress(*VANISHED), open_file(self._top / name) as file:
            for chunk in chunks_of(file, size):
                content.update(chunk)
                yield chunk
        if content.digest() != self._spool.entries[name].content:
            self._rewritten.add(name)
            raise _kept_changing(name)


def _unproven(state: FileState) -> FileState:
    """Return a state that no scan will equal, for an entry that may be outdated without showing it."""
    return state if stat.S_ISDIR(state.mode) else state._replace(changed_ns=-1)


def _kept_changing(name: str) -> ChangedError:
    return ChangedError(f"files kept changing, such as {name!r}: {_DUMP_ADVICE}")


def _locked(name: str) -> ChangedError:
    return ChangedError(f"the database {name!r} was locked in every attempt: {_DUMP_ADVICE}")


def _too_long(name: str) -> ChangedError:
    what = f"copying the files that keep changing, such as {name!r}," if name else "listing its files"
    advice = f"use WAL mode for SQLite, or {_DUMP_ADVICE}"
    return _TooLongError(f"{what} would pause the replica for more than {PAUSE_S_MAX:g} s: {advice}")


class _Moment:
    """The scan of one moment, and what the archive lacks of that moment, in the directory `scratch`."""

    def __init__(self, top: Path, scratch: Path, budget: DiskBudget) -> None:
        self._top = top
        self._scratch = scratch
        self._budget = budget
        self._snapshots: dict[str, tuple[Snapshot, int]] = {}  # each with its file's mtime
        self._unrecovered: list[str] = []  # the databases that were set aside with their journals
        self.states: dict[str, FileState] = {}
        self.asides: dict[str, _Aside] = {}
        self.latest = ""  # the file that was begun last

    def _new_path(self) -> Path:
        return self._scratch / str(len(self.asides))

    def copy_file(self, name: str, offset: int = 0) -> None:
        """Set a file, link or directory aside. Raises ChangedError if it is not as the scan has found it."""
        self.latest = name
        state = self.states[name]
        path = self._top / name
        try:
            aside = _Aside(state, int(path.lstat().st_mtime), offset=offset)
            if stat.S_ISREG(state.mode):
                aside = aside._replace(copy=self._new_path())
                self._copy(path, self._new_path(), offset, state.size)
                if not offset and path.lstat().st_ctime_ns != state.changed_ns:
                    raise FileNotFoundError(name)
            elif stat.S_ISLNK(state.mode):
                aside = aside._replace(link=os.readlink(path))
        except VANISHED:
            raise _kept_changing(name) from None
        self.asides[name] = aside

    def _copy(self, source: Path, target: Path, offset: int = 0, end: int | None = None) -> None:
        with open_file(source) as file, target.open("wb") as copy:
            size = (os.fstat(file.fileno()).st_size if end is None else end) - offset
            self._budget.require(size)
            file.seek(offset)
            copy.writelines(chunks_of(file, size))

    def _mtime_s(self, name: str) -> int:
        try:
            return int((self._top / name).lstat().st_mtime)
        except VANISHED:
            raise _kept_changing(name) from None

    def begin_snapshot(self, name: str, *, is_wal: bool, lock_wait_s: float) -> Snapshot:
        """Return a database's snapshot, which has an `error` if it could not begin. Raises ChangedError."""
        self.latest = name
        snapshot = Snapshot(self._top / name, is_wal=is_wal)
        self._snapshots[name] = (snapshot, self._mtime_s(name))
        if not snapshot.begin(lock_wait_s, SNAPSHOT_S):
            raise _locked(name)
        return snapshot

    def copy_database_files(self, name: str) -> None:
        """Set aside a database that has no snapshot, with its journal, as a crash would leave them."""
        snapshot, mtime_s = self._snapshots.pop(name)
        snapshot.close()
        copy = self._new_path()
        try:
            self._copy(self._top / name, copy)
        except VANISHED:
            raise _kept_changing(name) from None
        self.asides[name] = _Aside(self.states[name], mtime_s, copy)
        for suffix in JOURNALS:
            with suppress(*VANISHED):
                self._copy(self._top / (name + suffix), Path(f"{copy}{suffix}"))
        self._unrecovered.append(name)

    def copy_snapshots(self, *, is_wal: bool) -> None:
        """Set aside the databases of one journal mode, and end their snapshots. Raises ChangedError."""
        deadline_s = time.monotonic() + PAUSE_S_MAX

        def check() -> None:
            self._budget.require(0)
            if not is_wal and time.monotonic() > deadline_s:  # The snapshot keeps writers waiting, also after a pause.
                raise _too_long(self.latest)

        for name, (snapshot, mtime_s) in list(self._snapshots.items()):
            if snapshot.is_wal == is_wal:
                self.latest = name
                copy = self._new_path()
                self._budget.require(self.states[name].size)
                try:
                    snapshot.copy_to(copy, check)
                except sqlite3.Error as error:
                    raise ValueError(f"SQLite cannot copy the database {name!r}: {error}") from None
                self._snapshots.pop(name)[0].close()
                self.asides[name] = _Aside(self.states[name], mtime_s, copy)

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
