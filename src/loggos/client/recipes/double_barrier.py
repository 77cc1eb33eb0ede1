"""A barrier that so many parties enter together and leave together, as kazoo's and Curator's double barriers; for one round after
another.

How: each party has an ephemeral node in one folder. Who finds enough of them there writes their names into the folder, and so
begins the round; whoever is named is in. A round is over when none of its parties is there any more, also if they died. The
folder's version decides between two who would begin a round.
All parties use this class: the barriers of kazoo and Curator know no rounds, and let a fast party in with the last round's.
"""

from __future__ import annotations

from types import TracebackType
from typing import Final

import msgspec
from kazoo.exceptions import BadVersionError, NoNodeError

from loggos.base.errors import ClientError
from loggos.base.limits import BARRIER_PARTIES_MAX
from loggos.client.connection.driver import Driver, run_sync
from loggos.client.connection.retry import with_retry
from loggos.client.errors import BarrierTimeout, LockLost, OutcomeUnknown
from loggos.client.locking.acquisition import LockQueue
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.held import BaseHeld
from loggos.client.locking.lock_node import LockNode, QueueWaiter, child_path
from loggos.client.locking.node_names import NodeNaming
from loggos.client.locking.with_blocks import BlockTracker
from loggos.client.timeouts import accepts_timeout_s, now_s, parse_timeout

_PARTY: Final = NodeNaming("a party of a barrier", "__party__", (), names="kazoo", is_lock_queue=False)


def _decode_parties(data: bytes) -> list[str]:
    """The parties of the last round that was begun."""
    return msgspec.json.decode(data, type=list[str]) if data else []


class _PartyQueue(LockQueue):
    failure = "not all parties came to the barrier at {}"

    def __init__(self, context: RecipeContext, path: str, identifier: bytes, parties: int) -> None:
        super().__init__(context, path, identifier, _PARTY)
        self._parties = parties

    def _new_waiter(self, node: LockNode) -> QueueWaiter:
        return _RoundWaiter(self._driver, node, self._parties)

    def _in_order(self, names: list[str]) -> list[str]:
        return [name for name in names if _PARTY.marker in name]

    async def timeout_error(self, seconds: float | None) -> BarrierTimeout:
        try:
            there = str(len(await self.contenders()))
        except OutcomeUnknown:
            there = "nobody knows how many"
        return BarrierTimeout(
            f"{self.failure.format(self.path)} within {seconds:g} s: {there} of {self._parties} were; this one has withdrawn"
        )


class _RoundWaiter(QueueWaiter):
    """A party's turn comes when it is named in the folder."""

    def __init__(self, driver: Driver, node: LockNode, parties: int) -> None:
        super().__init__(driver, node)
        self._parties = parties
        self._version = -1  # of the folder, when it was last looked at

    async def is_first(self) -> bool | None:
        parent = self.node.parent
        try:
            data, stat = await self.driver.call(self.client.get_async, parent)
            names = await self.driver.call(self.client.get_children_async, parent)
        except NoNodeError:
            return None
        if self.node.name not in names:
            return None
        parties = _decode_parties(data)
        if self.node.name in parties:
            return True
        self._version = int(stat.version)
        self.ahead = next((name for name in parties if name in names), None)  # the last round is not over
        here = [name for name in names if _PARTY.marker in name]
        if self.ahead is not None or len(here) < self._parties:
            return False
        try:
            await self.driver.call(self.client.set_async, parent, msgspec.json.encode(here), self._version)
        except (BadVersionError, NoNodeError):
            pass  # another begins it: `wait` sees that at once
        else:
            return True
        return False

    async def wait(self, deadline_s: float | None) -> None:
        if self.ahead is not None:
            await super().wait(deadline_s)
            return
        session, wakeup, parent = self.driver.session, self.driver.new_wakeup(), self.node.parent
        with session.subscribed(parent, wakeup.notify):
            try:
                _, stat = await self.driver.call(self.client.get_async, parent, session.on_watch_event)
            except NoNodeError:
                return
            if int(stat.version) == self._version:
                await wakeup.wait(deadline_s)


class BaseDoubleBarrier:
    """What a double barrier does, alike for threads and for asyncio."""

    def __init__(self, ground: RecipeContext, path: str, identifier: bytes, parties: int, timeout: float | None = None) -> None:
        if not 1 <= parties <= BARRIER_PARTIES_MAX:
            raise ClientError(f"a barrier for {parties} parties cannot be: give 1 to {BARRIER_PARTIES_MAX:,}")
        self.path, self.parties, self.timeout = path, parties, parse_timeout(timeout)
        self._context, self._driver, self._client = ground, ground.driver, ground.session.client
        self._queue = _PartyQueue(ground, path, identifier, parties)

    async def _arrive(self, timeout_s: float | None) -> BaseHeld:
        return await self._queue.acquire(self.timeout if timeout_s is None else parse_timeout(timeout_s), BaseHeld)

    async def _depart(self, hold: BaseHeld, timeout_s: float | None) -> None:
        """Leave, and wait until nobody of this round is there."""
        seconds = self.timeout if timeout_s is None else parse_timeout(timeout_s)
        deadline_s = None if seconds is None else now_s() + seconds
        parties = await with_retry(self._driver, self.path, self._read_round, f"the barrier at {self.path} could not be read")
        await self._remove_own_node(hold)
        mine = hold.path.rpartition("/")[2]
        start = parties.index(mine) + 1 if mine in parties else 0
        others = parties[start:] + parties[:start]  # each waits for the next one, not all for the same
        while (
            other := await with_retry(self._driver, self.path, lambda: self._first_present(others), "it is not known who is left")
        ) is not None:
            if not await self._wait_for_change(other, deadline_s):
                raise BarrierTimeout(f"others are at the barrier at {self.path} after {seconds:g} s; this party has left")

    async def _remove_own_node(self, hold: BaseHeld) -> None:
        """LockLost: it was out already. That no server confirmed it for a while does not matter here."""
        ended, gone = hold.session_ended, hold.let_go()
        try:
            if gone is not None:
                await self._driver.wait_for_reply(gone)
        except NoNodeError:
            ended = True
        except OutcomeUnknown:
            pass  # the keeper sees to it
        if ended:
            raise LockLost(f"this party's session ended inside the barrier at {self.path}: the others may have left before it")

    async def _read_round(self) -> list[str]:
        try:
            return _decode_parties((await self._driver.call(self._client.get_async, self.path))[0])
        except NoNodeError:
            return []

    async def _first_present(self, names: list[str]) -> str | None:
        """The first of them that is still there."""
        try:
            there = set(await self._driver.call(self._client.get_children_async, self.path))
        except NoNodeError:
            return None
        return next((name for name in names if name in there), None)

    async def _wait_for_change(self, name: str, deadline_s: float | None) -> bool:
        """Until something happened to this party, or to the connection. False: the deadline passed first."""
        session, wakeup, path = self._driver.session, self._driver.new_wakeup(), child_path(self.path, name)
        with session.subscribed(path, wakeup.notify):
            try:
                await self._driver.call(self._client.get_async, path, session.on_watch_event)
            except (NoNodeError, OutcomeUnknown):
                return True
            return await wakeup.wait(deadline_s)


class DoubleBarrier(BaseDoubleBarrier, BlockTracker):
    """`with cluster.double_barrier("/barriers/step", parties=3): …`: all begin together, and go on when all have ended.

    An object may be used by several threads: each is a party. Whose block fails leaves at once, without waiting for the others.
    """

    @accepts_timeout_s
    def enter(self, timeout: float | None = None) -> None:
        """Until `parties` have entered. BarrierTimeout: they had not in `timeout` seconds, and this one has withdrawn."""
        self._reenter()
        self._push_block(run_sync(self._arrive(timeout)))

    @accepts_timeout_s
    def leave(self, timeout: float | None = None) -> None:
        """Until all have left that entered together, or died. LockLost: this one's session had ended before."""
        run_sync(self._depart(self._pop_block()[0], timeout))

    def __enter__(self) -> DoubleBarrier:
        self.enter()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None:
            self.leave()
        else:
            self._pop_block()[0].let_go()


class AsyncDoubleBarrier(BaseDoubleBarrier, BlockTracker):
    """`async with cluster.double_barrier("/barriers/step", parties=3): …`; each task is a party. `asyncio.timeout` bounds all."""

    async def enter(self) -> None:
        """Until `parties` have entered."""
        self._reenter()
        self._push_block(await self._arrive(None))

    async def leave(self) -> None:
        """Until all have left that entered together, or died. LockLost: this one's session had ended before."""
        await self._depart(self._pop_block()[0], None)

    async def __aenter__(self) -> AsyncDoubleBarrier:
        await self.enter()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None:
            await self.leave()
        else:
            self._pop_block()[0].let_go()
