"""Reads locks for the commands: through the admin API where it is on, and otherwise with ZooKeeper's protocol alone."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import PurePosixPath
from typing import NamedTuple

from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError

from loggos.base.errors import ClientError, LoggosError
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import admin_addresses
from loggos.cli.exit_codes import warn
from loggos.client.admin_api import AdminClient
from loggos.client.lock_admin import LockDelay, LockLoss, delay_of, last_losses
from loggos.client.lock_deadlocks import Deadlock, lasting_deadlocks
from loggos.client.lock_inspection import FoundLocks, LockState, describe_locks, find_locks
from loggos.client.lock_walk import read_locks, walk_locks


class LockSnapshot(NamedTuple):
    """All that is known of one lock. `losses` is None if the cluster does not record them."""

    lock: LockState
    delay: LockDelay | None
    losses: list[LockLoss] | None
    deadlocks: list[Deadlock]


def read_lock(client: KazooClient, path: str) -> LockState:
    """Return the current state of a lock. Raises kazoo's NoAuthError, so that an unreadable lock does not pass for a free one."""
    _sync_readable(client, path)
    return read_locks(client, [path])[0]


def _sync_readable(client: KazooClient, path: str) -> None:
    client.sync(path)
    with suppress(NoNodeError):
        client.get(path)


def _find_api(cluster: ClusterChoice) -> AdminClient | None:
    """Return a client of the admin API, or None if the API is off or unreachable, or the server is not Loggos."""
    profile = cluster.profile
    try:
        api = AdminClient(admin_addresses(cluster, profile), profile)
        return api if describe_locks(api, []).is_current else None
    except (LoggosError, OSError):
        return None


class LockReader:
    """Finds and describes locks. The admin API knows neither chroots nor the digests of --auth, so it is not used with them."""

    def __init__(self, client: KazooClient, cluster: ClusterChoice, auth: str) -> None:
        self._client = client
        self._api = None if client.chroot or auth else _find_api(cluster)

    def locks_below(self, prefix: str) -> tuple[list[LockState], bool]:
        """Return the locks in use at and below a path, the longest queue first, and whether those are all."""
        if self._api is None:
            _sync_readable(self._client, prefix)
        found = self._find(prefix)
        locks = self.describe([path for path in found.paths if PurePosixPath(path).is_relative_to(prefix)])
        return [lock for lock in locks if lock.holders or lock.waiters], found.is_complete

    def describe(self, paths: Sequence[str]) -> list[LockState]:
        """Return the states of the locks at `paths`."""
        if self._api is None:
            return read_locks(self._client, paths)
        locks = describe_locks(self._api, paths).locks
        return [read_locks(self._client, [lock.path])[0] if lock.unlisted else lock for lock in locks]

    def report(self, path: str) -> LockSnapshot:
        """Return a lock's state, lock-delay and losses, and the deadlocks that it is part of."""
        _sync_readable(self._client, path)
        [lock] = self.describe([path])
        contended = self.describe(self._find("/").contended) if lock.waiters else []
        deadlocks = [each for each in lasting_deadlocks(contended, self.describe) if path in each.paths]
        try:
            return LockSnapshot(lock, delay_of(self._client, path), last_losses(self._client, path), deadlocks)
        except ClientError:  # Apache ZooKeeper, or an earlier feature level
            return LockSnapshot(lock, None, None, deadlocks)

    def _find(self, prefix: str) -> FoundLocks:
        found = walk_locks(self._client, prefix) if self._api is None else find_locks(self._api, prefix)
        if not found.is_complete:
            warn(f"{prefix} is too large to search, so locks and deadlocks may be missing: give `loggos lock ls` a longer prefix")
        return found
