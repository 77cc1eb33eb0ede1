"""A queue whose entries outlive whoever works on them: what a consumer took and did not finish comes back when its session ends.

How: entries are numbered nodes in one folder, so the order is that of the log, within a priority. Who takes one writes it anew,
over the version at which nobody was on it, and makes an ephemeral node of its own in a second folder, in one multi: so of two who
try, one succeeds. The version counts how often it was taken. Entries are put once in spite of lost answers (exactly_once.py).
Consumers choose among what they saw in their last look, a little apart from each other where there are many, and look again when
that is used up. Those who find nothing stand in line, so that a new entry wakes one of them, not all.
Not kazoo's LockingQueue: it may delete an entry that another has taken over.
"""

from __future__ import annotations

import logging
import queue
import random
import uuid
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Any, Final, Generic, TypeVar

import msgspec
from kazoo.exceptions import BadVersionError, KazooException, NoNodeError

from loggos.base.errors import ClientError, LoggosError
from loggos.base.limits import QUEUE_CANDIDATES_MAX, QUEUE_SPREAD_MAX
from loggos.client.connection.awaitable_context import AwaitableContext
from loggos.client.connection.driver import Wakeup, run_sync
from loggos.client.connection.retry import with_retry
from loggos.client.connection.server_errors import explain_error, explain_write_error
from loggos.client.errors import ConnectError, LockTimeout, OutcomeUnknown, Unreachable
from loggos.client.locking.acquisition import LockQueue
from loggos.client.locking.containers import ensure_container
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.guarded import first_failure, oversize_reason
from loggos.client.locking.held import BaseHeld
from loggos.client.locking.lock_node import LockNode
from loggos.client.locking.node_names import KAZOO, NodeNaming
from loggos.client.recipes.exactly_once import WriteMarker
from loggos.client.recipes.queue_item import AsyncItem, Item, ItemFactory
from loggos.client.timeouts import accepts_timeout_s, now_s, parse_acquire_timeout
from loggos.client.value_codec import ValueCodec

T = TypeVar("T")
_LOGGER = logging.getLogger("loggos.client")
_PRIORITY: Final = 3  # digits at the beginning of an entry's name
_TAKEN: Final = NodeNaming("a consumer of a queue", "", (), is_lock_queue=False)


class QueueEmpty(LoggosError, queue.Empty):
    """Nothing came into the queue in the time given."""


class BaseQueue(Generic[T]):
    """How entries are put and taken, alike for threads and for asyncio."""

    def __init__(self, ground: RecipeContext, path: str, identifier: bytes, kind: Any) -> None:
        self.path = path
        self._context, self._driver, self._client = ground, ground.driver, ground.session.client
        self._identifier, self._codec = identifier, ValueCodec[T](kind)
        self._entries, self._taken, self._producers = f"{path}/entries", f"{path}/taken", f"{path}/producers"
        self._idle = LockQueue(ground, f"{path}/idle", identifier, KAZOO)
        self._markers: list[WriteMarker] = []  # that nobody uses
        self._candidates: list[str] = []  # entries that were free at the last look, in order
        self._spread = 1  # take one of so many: more while others are faster
        self._undecodable: set[str] = set()  # entries that are no values of our type

    # --- putting ----------------------------------------------------------------------------------------------------------

    async def _put(self, values: Sequence[T], priority: int) -> None:
        if not 0 <= priority <= 999:
            raise ClientError(f"priority {priority} cannot be: give 0 (first) to 999")
        data = [self._codec.encode(value) for value in values]
        failure = f"an entry for the queue at {self.path}"
        try:
            marker = self._markers.pop()
        except IndexError:
            marker = WriteMarker(self._driver, self._producers)
        try:
            while True:
                await with_retry(
                    self._driver,
                    self._producers,
                    lambda: self._with_parent(self._producers, marker.prepare),
                    f"{failure} was not put",
                )
                request = self._client.transaction()
                for one in data:
                    request.create(f"{self._entries}/{priority:03d}-", one, sequence=True)
                if len(data) > 1 and (reason := oversize_reason(request)):
                    raise ClientError(f"nothing was put into the queue at {self.path}: {reason}; put fewer at once")
                rejection = await marker.commit(request, failure)
                if rejection is None:
                    return
                if isinstance(rejection.cause, NoNodeError):
                    await with_retry(
                        self._driver,
                        self._entries,
                        lambda: ensure_container(self._driver, self._entries),
                        f"{failure} was not put",
                    )
                elif rejection.cause is not None:
                    raise await explain_write_error(self._driver, self._entries, rejection.cause) from rejection.cause
        finally:
            self._markers.append(marker)

    async def _with_parent(self, parent: str, request: Callable[[], Any]) -> Any:
        """What `ask` gives when the folder is there."""
        try:
            return await request()
        except NoNodeError:
            await ensure_container(self._driver, parent)
            return await request()

    async def _size(self) -> int:
        async def size() -> int:
            await self._driver.call(self._client.sync_async, self._entries)
            stat = await self._driver.call(self._client.exists_async, self._entries)
            return 0 if stat is None else int(stat.numChildren)

        return await with_retry(self._driver, self._entries, size, f"the queue at {self.path} could not be read")

    # --- taking -----------------------------------------------------------------------------------------------------------

    async def _get(self, seconds: float | None, make_item: ItemFactory) -> Any:
        deadline_s = None if seconds is None else now_s() + seconds
        item = await self._next(make_item, deadline_s, None)
        if item is not None:
            return item
        try:
            first = await self._idle.acquire(seconds, BaseHeld)
        except Unreachable:
            raise
        except LockTimeout as error:
            raise self._empty(seconds) from error
        session, wakeup = self._driver.session, self._driver.new_wakeup()
        try:
            with session.subscribed(self._entries, wakeup.notify), session.subscribed(self._taken, wakeup.notify):
                while (item := await self._next(make_item, deadline_s, wakeup)) is None:
                    if not await wakeup.wait(deadline_s):
                        raise self._empty(seconds)
        finally:
            first.let_go()
        return item

    def _empty(self, seconds: float | None) -> QueueEmpty:
        return QueueEmpty(f"nothing came into the queue at {self.path} within {seconds:g} s")

    async def _next(self, make_item: ItemFactory, deadline_s: float | None, wakeup: Wakeup | None) -> Any:
        """The next entry that nobody is on, or None; then `bell` rings for a change."""
        while True:
            try:
                while (name := self._choose()) is not None:
                    item = await self._take(name, make_item)
                    if item is not None:
                        self._spread = max(self._spread - 1, 1)
                        return item
                    self._spread = min(self._spread * 2, QUEUE_SPREAD_MAX)
                if wakeup is not None:
                    wakeup.clear()
                if not await self._refresh_candidates(wakeup is not None):
                    return None
            except OutcomeUnknown:
                if not await self._driver.wait_connected(deadline_s):
                    raise ConnectError(
                        f"the queue at {self.path} is out of reach: no server answers; check the cluster"
                    ) from None
            except KazooException as error:
                raise await explain_error(
                    self._driver, self.path, error, f"nothing was taken from the queue at {self.path}"
                ) from None

    def _choose(self) -> str | None:
        """One of the first, all of one priority."""
        first = self._candidates[: self._spread]
        alike = [name for name in first if name[:_PRIORITY] == first[0][:_PRIORITY]]
        try:
            return self._candidates.pop(random.randrange(len(alike)))
        except (IndexError, ValueError):  # none is left, or another thread took it
            return None

    async def _refresh_candidates(self, with_watch: bool) -> bool:
        """See what is free. False: nothing."""
        watch = self._driver.session.on_watch_event if with_watch else None
        requests = [(parent, self._client.get_children_async(parent, watch)) for parent in (self._taken, self._entries)]
        found = []
        for parent, pending in requests:
            try:
                found.append(await self._driver.wait_for_reply(pending))
            except NoNodeError:
                await ensure_container(self._driver, parent)
                found.append(await self._driver.call(self._client.get_children_async, parent, watch))
        taken = {name.partition(".")[0] for name in found[0]} | self._undecodable
        self._candidates = [name for name in sorted(found[1]) if name not in taken][:QUEUE_CANDIDATES_MAX]
        return bool(self._candidates)

    async def _take(self, name: str, make_item: ItemFactory) -> Any:
        """The entry, or None when another is on it."""
        entry, mine = f"{self._entries}/{name}", f"{name}.{uuid.uuid4().hex}"
        read, others = self._client.get_async(entry), self._client.get_children_async(self._taken)  # in this order
        try:
            data, stat = await self._driver.wait_for_reply(read)
            if await self._is_taken(name, others):
                return None
            value = self._codec.decode(data)
        except NoNodeError:
            return None
        except msgspec.DecodeError as error:
            self._undecodable.add(name)
            _LOGGER.error("an entry is left in its queue: the data of %s does not fit: %s", entry, error)
            return None
        sent_s, epoch = now_s(), self._driver.session.epoch
        try:
            made = await self._claim(entry, data, int(stat.version), f"{self._taken}/{mine}")
        except BaseException:
            self._context.watchdog.remove_node(self._taken, mine, f"{self._taken}/{mine}")
            raise
        if made is None or epoch != self._driver.session.epoch:
            return None
        node = LockNode(self._taken, mine, mine, int(made.czxid), int(made.ephemeralOwner), epoch, sent_s, _TAKEN)
        return make_item(self._context, node, entry, value, int(stat.version) + 1)

    async def _is_taken(self, name: str, others: Any) -> bool:
        """`others`: kazoo's answer with all that are taken."""
        try:
            return any(other.startswith(f"{name}.") for other in await self._driver.wait_for_reply(others))
        except NoNodeError:  # the folder is a container, and went while nobody was on an entry
            await ensure_container(self._driver, self._taken)
            return False

    async def _claim(self, entry: str, data: bytes, version: int, mine: str) -> Any:
        """The Stat of our node beside the entry; None when another was faster."""
        request = self._client.transaction()
        request.set_data(entry, data, version)
        request.create(mine, self._identifier, ephemeral=True)
        committed, seen = request.commit_async(), self._client.exists_async(mine)
        try:
            failed = first_failure(await self._driver.wait_for_reply(committed))
            if failed is not None and failed[0] == 1 and isinstance(failed[1], NoNodeError):
                await ensure_container(self._driver, self._taken)
                return await self._claim(entry, data, version, mine)
            if failed is not None and not isinstance(failed[1], BadVersionError | NoNodeError):
                raise await explain_write_error(self._driver, self._taken, failed[1]) from failed[1]
            return await self._driver.wait_for_reply(seen)
        except OutcomeUnknown:
            return await with_retry(
                self._driver, mine, lambda: self._synced_stat(mine), f"it is not known whether {entry} was taken"
            )

    async def _synced_stat(self, path: str) -> Any:
        await self._driver.call(self._client.sync_async, path)
        return await self._driver.call(self._client.exists_async, path)


class Queue(BaseQueue[T]):
    """`queue.put("a task")`; `with queue.get() as item: work(item.value)`; `for item in queue: …`. Threads may share one."""

    def put(self, value: T, *, priority: int = 100) -> None:
        """Put a value in, once. Lower priorities are taken first, down to 0; within one it is first come, first served."""
        run_sync(self._put([value], priority))

    def put_all(self, values: Sequence[T], *, priority: int = 100) -> None:
        """Put all in, one after the other, or none."""
        run_sync(self._put(values, priority))

    @accepts_timeout_s
    def get(self, block: bool | float | None = True, timeout: float | None = None) -> Item[T]:
        """Wait for an entry that nobody works on. QueueEmpty (a `queue.Empty`): none came in `timeout` seconds."""
        item: Item[T] = run_sync(self._get(parse_acquire_timeout(block, timeout), Item))
        return item

    def qsize(self) -> int:
        """How many entries are not finished: those that wait, and those that somebody works on."""
        return run_sync(self._size())

    def __iter__(self) -> Iterator[Item[T]]:
        while True:
            yield self.get()


class AsyncQueue(BaseQueue[T]):
    """The same for asyncio: `async with queue.get() as item: await work(item.value)`."""

    async def put(self, value: T, *, priority: int = 100) -> None:
        """Put a value in, once. Lower priorities are taken first, down to 0; within one it is first come, first served."""
        await self._put([value], priority)

    async def put_all(self, values: Sequence[T], *, priority: int = 100) -> None:
        """Put all in, one after the other, or none."""
        await self._put(values, priority)

    @accepts_timeout_s
    def get(self, block: bool | float | None = True, timeout: float | None = None) -> AwaitableContext[AsyncItem[T]]:
        """Wait for an entry that nobody works on. QueueEmpty (a `queue.Empty`): none came in `timeout` seconds."""
        return AwaitableContext(self._get(parse_acquire_timeout(block, timeout), AsyncItem))

    async def qsize(self) -> int:
        """How many entries are not finished: those that wait, and those that somebody works on."""
        return await self._size()

    async def __aiter__(self) -> AsyncIterator[AsyncItem[T]]:
        while True:
            yield await self.get()
