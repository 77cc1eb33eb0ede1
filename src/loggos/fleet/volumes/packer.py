"""Packs a volume as it was at one moment, while its replica keeps running.

1. All files at rest are compressed into the archive, however long that takes.
2. At the *moment*, a scan finds what has changed since. Those files are set aside uncompressed, and each SQLite database in use
   gets a snapshot. The replica is paused for this step, unless two equal scans can prove the moment without that. A large file
   is *staged* just before, so that the pause only has to compare it.
3. What was set aside replaces its entries in the archive.

An archive is finished only with such a moment. Without one, `pack` raises ChangedError, and the volume keeps its earlier copy.
"""

from __future__ import annotations

import hashlib
import os
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from itertools import chain
from pathlib import Path
from typing import Final

from loggos.fleet.runner.pausing import PAUSE_S_MAX, Pauser
from loggos.fleet.volumes.file_states import SETTLE_NS, VANISHED, FileState, Scanner, open_file
from loggos.fleet.volumes.moment import (
    DUMP_ADVICE,
    SNAPSHOT_S,
    ChangedError,
    Moment,
    TooLongError,
    kept_changing,
    locked,
    too_long,
)
from loggos.fleet.volumes.spool import DiskBudget, Spool, chunks_of
from loggos.fleet.volumes.sqlite_snapshot import Snapshot, is_in_wal_mode, is_recoverable

ATTEMPTS: Final = 8
LONG_PAUSES_MAX: Final = 2  # The first may be due to a large file that has since come to rest.
RETRY_S: Final = 0.1  # before the second attempt, twice that before the third, and so on
LARGE_BYTES: Final = 16 << 20  # Of a larger file, the pause copies only what has changed.
LOCK_WAIT_S: Final = 2.0  # for a database whose writer is running
_DIRTY_NS: Final = 120 * 10**9  # Linux writes a changed page to the disk after 30 s.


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
            except TooLongError as error:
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
            moment = Moment(self._top, Path(scratch), self._budget)
            with closing(moment):
                is_taken = not (is_first and is_harmless) and self._take_paused(moment, states)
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
        if state.size >= LARGE_BYTES and not state.is_settled:  # A dump that was just written would be stored twice.
            time.sleep(SETTLE_NS / 1e9)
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

    def _take_paused(self, moment: Moment, earlier: dict[str, FileState]) -> bool:
        """Take the moment during a pause. Return False, with nothing taken, if the replica cannot be paused."""
        if self._pauser is None:
            return False
        for name in self._outdated(earlier):
            state = earlier[name]
            has_wal = state.is_database and is_in_wal_mode(self._top / name)
            if state.size >= LARGE_BYTES and not has_wal and not self._log_offset(name, state):
                moment.stage(name)
        with ExitStack() as locks:
            for name in sorted(self._contended):  # A reader's lock keeps the writer from beginning its next commit.
                lock = locks.enter_context(closing(Snapshot(self._top / name, is_wal=False)))
                lock.begin(LOCK_WAIT_S, SNAPSHOT_S)
            moment.deadline_s = time.monotonic() + PAUSE_S_MAX
            try:
                if not self._pauser.pause():
                    return False
                self._set_aside(moment)
                locks.close()
            finally:
                has_lasted = self._pauser.resume()
        if not has_lasted:
            raise too_long(moment.latest)
        return True

    def _set_aside(self, moment: Moment) -> None:
        moment.states = self._scanner.scan()
        # Databases come last, since opening one of their files under another name would drop a snapshot's lock.
        for name in sorted(self._outdated(moment.states), key=lambda name: moment.states[name].is_database):
            state = moment.states[name]
            moment.check_deadline()
            if not state.is_database:
                moment.copy_file(name, self._log_offset(name, state) if state.size >= LARGE_BYTES else 0)
                continue
            is_wal = name not in self._contended and is_in_wal_mode(self._top / name)
            snapshot = moment.begin_snapshot(name, is_wal=is_wal, lock_wait_s=0)
            if snapshot.is_locked_out and not is_recoverable(self._top / name):
                if not is_wal:
                    self._contended.add(name)
                raise locked(name)
            if snapshot.error is not None or moment.is_staged(name):  # Comparing is many times faster than SQLite's copy.
                moment.copy_database_files(name)
        moment.copy_snapshots(is_wal=False)

    def _take_running(self, moment: Moment) -> None:
        """Take the moment between two scans, in which only one thing may change: a log, or a database that has a snapshot."""
        states = moment.states = self._scanner.scan()
        outdated = sorted(self._outdated(states), key=lambda name: states[name].is_database)
        changing = {name for name in outdated if not states[name].is_settled or not states[name].is_database}
        may_change = set()
        moment.deadline_s = time.monotonic() + PAUSE_S_MAX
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
            advice = DUMP_ADVICE if self._pauser else "if the node's runner is older than 0.25.0, run `loggos restart` there"
            raise ChangedError(f"files kept changing, such as {min(changing)!r}, and {cause}: {advice}")
        moment.copy_snapshots(is_wal=False)

    def _store(self, moment: Moment) -> None:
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
            raise kept_changing(name)


def _unproven(state: FileState) -> FileState:
    """Return a state that no scan will equal, for an entry that may be outdated without showing it."""
    return state if stat.S_ISDIR(state.mode) else state._replace(changed_ns=-1)
