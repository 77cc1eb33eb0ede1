"""Copies a SQLite database that another process is using, through SQLite's own locks and backup API.

A read transaction fixes the state that is copied. In WAL mode, the application's writers continue. With a rollback journal they
cannot, so the caller copies such a database while the application is paused, which spares it "database is locked".

This runs in a process of its own, as the volume's user, so it drops none of the application's locks. If it runs as root, SQLite
gives any -wal and -shm files that it creates to the database's owner.
"""

from __future__ import annotations

import os
import sqlite3
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from loggos.fleet.volumes.file_states import VANISHED, open_file

_LOCK_RETRY_S: Final = 0.0005  # SQLite's own waits are too long to hit the gaps between a busy writer's commits
_STEP_PAGES: Final = 1_024
_WAL_VERSION: Final = b"\2"  # at byte 18 of the header
_JOURNAL_MAGIC: Final = bytes.fromhex("d9d505f920a163d7")  # ends a journal that names a super-journal


def is_in_wal_mode(path: Path) -> bool:
    """Return whether a database is in WAL mode. Never call it during a snapshot of that database, whose lock it would drop."""
    with suppress(*VANISHED), open_file(path) as file:
        return os.pread(file.fileno(), 1, 18) == _WAL_VERSION
    return False


def is_recoverable(path: Path) -> bool:
    """Return whether the files of a database whose writer is paused in a commit would suffice to recover it.

    They do not if the journal is in memory. Nor do they in a commit to several databases, whose journals name the *super-journal*
    by its absolute path.
    """
    with suppress(*VANISHED), open_file(Path(f"{path}-journal")) as journal:
        size = os.fstat(journal.fileno()).st_size
        return os.pread(journal.fileno(), len(_JOURNAL_MAGIC), max(size - len(_JOURNAL_MAGIC), 0)) != _JOURNAL_MAGIC
    return os.path.exists(f"{path}-wal")


def recover(path: Path) -> None:
    """Merge the journal or WAL into a private copy of a database's files. One that SQLite rejects stays as it is."""
    with suppress(sqlite3.Error), closing(sqlite3.connect(path)) as database:
        database.execute("PRAGMA schema_version")
        Path(f"{path}-journal").unlink(missing_ok=True)  # SQLite leaves one that has nothing to roll back.


class Snapshot:
    """One state of a database, from `begin` until `close`."""

    def __init__(self, path: Path, *, is_wal: bool) -> None:
        self.is_wal = is_wal
        # Read-only, SQLite never rolls back a journal. In WAL mode it would leave files behind if it were the last to close.
        self._uri = f"{path.absolute().as_uri()}?mode={'rw' if is_wal else 'ro'}"
        self._connection: sqlite3.Connection | None = None
        self._thread: threading.Thread | None = None
        self.error: sqlite3.Error | None = None  # why it could not begin

    @property
    def is_locked_out(self) -> bool:
        """Whether another connection's lock has kept it from beginning."""
        return getattr(self.error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_PROTOCOL)

    def begin(self, lock_wait_s: float, timeout_s: float) -> bool:
        """Begin the read transaction, or set `error`. Return False if neither has happened in time.

        SQLite spins for 10 s if a paused process was just setting up the WAL's index, so this waits for a thread.
        """
        self._thread = threading.Thread(target=self._begin, args=(time.monotonic() + lock_wait_s,))
        self._thread.start()
        self._thread.join(lock_wait_s + timeout_s)
        return not self._thread.is_alive()

    def _begin(self, deadline_s: float) -> None:
        while True:
            try:
                if self._connection is None:
                    self._connection = sqlite3.connect(
                        self._uri, timeout=0, isolation_level=None, check_same_thread=False, uri=True
                    )
                if not self._connection.in_transaction:
                    self._connection.execute("BEGIN")
                self._connection.execute("PRAGMA schema_version")  # Unlike a query, it works with a schema of a later SQLite.
                self.error = None
                return
            except sqlite3.Error as error:
                self.error = error
            if not self.is_locked_out or time.monotonic() >= deadline_s:
                return
            time.sleep(_LOCK_RETRY_S)

    def copy_to(self, target: Path, before_step: Callable[[], None]) -> None:
        """Write the state into a new file. Raises sqlite3.Error, or what `before_step` raises to end the copy."""
        assert self._connection is not None
        with closing(sqlite3.connect(target)) as copy:
            copy.execute("PRAGMA journal_mode = OFF")
            copy.execute("PRAGMA synchronous = OFF")
            self._connection.backup(copy, pages=_STEP_PAGES, progress=lambda _, left, __: before_step() if left else None)

    def close(self) -> None:
        """End the transaction. If `begin` has timed out, call it only once the application runs again."""
        if self._thread is not None:
            self._thread.join()
        if self._connection is not None:
            self._connection.close()
            self._connection = None
