"""`with` and `async with` for locks, and the record of which caller is inside which block.

A thread or task that enters a lock that it already holds gets an error instead of a deadlock, or the same hold again if the lock
is reentrant. A block inside a generator may end in another thread or task than it began in (connection/ownership.py). A task
cannot be cancelled between acquiring the lock and entering the block, so no lock is leaked there.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Hashable
from types import TracebackType
from typing import TypeVar

from loggos.client.connection.awaitable_context import AwaitableContext
from loggos.client.connection.ownership import is_unowned
from loggos.client.errors import LockError, NotHeld
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.held import AsyncHeld, BaseHeld, Held

H = TypeVar("H", bound=BaseHeld)


class BlockTracker:
    """Tracks the open `with` blocks of each caller at this object's path."""

    path: str
    _context: RecipeContext

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.path}>"

    def release(self) -> None:
        """Always raise `NotHeld`. Call `release()` on the object that `acquire()` returned instead, or use `with`."""
        raise NotHeld(
            f"release the lock at {self.path} through the result of acquire(): held = lock.acquire(), then held.release(); "
            "or use `with`, or `rlock`, which has a release()"
        )

    def _reenter(self) -> BaseHeld | None:
        """Return the hold to reuse if the caller is already inside a block, or None to acquire. Raises LockError by default."""
        if self._held_by_open_blocks():
            raise LockError(
                f"this thread or task is already inside a `with` block of the lock at {self.path} and would deadlock: "
                "leave that block first, or use `rlock` for both"
            )
        return None

    def _held_by_open_blocks(self) -> list[BaseHeld]:
        return [held for _, held in self._context.open_blocks.get((self._context.driver.caller(), self.path), [])]

    def _push_block(self, held: H) -> H:
        self._context.open_blocks.setdefault((self._context.driver.caller(), self.path), []).append((self, held))
        return held

    def _pop_block(self) -> tuple[BaseHeld, bool]:
        """Close the innermost block. Return its hold, and whether no other block uses that hold."""
        key = (self._context.driver.caller(), self.path)
        if key not in self._context.open_blocks:
            key = self._find_unowned_block()
        blocks = self._context.open_blocks[key]
        _, held = blocks.pop()
        if not blocks:
            del self._context.open_blocks[key]
        return held, held not in [other for _, other in blocks]

    def _find_unowned_block(self) -> tuple[Hashable, str]:
        """Return the key of a block that entered this object in another thread or task, and that this caller may close."""
        for (caller, path), blocks in reversed(tuple(self._context.open_blocks.items())):
            if path == self.path and blocks[-1][0] is self and is_unowned(caller):
                return caller, path
        raise NotHeld(f"this thread or task does not hold the lock at {self.path}: acquire it first")


class SyncAcquirable(BlockTracker, ABC):
    """Implements `with lock as held:` on top of `acquire`."""

    @abstractmethod
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> Held:
        """Wait for the lock and return the hold."""

    def __enter__(self) -> Held:
        held = self._reenter()
        if held is None:  # not `if not held`, because a lost lock is false
            held = self.acquire()
        assert isinstance(held, Held)
        return self._push_block(held)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        held, last = self._pop_block()
        assert isinstance(held, Held)
        if last:
            held.__exit__(kind, error, trace)


class AsyncAcquirable(BlockTracker, ABC):
    """Implements `async with lock as held:` on top of `acquire`. The block is cancelled if the lock is lost."""

    @abstractmethod
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> AwaitableContext[AsyncHeld]:
        """Wait for the lock and return the hold."""

    async def __aenter__(self) -> AsyncHeld:
        held = self._reenter()
        if held is None:
            held = await self.acquire().__aenter__()
        assert isinstance(held, AsyncHeld)
        return self._push_block(held)

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        held, last = self._pop_block()
        assert isinstance(held, AsyncHeld)
        if last:
            await held.__aexit__(kind, error, trace)
