"""The lock files that keep a backup and a prune from running together.

A backup relies on objects that no manifest lists yet, so backups and prunes exclude each other. Each writes its own lock before
it looks for those of the other kind. That needs no atomic operation, only a store whose listings show completed writes. An
abandoned lock is deleted, never just ignored. So a holder whose files still exist has been alone. A clock that is far off takes
a live lock for abandoned, so a prune checks its lock before each deletion. Only a deletion that is under way can still do harm.

A key that may not delete writes locks/ended-ID instead. Everyone, the holder included, then treats that lock as deleted.
"""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, Literal

from loggos.backups.messages import LOCK_WAIT, BackupError
from loggos.backups.repository.repository import Repository
from loggos.backups.repository.tail import INTERIM_TOKEN
from loggos.backups.stores.store import StoreError, StoreUnavailableError

LOCK_REFRESH_S: Final = 60
LOCK_STALE_S: Final = 20 * 60  # others delete a lock that has not been refreshed for this long, or is dated this far ahead
INTERIM_WAIT_S: Final = 600  # for which a prune waits for an interim backup, which no user has asked for
_LOCK: Final = re.compile(r"(backup|prune)-([0-9]+)-[0-9a-f]{16}")
_ENDED: Final = re.compile(r"ended-[0-9a-f]{16}")

LockKind = Literal["backup", "prune"]


class LockedError(BackupError):
    """A backup or a prune has not begun, because one of the other kind is running."""


def _end_marker(name: str) -> str:
    return f"ended-{name.rpartition('-')[2]}"


class RepositoryLock:
    """A lock file in a backup repository, which keeps a backup and a prune (deletion of old backups) from running together.

    Use it in `with`, and call `refresh` often, because others delete a lock that is not refreshed. While a prune waits for an
    interim backup, `on_wait` is called every second with a notice for the user.
    """

    def __init__(
        self, repository: Repository, kind: LockKind, *, is_interim: bool = False, on_wait: Callable[[str], None] = lambda _: None
    ) -> None:
        self._on_wait = on_wait
        self._repository = repository
        self._kind = kind
        self._other = "prune" if kind == "backup" else "backup"
        self._id = INTERIM_TOKEN + secrets.token_hex(4) if is_interim else secrets.token_hex(8)
        self._names: list[str] = []  # of this lock's files, the oldest first
        self._written_s = 0
        self._may_delete = True

    def __enter__(self) -> RepositoryLock:
        # Write, then look. In the other order, a backup and a prune could both find no lock. In this one, at worst both fail.
        self._write()
        try:
            self._wait_for_interim_backups()
            self._check_others()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        with suppress(BackupError):  # the lock becomes stale by itself
            self._end(self._names)

    def _try_to_delete(self, name: str) -> bool:
        """Delete a file in locks/, and return whether the store allows that."""
        try:
            if self._may_delete:
                self._repository.remove(f"locks/{name}")
        except StoreUnavailableError:
            raise
        except StoreError:  # not every store reports a refusal as a lack of permission
            self._may_delete = False
        return self._may_delete

    def _end(self, names: Iterable[str]) -> None:
        for marker in sorted({_end_marker(name) for name in names if not self._try_to_delete(name)}):
            self._repository.write(f"locks/{marker}", b"")

    def delete_ended(self) -> None:
        """Delete the files of the locks that were ended with a key that may not delete, if this key may."""
        names = set(self._repository.entries("locks"))
        ended = [name for name in names if _LOCK.fullmatch(name) and _end_marker(name) in names]
        for name in (*ended, *filter(_ENDED.fullmatch, names)):  # the markers go last, or a lock would count again
            self.refresh()
            self._try_to_delete(name)

    def _others(self) -> tuple[dict[str, int], set[str]]:
        """Return the lock files of the other kind, each with the time at which it was written, and those that have ended."""
        names = set(self._repository.entries("locks"))
        written = {match[0]: int(match[2]) for match in map(_LOCK.fullmatch, names) if match and match[1] == self._other}
        return written, {name for name in written if _end_marker(name) in names}

    def _wait_for_interim_backups(self) -> None:
        for _ in range(INTERIM_WAIT_S if self._kind == "prune" else 0):
            written, ended = self._others()
            live = [name for name in written.keys() - ended if abs(self._repository.clock() - written[name]) <= LOCK_STALE_S]
            if not live or not all(f"-{INTERIM_TOKEN}" in name for name in live):
                return
            holder = min(name.rpartition("-")[2] for name in live)
            self._on_wait(
                f"{LOCK_WAIT} up to {INTERIM_WAIT_S // 60} minutes for the lock of an interim backup. If the node that took that "
                f"backup was killed or lost, delete locks/backup-*-{holder} in {self._repository.location}"
            )
            time.sleep(1)
            self.refresh()

    def _check_others(self) -> None:
        repository = self._repository
        written, ended = self._others()
        others = written.keys() - ended
        if others and all(abs(repository.clock() - written[name]) > LOCK_STALE_S for name in others):
            self._end(others)
            others = self._others()[0].keys() - written.keys()  # a holder may have refreshed and checked its lock just before
        if others:
            raise LockedError(
                f"a {self._other} is running in {repository.location}: try again when it has ended. If it was killed, wait for "
                f"{LOCK_STALE_S // 60} minutes, or delete locks/{self._other}-* there"
            )

    def _write(self) -> None:
        now_s = int(self._repository.clock())
        name = f"{self._kind}-{now_s}-{self._id}"
        self._repository.write(f"locks/{name}", b"")
        self._names.append(name)
        self._written_s = now_s

    def check(self) -> None:
        """Raise BackupError if the lock has been deleted, because a backup and a prune may then have run together."""
        names = set(self._repository.entries("locks"))
        if not names.issuperset(self._names) or _end_marker(self._id) in names:
            raise BackupError(
                f"the lock of this {self._kind} was deleted, by hand or by a {self._other} that took it for abandoned: "
                f"check the clocks of both machines, and run the {self._kind} again"
            )

    @property
    def is_due(self) -> bool:
        """Whether `refresh` has anything to do."""
        return abs(self._repository.clock() - self._written_s) > LOCK_REFRESH_S

    def refresh(self) -> None:
        """Renew the lock if it is older than LOCK_REFRESH_S, so that others do not consider it abandoned. Raises like `check`."""
        if self.is_due:
            # The renewal is another file. Rewriting the same one would bring back a deleted lock, and hide that from `check`.
            self._write()
            self.check()
            if len(self._names) > 2:  # a listing that runs during a replacement could miss both the old and the new file
                self._try_to_delete(self._names.pop(0))
