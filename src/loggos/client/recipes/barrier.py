"""A barrier that somebody closes and opens for all: it is closed while its node is there, as kazoo's and Curator's are."""

from __future__ import annotations

from kazoo.exceptions import NodeExistsError, NoNodeError

from loggos.client.connection.driver import run_sync
from loggos.client.connection.retry import with_retry
from loggos.client.locking.context import RecipeContext
from loggos.client.timeouts import accepts_timeout_s, now_s, parse_timeout


class BaseBarrier:
    """What a barrier does, alike for threads and for asyncio."""

    def __init__(self, ground: RecipeContext, path: str) -> None:
        self.path = path
        self._driver, self._client = ground.driver, ground.session.client

    async def _create(self) -> None:
        async def create() -> None:
            try:
                await self._driver.call(self._client.create_async, self.path, b"", makepath=True)
            except NodeExistsError:
                pass

        await with_retry(self._driver, self.path, create, f"the barrier at {self.path} was not closed")

    async def _remove(self) -> None:
        async def remove() -> None:
            try:
                await self._driver.call(self._client.delete_async, self.path)
            except NoNodeError:
                pass

        await with_retry(self._driver, self.path, remove, f"the barrier at {self.path} was not opened")

    async def _wait(self, seconds: float | None) -> bool:
        deadline_s = None if seconds is None else now_s() + seconds
        session, wakeup = self._driver.session, self._driver.new_wakeup()

        async def is_closed() -> bool:
            await self._driver.call(self._client.sync_async, self.path)
            try:  # not `exists`: it would leave a watch where no node is
                await self._driver.call(self._client.get_async, self.path, session.on_watch_event)
            except NoNodeError:
                return False
            return True

        with session.subscribed(self.path, wakeup.notify):
            while await with_retry(self._driver, self.path, is_closed, f"the barrier at {self.path} could not be seen"):
                if not await wakeup.wait(deadline_s):
                    return False
                wakeup.clear()
        return True


class Barrier(BaseBarrier):
    """`cluster.barrier("/barriers/upgrade")`: `create()` closes it, `remove()` opens it, `wait()` passes when it is open."""

    def create(self) -> None:
        """Close it. It stays closed until somebody calls `remove`, also when this process ends."""
        run_sync(self._create())

    def remove(self) -> None:
        """Open it: all who wait go on."""
        run_sync(self._remove())

    @accepts_timeout_s
    def wait(self, timeout: float | None = None) -> bool:
        """Until it is open: True; at once if it is. False when `timeout` seconds passed first."""
        return run_sync(self._wait(parse_timeout(timeout)))


class AsyncBarrier(BaseBarrier):
    """The same for asyncio."""

    async def create(self) -> None:
        """Close it. It stays closed until somebody calls `remove`, also when this process ends."""
        await self._create()

    async def remove(self) -> None:
        """Open it: all who wait go on."""
        await self._remove()

    async def wait(self) -> None:
        """Until it is open; at once if it is. `asyncio.timeout` bounds it."""
        await self._wait(None)
