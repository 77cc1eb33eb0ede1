"""A lease: something that is one holder's for a fixed time, also while it is not connected, or not running.

For work that one machine is to do every hour, whichever it is. A lock is free when its holder dies; a lease only when its time is
over. The time is the cell's own: the lease's last change is compared with a node made just now, so the clocks of clients do not
matter; those of the servers must agree roughly.
Not kazoo's NonBlockingLease, which compares the clocks of clients. Its nodes are not read here: give each its own path.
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
    """What the node says; its mtime says since when."""

    holder: str
    seconds: float
    id: str  # of one `take`: tells after a lost answer whether it was applied


class BaseLease:
    """How a lease is taken, alike for threads and for asyncio."""

    def __init__(self, ground: RecipeContext, path: str, seconds: float, holder: str) -> None:
        if seconds <= 0:
            raise ClientError(f"a lease of {seconds:g} s is none: give a time above 0")
        self.path, self.seconds, self.holder = path, seconds, holder
        self._driver, self._client = ground.driver, ground.session.client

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
                continue  # another was faster: see who
            return True

    async def _read(self) -> tuple[_LeaseRecord | None, int, bool]:
        """What is written, its version, and whether its time is over."""
        await self._driver.call(self._client.sync_async, self.path)
        try:
            data, stat = await self._driver.call(self._client.get_async, self.path)
        except NoNodeError:
            return None, -1, True
        try:
            record = msgspec.json.decode(data, type=_LeaseRecord)
        except msgspec.DecodeError as error:
            raise ClientError(f"the node {self.path} holds {data[:40]!r}, which is no lease: use another path") from error
        return record, int(stat.version), await self._now_ms() - int(stat.mtime) >= record.seconds * 1000

    async def _now_ms(self) -> int:
        """The cell's time."""
        path, stat = await self._driver.call(
            self._client.create_async, f"{self.path}/now-", b"", ephemeral=True, sequence=True, include_data=True
        )
        self._client.delete_async(path)  # if that fails it goes with the session
        return int(stat.ctime)

    async def _give_back(self) -> None:
        async def attempt() -> None:
            record, version, _ = await self._read()
            if record is not None and record.holder == self.holder:
                try:
                    await self._driver.call(self._client.set_async, self.path, msgspec.json.encode(_expired(record)), version)
                except (BadVersionError, NoNodeError):
                    pass  # it is another's

        await with_retry(self._driver, self.path, attempt, f"the lease at {self.path} was not given back")


def _expired(record: _LeaseRecord) -> _LeaseRecord:
    return msgspec.structs.replace(record, seconds=0.0)


class Lease(BaseLease):
    """`if cluster.lease("/leases/cleanup", 3600).take(): clean_up()`"""

    def take(self) -> bool:
        """Is it ours from now on, for its whole time? True also for who has it already: that renews it. Does not wait."""
        return run_sync(self._take())

    def give_back(self) -> None:
        """Let others have it before its time is over. Nothing, if it is another's."""
        run_sync(self._give_back())


class AsyncLease(BaseLease):
    """`if await cluster.lease("/leases/cleanup", 3600).take(): await clean_up()`"""

    async def take(self) -> bool:
        """Is it ours from now on, for its whole time? True also for who has it already: that renews it. Does not wait."""
        return await self._take()

    async def give_back(self) -> None:
        """Let others have it before its time is over. Nothing, if it is another's."""
        await self._give_back()
