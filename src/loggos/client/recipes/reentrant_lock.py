"""A lock that its holder may enter again, as `threading.RLock` and Curator's `InterProcessMutex`.

Rules: it belongs to the thread or task that acquired it. Whoever is in a `with` block of any lock of the same Cluster and path
enters the same hold again, with the same token; the outermost block releases. Entering again when it is lost raises LockLost.
"""

from __future__ import annotations

from loggos.client.locking.held import BaseHeld, Held
from loggos.client.recipes.lock import AsyncLock, Lock
from loggos.client.timeouts import accepts_timeout_s


class ReentrantLock(Lock):
    """`with cluster.rlock("/locks/report") as held: …`, as deep as you like; or `acquire()` and as many times `release()`."""

    @accepts_timeout_s
    def acquire(self, blocking: bool | float | None = True, timeout: float | None = None) -> Held:
        """Wait for the lock, as `Lock.acquire` does; at once if this thread has it."""
        held = self._reenter()
        if held is None:
            held = super().acquire(blocking, timeout)
        assert isinstance(held, Held)
        return self._push_block(held)

    def release(self) -> None:
        """Undo one `acquire` of this thread; the last one lets the next contender in. LockLost when it had been lost before."""
        self.__exit__(None, None, None)

    def __enter__(self) -> Held:
        return self.acquire()

    def _reenter(self) -> BaseHeld | None:
        return innermost_hold(self._open_holds())


class AsyncReentrantLock(AsyncLock):
    """`async with cluster.rlock("/locks/report") as held: …`, as deep as you like in one task."""

    def _reenter(self) -> BaseHeld | None:
        return innermost_hold(self._open_holds())


def innermost_hold(blocks: list[BaseHeld]) -> BaseHeld | None:
    """The hold of the innermost block, if it is still one."""
    if not blocks:
        return None
    blocks[-1].check()
    return blocks[-1]
