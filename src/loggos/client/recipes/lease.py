"""A lease: it belongs to one holder for a fixed time, even while that holder is disconnected or not running.

Expiry is measured in cluster time, by comparing the lease's modification time with the creation time of a fresh znode. So the
clocks of clients do not matter, but those of the servers must roughly agree.

kazoo's NonBlockingLease compares the clocks of clients and has another format. Do not share a path with it.
"""

from __future__ import annotations

import uuid

import msgspec
from kazoo.exceptions import BadVersionError, NodeExistsError, NoNodeError

from loggos.base.errors import ClientError
from loggos.client.connection.driver import run_sync
from loggos.client.connection.retry import with_retry
from loggos.client.locking.context import RecipeContext


class _LeaseRecord(msgspec.Struct):
    """The JSON data of a time-limited lease's znode: its `holder`, and its duration in `seconds` from the znode's mtime."""

    holder: str
    seconds: float
    id: str  # unique to one `take`, so that its outcome can be determined after a lost reply


class BaseLease:
    """The implementation that `Lease` and `AsyncLease` share."""

    def __init__(self, ground: RecipeContext, path: str, seconds: float, holder: str) -> None:
        """Internal: use `Cluster.lease` to get a lease."""
        if seconds <= 0:
            raise ClientError(f"invalid lease duration of {seconds:g} s: use a time above 0")
        self.path = path
        self.seconds = seconds
        self.holder = holder
        self._driver = ground.driver
        self._client = ground.session.client

    async def _take(self) -> bool:
        mine = _LeaseRecord(self.holder, self.seconds, uuid.uuid4().hex)
        return await with_retry(self._driver, self.path, lambda: self._attempt(mine), f"the lease at {self.path} was not taken")

    async def _attempt(self, mine: _LeaseRecord) -> bool:
        data = msgspec.json.encode(mine)
        while True:
            record, version, is_expired = await self._read()
            if record is not None and record.id == mine.id:
                return True
            if record is not None and record.holder != self.holder and not is_expired:
                return False
            try:
                if record is None:
                    await self._driver.call(self._client.create_async, self.path, data, makepath=True)
                else:
                    await self._driver.call(self._client.set_async, self.path, data, version)
            except (BadVersionError, NodeExistsError, NoNodeError):
                continue  # another client wrote first: read again
            return True

    async def _read(self) -> tuple[_LeaseRecord | None, int, bool]:
        """Read the lease's znode.

        Return its holder and duration (None if it is missing), its version, and whether it has expired.
        """
        await self._driver.call(self._client.sync_async, self.path)
        try:
            data, stat = await self._driver.call(self._client.get_async, self.path)
        except NoNodeError:
            return None, -1, True
        try:
            record = msgspec.json.decode(data, type=_LeaseRecord)
        except msgspec.DecodeError as error:
            raise ClientError(f"the znode {self.path} holds {data[:40]!r}, which is not a lease: use another path") from error
        return record, int(stat.version), await self._now_ms() - int(stat.mtime) >= record.seconds * 1000

    async def _now_ms(self) -> int:
        """Return the servers' current time in milliseconds, by creating a temporary znode and reading its ctime."""
        path, stat = await self._driver.call(
            self._client.create_async, f"{self.path}/now-", b"", ephemeral=True, sequence=True, include_data=True
        )
        self._client.delete_async(path)  # if this fails, the node is deleted when the session ends
        return int(stat.ctime)

    async def _give_back(self) -> None:
        async def attempt() -> None:
            record, version, _ = await self._read()
            if record is not None and record.holder == self.holder:
                try:
                    await self._driver.call(self._client.set_async, self.path, msgspec.json.encode(_expired(record)), version)
                except (BadVersionError, NoNodeError):
                    pass  # another holder has taken the lease

        await with_retry(self._driver, self.path, attempt, f"the lease at {self.path} was not given back")


def _expired(record: _LeaseRecord) -> _LeaseRecord:
    return msgspec.structs.replace(record, seconds=0.0)


class Lease(BaseLease):
    """A claim that belongs to one holder for a fixed time. `Cluster.lease` returns one.

        if cluster.lease("/leases/cleanup", 3600).take():
            clean_up()  # at most one host per hour

    Unlike a lock, a lease is not released when its holder dies. It expires by the servers' clock. Its methods raise
    `ConnectError` if no server responds within the operation timeout, and `Refused` if the server rejects the request.
    """

    def take(self) -> bool:
        """Take the lease for its full duration and return True, or return False if another holder has it. Does not wait.

        If this holder already has the lease, the call renews it.
        """
        return run_sync(self._take())

    def give_back(self) -> None:
        """End the lease early, so that others can take it. Has no effect if another holder has it."""
        run_sync(self._give_back())


class AsyncLease(BaseLease):
    """The asyncio counterpart of `Lease`. `AsyncCluster.lease` returns one."""

    async def take(self) -> bool:
        """Take or renew the lease for its full duration and return True, or return False if another holder has it."""
        return await self._take()

    async def give_back(self) -> None:
        """End the lease early, so that others can take it. Has no effect if another holder has it."""
        await self._give_back()
