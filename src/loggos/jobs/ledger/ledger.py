"""Reads and appends the entries of one job's ledger.

An append succeeds only at the next free position, so a writer has always read all earlier entries. This fences a former
coordinator, and decides the race between a kill and publishing.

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

_DECODER: Final[msgspec.msgpack.Decoder[LedgerEntry]] = msgspec.msgpack.Decoder(LedgerEntry)


class LedgerBackend(Protocol):
    """Stores the entries of ledgers. `cluster` is the cluster's address, or "" for a backend on this machine."""

    cluster: str

    def jobs(self) -> list[str]:
        """Return the ids of the stored jobs."""

    def read(self, job: str, first: int) -> list[bytes]:
        """Return a job's entries from position `first` on."""

    def write(self, job: str, position: int, data: bytes) -> bool:
        """Store an entry durably. Returns False if the position is taken."""
        ...

    def mark_running(self, job: str) -> None:
        """Mark the job as having a live coordinator, until this backend is closed or its process exits."""
        ...

    def has_coordinator(self, job: str) -> bool:
        """Return whether a live coordinator has marked the job."""

    def delete(self, job: str) -> None:
        """Delete a job's entries."""

    def close(self) -> None:
        """Release the connection and the marks."""


def jobs_directory() -> Path:
    """Return this user's directory for ledgers and the signing key, creating it if necessary."""
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state"
    path = Path(os.environ.get("LOGGOS_JOBS") or Path(state, "loggos/jobs")).absolute()
    try:
        path.mkdir(0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise JobError(f"cannot create {path}: {error.strerror}; set LOGGOS_JOBS to another directory") from None
    return path


def signing_key() -> bytes:
    """Return this user's signing key, creating it atomically on first use."""
    if not (path := jobs_directory() / "job.key").exists():
        with tempfile.NamedTemporaryFile(dir=path.parent, buffering=0) as draft, suppress(FileExistsError):
            draft.write(secrets.token_bytes(32))
            os.fsync(draft.fileno())
            os.link(draft.name, path)
    return path.read_bytes()


class Ledger:
    """One job's ledger and the state that it produces.

    With `is_trusted`, an entry with another user's signature raises JobError, unless it is a kill. Without it, the ledger must
    only be used for display. `on_entry` is called for each entry that this object appends.
    """

    STATE: ClassVar[type[JobState]] = JobState

    def __init__(
        self,
        backend: LedgerBackend,
        job: str,
        *,
        is_trusted: bool = True,
        on_entry: Callable[[LedgerEntry, JobState], None] = lambda entry, state: None,
    ) -> None:
        self.backend = backend
        self.job = job
        self._is_trusted = is_trusted
        self._on_entry = on_entry
        self.secret = hmac.digest(signing_key(), job.encode(), "sha256")
        self.state = self.STATE()
        self.length = 0
        self.catch_up()

    def catch_up(self) -> None:
        """Read and apply the entries that others have appended."""
        for data in self.backend.read(self.job, self.length):
            try:
                entry = _DECODER.decode(data[frames.SIGNATURE_BYTES :])
            except msgspec.MsgspecError as error:
                raise JobError(f"an entry of the job {self.job} cannot be read ({error}): use the release that ran it") from None
            if self._is_trusted and not (isinstance(entry, StatusChanged) and entry.status is JobStatus.KILLED):
                frames.verify(self.secret, data)
            self.state.apply(entry)
            self.length += 1

    def append(self, entry: LedgerEntry, check: Callable[[], None]) -> None:
        """Append an entry durably. `check` runs on the state just before the entry, and raises to prevent the append."""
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
