"""An exclusive, fair, fenced lock; with the naming of readers, one that many readers hold at once.

Rules: first come, first served (by the order of the log); not re-entrant (reentrant_lock.py is): a thread that enters a lock it is in
gets an error instead of waiting for itself; an acquisition that fails, times out or is interrupted leaves nothing behind. A Lock
object holds no state of its own: any number of threads may use one, each acquisition stands for itself.
"""

from __future__ import annotations

from loggos.client.connection.awaitable_context import AwaitableContext
from loggos.client.connection.driver import run_sync
from loggos.client.connection.retry import read_with_retry
from loggos.client.locking.acquisition import Contender as Contender
from loggos.client.locking.acquisition import LockQueue
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.held import AsyncHeld, Held
from loggos.client.locking.node_names import KAZOO, NodeNaming
from loggos.client.locking.with_blocks import AsyncAcquirable, SyncAcquirable
from loggos.client.timeouts import accepts_timeout_s, parse_acquire_timeout, parse_timeout


class BaseLock:
    """What threads and asyncio have in common."""

    def __init__(
        self, ground: RecipeContext, path: str, identifier: bytes, timeout: float | None = None, naming: NodeNaming = KAZOO
    ) -> None:
        self.path = path
        self.timeout = parse_timeout(timeout)
        self._context, self._queue = ground, LockQueue(ground, path, identifier, naming)

    @property
    def breaks(self) -> int:
        """How often the connection has broken so far."""
        return self._context.session.disconnects

    async def pause(self, deadline_s: float) -> None:
        """Until then, or until the connection comes or goes."""
        await self._context.driver.new_wakeup().wait(deadline_s)

    async def _contenders(self) -> list[Contender]:
        return await read_with_retry(self._context.driver, self._queue.contenders, self.path)

    async def _locked(self) -> bool:
        return bool(await read_with_retry(self._context.driver, self._queue.names, self.path))


class Lock(BaseLock, SyncAcquirable):
    """`with cluster.lock("/locks/report") as held: …`"""

    @accepts_timeout_s
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> Held:
        """Wait for the lock; what is given holds it until `release()` or the end of its `with` block.

        `timeout` in seconds (None: the lock's own, by default for ever; 0, or `blocking=False`: only if it is free): LockTimeout
        when it passes. `acquire(5)` waits for 5 seconds, too. A single answer of the server may take up to the operation timeout
        on top.
        """
        return run_sync(self._queue.acquire(parse_acquire_timeout(blocking, timeout, self.timeout), Held))

    def locked(self) -> bool:
        """Does anybody hold the lock, here or elsewhere? A look at what others may change at once."""
        return run_sync(self._locked())

    def contenders(self) -> list[Contender]:
        """The holder and those who wait, in order. A look at a moving queue: for people and tests."""
        return run_sync(self._contenders())


class AsyncLock(BaseLock, AsyncAcquirable):
    """`async with cluster.lock("/locks/report") as held: …`. Tasks exclude each other; the block is cancelled if it is lost."""

    @accepts_timeout_s
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> AwaitableContext[AsyncHeld]:
        """Wait for the lock: `held = await lock.acquire()`, or `async with lock.acquire(5) as held:`; times as for `Lock`."""
        return AwaitableContext(self._queue.acquire(parse_acquire_timeout(blocking, timeout, self.timeout), AsyncHeld))

    async def locked(self) -> bool:
        """Does anybody hold the lock, here or elsewhere? A look at what others may change at once."""
        return await self._locked()

    async def contenders(self) -> list[Contender]:
        """The holder and those who wait, in order. A look at a moving queue: for people and tests."""
        return await self._contenders()
