"""Reads and appends the entries of a job's ledger, the durable log of its progress.

An append succeeds only at the next free position, so a writer has always read all earlier entries. This fences a process that ran
the job earlier, and decides the race between killing a job and committing its output.

Entries determine which code runs on which files, so they are signed with a key that only the job's user has.
"""

from __future__ import annotations

import hmac
import os
import secrets
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import ClassVar, Final, Protocol

import msgspec

from loggos.jobs import frames
from loggos.jobs.ledger.entries import JobState, JobStatus, LedgerEntry, StatusChanged
from loggos.jobs.limits import ENTRY_BYTES_MAX
from loggos.jobs.records import JobError
from loggos.jobs.submitted import delivered_key, is_submitted

_DECODER: Final[msgspec.msgpack.Decoder[LedgerEntry]] = msgspec.msgpack.Decoder(LedgerEntry)


class LedgerBackend(Protocol):
    """The interface of a store for the progress logs (ledgers) of jobs.

    `cluster` is the address of the cluster that stores them, or "" if they are stored on this machine.
    """

    cluster: str

    def jobs(self) -> list[str]:
        """Return the ids of the stored jobs."""

    def read(self, job: str, first: int) -> list[bytes]:
        """Return the encoded entries of a job's progress log, starting at position `first` (counted from 0)."""

    def write(self, job: str, position: int, data: bytes) -> bool:
        """Durably store an entry at `position` of a job's progress log. Return False if another entry is already there."""

    def mark_running(self, job: str) -> None:
        """Advertise that this process is running the job, until this backend is closed or the process exits."""

    def has_coordinator(self, job: str) -> bool:
        """Return whether a live process is running the job, which it has advertised with `mark_running`."""

    def delete(self, job: str) -> None:
        """Delete a job's progress log."""

    def close(self) -> None:
        """Close the connection to the store, which also ends the effect of `mark_running`."""


def jobs_directory() -> Path:
    """Return this user's local directory for the progress logs of jobs and the key that signs them, creating it if necessary."""
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state"
    path = Path(os.environ.get("LOGGOS_JOBS") or Path(state, "loggos/jobs")).absolute()
    try:
        path.mkdir(0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise JobError(f"cannot create {path}: {error.strerror}; set LOGGOS_JOBS to another directory") from None
    return path


def signing_key() -> bytes:
    """Return this user's secret key for signing job state and intermediate data, creating it atomically on first use."""
    path = jobs_directory() / "job.key"
    if not path.exists():
        with tempfile.NamedTemporaryFile(dir=path.parent, buffering=0) as draft, suppress(FileExistsError):
            draft.write(secrets.token_bytes(32))
            os.fsync(draft.fileno())
            os.link(draft.name, path)
    return path.read_bytes()


def job_key(job: str) -> bytes:
    """Return the key that signs one job's state and data: derived from the user's key, or in a submitted job delivered."""
    return delivered_key() if is_submitted(job) else hmac.digest(signing_key(), job.encode(), "sha256")


def decode_entry(job: str, data: bytes) -> LedgerEntry:
    """Return a stored entry without checking its signature. Entries are plain data, so this runs no code. Raises JobError."""
    try:
        return _DECODER.decode(data[frames.SIGNATURE_BYTES :])
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise JobError(f"an entry of the job {job} cannot be read ({error}): use the release that ran it") from None


class Ledger:
    """Reads and appends to the durable log of one job's progress, from which a stopped job is resumed.

    `state` is the result of replaying that log, and `on_entry` is called for each entry that this object appends.

    Entries are signed, because they determine which code runs. With `is_trusted`, one that another user signed raises JobError,
    unless it only kills the job. Without `is_trusted`, signatures are not checked, so `state` must only be displayed.
    Without `has_key`, this user's key is neither read nor created, so a kill is the only entry that may be appended.
    """

    STATE: ClassVar[type[JobState]] = JobState

    def __init__(
        self,
        backend: LedgerBackend,
        job: str,
        *,
        is_trusted: bool = True,
        has_key: bool = True,
        on_entry: Callable[[LedgerEntry, JobState], None] = lambda entry, state: None,
    ) -> None:
        self.backend = backend
        self.job = job
        self._is_trusted = is_trusted
        self._on_entry = on_entry
        self.secret = job_key(job) if has_key else b""
        self.state = self.STATE()
        self.length = 0
        self.catch_up()

    def catch_up(self) -> None:
        """Read the entries that other processes have appended to the job's progress log, and apply them to `state`."""
        for data in self.backend.read(self.job, self.length):
            entry = decode_entry(self.job, data)
            if self._is_trusted and not (isinstance(entry, StatusChanged) and entry.status is JobStatus.KILLED):
                frames.verify(self.secret, data)
            self.state.apply(entry)
            self.length += 1

    def append(self, entry: LedgerEntry, check: Callable[[], None]) -> None:
        """Durably append an entry to the job's progress log.

        `check()` is called once all earlier entries are applied to `state`, and can prevent the append by raising an exception.
        """
        data = frames.sign(self.secret, msgspec.msgpack.encode(entry))
        if len(data) > ENTRY_BYTES_MAX:
            raise JobError(
                f"an entry of {len(data):,} bytes is too large for the ledger: use fewer reducers, inputs or parameters"
            )
        check()
        while not self.backend.write(self.job, self.length, data):
            self.catch_up()
            check()
        self.state.apply(entry)
        self.length += 1
        self._on_entry(entry, self.state)
