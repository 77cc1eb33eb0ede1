"""An entry of a queue that somebody works on: it is held like a lock, and ends together with what comes of it."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType
from typing import Any, Generic, Protocol, TypeVar

from kazoo.exceptions import NoNodeError

from loggos.client.connection.driver import Driver, run_sync
from loggos.client.connection.retry import with_retry
from loggos.client.errors import LockLost, OutcomeUnknown, WriteRefused
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.guarded import AsyncGuardedTransaction, BaseGuardedTransaction, GuardedTransaction
from loggos.client.locking.held import AsyncHeld, BaseHeld, Held
from loggos.client.locking.lock_node import LockNode

T = TypeVar("T")


class ItemFactory(Protocol):
    """What makes an item of a place: the class of one."""

    def __call__(self, ground: RecipeContext, place: LockNode, entry: str, value: Any, attempt: int) -> Any: ...


class BaseItem(BaseHeld, Generic[T]):
    """What both kinds of item know."""

    def __init__(self, ground: RecipeContext, place: LockNode, entry: str, value: T, attempt: int) -> None:
        super().__init__(ground, place)
        self.value = value
        self.attempt = attempt  # 1 for the first who takes it; more after crashes, failures and lost sessions
        self._entry = entry

    async def _done(self) -> None:
        """Take it out of the queue. LockLost: another works on it, or will. OutcomeUnknown: it is out, but perhaps by another."""
        transaction = _BaseFinishTransaction(self._context.driver, self, self._entry, self._set_released)
        try:
            await transaction._commit()
        except LockLost:
            self._remove()  # whoever takes it over need not wait for the end of this session
            raise
        except WriteRefused as error:
            if not isinstance(error.__cause__, NoNodeError):
                raise
            self.let_go()  # somebody has emptied the queue
        except OutcomeUnknown:
            if await with_retry(
                self._context.driver, self._entry, self._entry_exists, f"it is not known whether {self._entry} was taken out"
            ):
                self.check()
                await self._done()
            elif self.session_ended:  # it was us, or another who had taken it over
                raise
            self._set_released()

    async def _entry_exists(self) -> bool:
        client, call = self._session.client, self._context.driver.call
        await call(client.sync_async, self._entry)
        try:
            await call(client.get_async, self._entry)
        except NoNodeError:
            return False
        return True


class _BaseFinishTransaction(BaseGuardedTransaction):
    """Also takes the entry out of the queue."""

    def __init__(self, driver: Driver, hold: BaseHeld, entry: str, on_finished: Callable[[], object]) -> None:
        super().__init__(driver, hold)
        self._last, self._on_finished = (entry, hold.path), on_finished

    async def _commit(self) -> list[Any]:
        for path in self._last:
            self.delete(path)
        results = await super()._commit()
        self._on_finished()
        return results[: -len(self._last)]


class FinishTransaction(_BaseFinishTransaction, GuardedTransaction):
    """What `item.finish()` gives."""


class AsyncFinishTransaction(_BaseFinishTransaction, AsyncGuardedTransaction):
    """The same for asyncio."""


class Item(BaseItem[T], Held):
    """`with queue.get() as item: work(item.value)`: done at the end of the block; after an error it goes back to the queue.

    It is held like a lock: `check()`, `on_lost`, and writes that are refused once another works on it.
    """

    def done(self) -> None:
        """It is finished. LockLost: the session had ended, so that another works on it, or will."""
        run_sync(self._done())

    def finish(self) -> FinishTransaction:
        """Writes that are applied together with the end of the entry, all or nothing: so it has its effect exactly once."""
        return FinishTransaction(self._context.driver, self, self._entry, self._set_released)

    def __enter__(self) -> Item[T]:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None and not self._released:
            self.done()
        else:
            super().__exit__(kind, error, trace)


class AsyncItem(BaseItem[T], AsyncHeld):
    """`async with queue.get() as item: await work(item.value)`; the block is cancelled if the item is lost."""

    async def done(self) -> None:
        """It is finished. LockLost: the session had ended, so that another works on it, or will."""
        await self._done()

    def finish(self) -> AsyncFinishTransaction:
        """Writes that are applied together with the end of the entry, all or nothing: so it has its effect exactly once."""
        return AsyncFinishTransaction(self._context.driver, self, self._entry, self._set_released)

    async def __aenter__(self) -> AsyncItem[T]:
        await super().__aenter__()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None and not self._released and self._cancelled is None:
            self._task = None  # from here on `done` says whether it was lost
            await self.done()
        else:
            await super().__aexit__(kind, error, trace)
