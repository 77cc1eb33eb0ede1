"""A job's entries in a book. An entry is written at the next place or not at all, so whoever writes has read all before it: that
is what fences a former coordinator, and what decides between a kill and publishing.

Entries say which code runs on which files, so they are signed with a key that only the job's user has.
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
from loggos.jobs.ledger.entries import Became, Entry, State, Status
from loggos.jobs.limits import ENTRY_BYTES_MAX
from loggos.jobs.records import JobError

_DECODER: Final[msgspec.msgpack.Decoder[Entry]] = msgspec.msgpack.Decoder(Entry)


class Book(Protocol):
    """`cluster`: where it is; "" on this machine."""

    cluster: str

    def jobs(self) -> list[str]: ...

    def read(self, job: str, first: int) -> list[bytes]: ...

    def write(self, job: str, place: int, data: bytes) -> bool:
        """Durably. False: something else stands there."""
        ...

    def attend(self, job: str) -> None:
        """Show that a coordinator lives, until this is closed or its process ends."""
        ...

    def is_attended(self, job: str) -> bool: ...

    def forget(self, job: str) -> None: ...

    def close(self) -> None: ...


def home() -> Path:
    """This user's folder for jobs."""
    state = os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state"
    path = Path(os.environ.get("LOGGOS_JOBS") or Path(state, "loggos/jobs")).absolute()
    try:
        path.mkdir(0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise JobError(f"{path} cannot be made: {error.strerror}; name another folder by LOGGOS_JOBS") from None
    return path


def own_key() -> bytes:
    if not (path := home() / "job.key").exists():
        with tempfile.NamedTemporaryFile(dir=path.parent, buffering=0) as draft, suppress(FileExistsError):
            draft.write(secrets.token_bytes(32))
            os.fsync(draft.fileno())
            os.link(draft.name, path)
    return path.read_bytes()


class Ledger:
    """`is_trusted`: refuse what others have written, but for a kill; without it, only look. `told`: hears what is written
    here."""

    STATE: ClassVar[type[State]] = State

    def __init__(
        self, book: Book, job: str, *, is_trusted: bool = True, told: Callable[[Entry, State], None] = lambda entry, state: None
    ) -> None:
        self.book, self.job, self._is_trusted, self._told = book, job, is_trusted, told
        self.secret = hmac.digest(own_key(), job.encode(), "sha256")
        self.state, self.length = self.STATE(), 0
        self.catch_up()

    def catch_up(self) -> None:
        for data in self.book.read(self.job, self.length):
            try:
                entry = _DECODER.decode(data[frames.SIGNATURE_BYTES :])
            except msgspec.MsgspecError as error:
                raise JobError(f"an entry of the job {self.job} cannot be read ({error}): use the release that ran it") from None
            if self._is_trusted and not (isinstance(entry, Became) and entry.status is Status.KILLED):
                frames.checked(self.secret, data)
            self.state.apply(entry)
            self.length += 1

    def append(self, entry: Entry, check: Callable[[], None]) -> None:
        """`check` sees the state just before it, and raises if it must not be written."""
        data = frames.signed(self.secret, msgspec.msgpack.encode(entry))
        if len(data) > ENTRY_BYTES_MAX:
            raise JobError(f"an entry of {len(data):,} bytes is too large to keep: use fewer reducers, inputs or parameters")
        check()
        while not self.book.write(self.job, self.length, data):
            self.catch_up()
            check()
        self.state.apply(entry)
        self.length += 1
        self._told(entry, self.state)
