"""`with` and `async with` for what can be acquired, and who is inside of what.

Rules: a thread or task that enters a lock it is in gets an error instead of waiting for itself, or the same hold again where the
lock is re-entrant. A block in a generator may end elsewhere than it began (callers.py). Between acquiring and the block there is
no moment at which a cancelled task could lose sight of the lock.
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
    """What both kinds know: the blocks that the caller is in, by path."""

    path: str
    _context: RecipeContext

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.path}>"

    def release(self) -> None:
        """For hands that are used to other locks."""
        raise NotHeld(
            f"the lock at {self.path} is released by what `acquire` gave: held = lock.acquire(), then held.release(); "
            "or use `with`, or `rlock`, which has a release()"
        )

    def _reenter(self) -> BaseHeld | None:
        """What to enter with when the caller is inside already; None: acquire as usual."""
        if self._open_holds():
            raise LockError(
                f"this thread or task is inside a `with` block of the lock at {self.path} already: it would wait for itself for "
                "ever; leave that block first, or use `rlock` for both"
            )
        return None

    def _open_holds(self) -> list[BaseHeld]:
        return [held for _, held in self._context.open_blocks.get((self._context.driver.caller(), self.path), [])]

    def _push_block(self, held: H) -> H:
        self._context.open_blocks.setdefault((self._context.driver.caller(), self.path), []).append((self, held))
        return held

    def _pop_block(self) -> tuple[BaseHeld, bool]:
        """What the innermost block holds, and whether that was the last that held it."""
        key = (self._context.driver.caller(), self.path)
        if key not in self._context.open_blocks:
            key = self._find_unowned_block()
        blocks = self._context.open_blocks[key]
        _, held = blocks.pop()
        if not blocks:
            del self._context.open_blocks[key]
        return held, held not in [other for _, other in blocks]

    def _find_unowned_block(self) -> tuple[Hashable, str]:
        """Where this object was entered in a block that goes on here."""
        for (caller, path), blocks in reversed(tuple(self._context.open_blocks.items())):
            if path == self.path and blocks[-1][0] is self and is_unowned(caller):
                return caller, path
        raise NotHeld(f"this thread or task does not hold the lock at {self.path}: acquire it first")


class SyncAcquirable(BlockTracker, ABC):
    """`with lock as held: …`"""

    @abstractmethod
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> Held: ...

    def __enter__(self) -> Held:
        held = self._reenter()
        if held is None:  # not "if not held": one that is lost is false
            held = self.acquire()
        assert isinstance(held, Held)
        return self._push_block(held)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        held, last = self._pop_block()
        assert isinstance(held, Held)
        if last:
            held.__exit__(kind, error, trace)


class AsyncAcquirable(BlockTracker, ABC):
    """`async with lock as held: …`; the block is cancelled if the lock is lost."""

    @abstractmethod
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> AwaitableContext[AsyncHeld]: ...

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
