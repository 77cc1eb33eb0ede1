"""Leader election: a fair queue for one office. The one in front leads until it resigns or its session ends.

Rules: a leadership is a held lock (held.py), so it has a term (the token), `check()`, `on_lost` and guarded writes; at most one
leader's guarded writes are accepted at any index of the log. Two processes may both *believe* that they lead only if one of them
does not ask `check()`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TypeVar

from kazoo.exceptions import NotReadOnlyCallError

from loggos.base.limits import FOLLOW_RETRY_S
from loggos.client.connection.awaitable_context import AwaitableContext
from loggos.client.connection.driver import run_sync
from loggos.client.connection.session import UNKNOWN_OUTCOMES
from loggos.client.errors import ConnectError, LockLost, OutcomeUnknown
from loggos.client.locking.held import AsyncHeld, Held
from loggos.client.recipes.lock import AsyncLock, BaseLock, Contender, Lock
from loggos.client.timeouts import accepts_timeout_s, now_s

T = TypeVar("T")
_LOGGER = logging.getLogger("loggos.client")
INTERRUPTIONS = (LockLost, OutcomeUnknown, ConnectError, *UNKNOWN_OUTCOMES)  # the last where the task uses kazoo's client


class Election:
    """`with cluster.election("/elections/scheduler").lead() as leadership: …`"""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock

    @property
    def path(self) -> str:
        return self._lock.path

    @accepts_timeout_s
    def lead(self, timeout: float | None = None) -> Held:
        """Stand as a candidate and wait to be elected; `leadership.token` is the term. LockTimeout: not elected in time,
        candidacy withdrawn.
        """
        return self._lock.acquire(timeout=timeout)

    def run(self, task: Callable[[Held], T]) -> T:
        """Lead once: call `task(leadership)` when elected, resign when it returns, give what it gave. LockLost: it was lost."""
        with self.lead() as leadership:
            return task(leadership)

    def run_forever(self, task: Callable[[Held], object]) -> None:
        """Stand anew after every loss of office, when a broken connection interrupted the task, and while the servers' disks are
        full.

        Ends when `task` returns with the office still held, or raises anything else.
        """
        while True:
            try:
                leadership = self.lead()
            except NotReadOnlyCallError as error:
                run_sync(wait_for_free_space(self._lock, error))
                continue
            disconnects = self._lock.breaks
            try:
                with leadership:
                    task(leadership)
                return
            except INTERRUPTIONS as error:
                check_can_requeue(self._lock, disconnects, error)

    def leader(self) -> Contender | None:
        """Who leads, as far as the log says now; None when nobody stands."""
        candidates = self.candidates()
        return candidates[0] if candidates else None

    def candidates(self) -> list[Contender]:
        """The leader and those who would follow, in order."""
        return self._lock.contenders()


class AsyncElection:
    """The same for asyncio: whoever leads is cancelled as soon as the office is lost."""

    def __init__(self, lock: AsyncLock) -> None:
        self._lock = lock

    @property
    def path(self) -> str:
        return self._lock.path

    @accepts_timeout_s
    def lead(self, timeout: float | None = None) -> AwaitableContext[AsyncHeld]:
        """`async with election.lead() as leadership: …`: wait to be elected, and resign at the end of the block.

        `leadership.token` is the term. LockTimeout: not elected in time, candidacy withdrawn.
        """
        return self._lock.acquire(timeout=timeout)

    async def run(self, task: Callable[[AsyncHeld], Awaitable[T]]) -> T:
        """Lead once: await `task(leadership)` when elected, resign when it ends, give what it gave. LockLost: it was cancelled,
        since the office was lost.
        """
        async with self.lead() as leadership:
            return await task(leadership)

    async def run_forever(self, task: Callable[[AsyncHeld], Awaitable[object]]) -> None:
        """Stand anew after every loss of office, when a broken connection interrupted the task, and while the servers' disks are
        full.

        Ends when `task` returns with the office still held, or raises anything else.
        """
        while True:
            try:
                leadership = await self.lead()
            except NotReadOnlyCallError as error:
                await wait_for_free_space(self._lock, error)
                continue
            disconnects = self._lock.breaks
            try:
                async with leadership:
                    await task(leadership)
                return
            except INTERRUPTIONS as error:
                check_can_requeue(self._lock, disconnects, error)

    async def leader(self) -> Contender | None:
        """Who leads, as far as the log says now; None when nobody stands."""
        candidates = await self.candidates()
        return candidates[0] if candidates else None

    async def candidates(self) -> list[Contender]:
        """The leader and those who would follow, in order."""
        return await self._lock.contenders()


def check_can_requeue(lock: BaseLock, disconnects: int, error: Exception) -> None:
    """Say why a leader stands again; or raise the error, if it was another connection that broke."""
    if not isinstance(error, LockLost | OutcomeUnknown) and lock.breaks == disconnects:
        raise error
    _LOGGER.info("the leader at %s was interrupted and stands again: %s", lock.path, error)


async def wait_for_free_space(lock: BaseLock, error: NotReadOnlyCallError) -> None:
    """Wait a while: servers without room on their disks take no candidate, and have room again sooner or later."""
    _LOGGER.warning("nobody can stand for the office at %s now, trying on: %s", lock.path, error)
    await lock.pause(now_s() + FOLLOW_RETRY_S)
