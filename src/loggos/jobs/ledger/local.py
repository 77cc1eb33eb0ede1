"""Stores the progress logs (ledgers) of jobs that run without a cluster, in one SQLite file in the user's state directory.

For each job that was started on this machine but keeps its log on a cluster, the file records that cluster's address.
"""

from __future__ import annotations

import fcntl
import sqlite3
from contextlib import ExitStack
from typing import Any

from loggos.jobs.ledger.ledger import jobs_directory
from loggos.jobs.limits import CONNECT_S
from loggos.jobs.records import JobError


class LocalBackend:
    """Stores the progress logs of jobs in SQLite. The process that runs a job holds a file lock, to show that it is alive."""

    cluster = ""

    def __init__(self) -> None:
        self._home = jobs_directory()
        self._open = ExitStack()
        self._database = sqlite3.connect(self._home / "ledger.db", timeout=CONNECT_S, isolation_level=None)
        self._open.callback(self._database.close)
        self._execute("PRAGMA journal_mode = PERSIST")
        self._execute("CREATE TABLE IF NOT EXISTS entries (job TEXT, place INTEGER, data BLOB, PRIMARY KEY (job, place))")
        self._execute("CREATE TABLE IF NOT EXISTS elsewhere (job TEXT PRIMARY KEY, cluster TEXT)")

    def _execute(self, statement: str, *values: Any) -> sqlite3.Cursor:
        try:
            return self._database.execute(statement, values)
        except sqlite3.Error as error:
            raise JobError(f"{self._home}/ledger.db cannot be used: {error}; free space there, or set LOGGOS_JOBS") from None

    def jobs(self) -> list[str]:
        """Return the ids of the jobs whose progress is stored on this machine."""
        return [job for (job,) in self._execute("SELECT job FROM entries WHERE place = 0")]

    def read(self, job: str, first: int) -> list[bytes]:
        """Return the encoded entries of a job's progress log, starting at position `first`."""
        return [
            data for (data,) in self._execute("SELECT data FROM entries WHERE job = ? AND place >= ? ORDER BY place", job, first)
        ]

    def write(self, job: str, position: int, data: bytes) -> bool:
        """Insert the entry at `position` of a job's progress log. Return False if an entry is already there."""
        return self._execute("INSERT OR IGNORE INTO entries VALUES (?, ?, ?)", job, position, data).rowcount == 1

    def mark_running(self, job: str) -> None:
        """Take a file lock that shows that this process is running the job. It is held until `close`."""
        fcntl.flock(self._open.enter_context((self._home / f"{job}.lock").open("a")), fcntl.LOCK_SH)

    def has_coordinator(self, job: str) -> bool:
        """Return whether a live process is running the job, as shown by its file lock."""
        with (self._home / f"{job}.lock").open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def delete(self, job: str) -> None:
        """Delete everything that this machine stores about a job's progress."""
        self._execute("DELETE FROM entries WHERE job = ?", job)
        self._execute("DELETE FROM elsewhere WHERE job = ?", job)
        (self._home / f"{job}.lock").unlink(missing_ok=True)

    def remember_cluster(self, job: str, cluster: str) -> None:
        """Record the address of the cluster that stores a job's progress log, so that the job can be found by its id alone."""
        self._execute("INSERT OR REPLACE INTO elsewhere VALUES (?, ?)", job, cluster)

    def cluster_jobs(self) -> dict[str, str]:
        """Return the cluster address, by job id, of each job that was started here and stores its progress on a cluster."""
        return dict(self._execute("SELECT job, cluster FROM elsewhere ORDER BY rowid").fetchall())

    def close(self) -> None:
        """Close the SQLite database, and release the file locks of the jobs that this process runs."""
        self._open.close()
