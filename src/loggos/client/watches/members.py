"""Who is there: each member has an ephemeral node with its data, and everybody can watch the list.

Rules: the list is in the order of joining; who comes back after a lost session joins at its end. Reading costs no request, and
shows one's own changes as soon as they are made.
The names are those of kazoo's `Party` (`<guid>__party__`), which sees our members, as we see its own and Curator's `GroupMember`:
every ephemeral node below the path is one. Data is JSON; with `kind` str it is the bare text, as kazoo's identifiers are.
"""

from __future__ import annotations

import logging
import uuid
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Generic, TypeVar, overload

import msgspec
from kazoo.exceptions import NoNodeError
from kazoo.protocol.states import EventType

from loggos.base.limits import PARALLEL_READS_MAX
from loggos.client.connection.awaitable_context import AwaitableContext
from loggos.client.connection.driver import Driver, Wakeup, run_sync
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.lock_node import child_path
from loggos.client.value_codec import ValueCodec
from loggos.client.watches.cache import WatchedCache, check_callback
from loggos.client.watches.persistent_node import PersistentNode

T = TypeVar("T")
_LOGGER = logging.getLogger("loggos.client")


@dataclass(frozen=True, slots=True)
class Member(Generic[T]):
    """One who is there. `joined` grows from one that joins to the next; `version` with each change of its data."""

    id: str
    data: T = field(compare=False)
    joined: int
    version: int


class BaseMembers(Sequence[Member[T]], Generic[T]):
    """What can be read of a membership, alike for threads and for asyncio: a sequence of members, the eldest first."""

    def __init__(self, ground: RecipeContext, path: str, kind: Any) -> None:
        self.path, self._codec = path, ValueCodec[T](kind)
        self._context = ground
        self._known: dict[str, Member[T] | None] = {}  # by the name of the node; None: no member
        self._stale: set[str | None] = set()  # paths whose data changed; None: all
        self._cache = WatchedCache(ground, path, self._read)

    @property
    def value(self) -> tuple[Member[T], ...]:
        """All members of one moment."""
        return self._cache.current()

    def watch(self, callback: Callable[[tuple[Member[T], ...]], object]) -> Callable[[tuple[Member[T], ...]], object]:
        """Call back with the members as they are, and after every change; also as a decorator."""
        check_callback(callback)
        self._cache.watch(callback)
        return callback

    @overload
    def __getitem__(self, index: int) -> Member[T]: ...
    @overload
    def __getitem__(self, index: slice) -> tuple[Member[T], ...]: ...
    def __getitem__(self, index: int | slice) -> Member[T] | tuple[Member[T], ...]:
        return self.value[index]

    def __len__(self) -> int:
        return len(self.value)

    def __iter__(self) -> Iterator[Member[T]]:
        return iter(self.value)

    async def _create_member(self, node: PersistentNode, data: T) -> None:
        await node.start(self._codec.encode(data))
        await self._wait_until_visible(node.path)

    async def _wait_until_visible(self, path: str) -> None:
        """Until what is shown holds one's own change of this node, if a server is in reach."""
        self._stale.add(path)
        if self._context.session.connected:
            await self._cache.refresh()

    def _new_node(self) -> PersistentNode:
        return PersistentNode(self._context, child_path(self.path, f"{uuid.uuid4().hex}__party__"))

    # --- following --------------------------------------------------------------------------------------------------------

    async def _read(self, driver: Driver, wakeup: Wakeup) -> tuple[Member[T], ...]:
        self._wakeup = wakeup
        stale, self._stale = self._stale, set()
        try:
            names = await self._list_children(driver, wakeup)
            kept = {} if None in stale else self._known
            self._known = {name: kept[name] for name in names if name in kept and child_path(self.path, name) not in stale}
            unknown = [name for name in names if name not in self._known]
            for start in range(0, len(unknown), PARALLEL_READS_MAX):
                await self._read_members(driver, unknown[start : start + PARALLEL_READS_MAX])
        except BaseException:
            self._known.clear()  # what was stale is forgotten by now
            raise
        return tuple(sorted((member for member in self._known.values() if member is not None), key=lambda one: one.joined))

    async def _list_children(self, driver: Driver, wakeup: Wakeup) -> list[str]:
        client = driver.session.client
        while True:
            try:
                names: list[str] = await driver.call(client.get_children_async, self.path, wakeup.notify)
                return names
            except NoNodeError:
                if await driver.call(client.exists_async, self.path, wakeup.notify) is None:
                    return []

    async def _read_members(self, driver: Driver, names: list[str]) -> None:
        """Read these members, all at once."""
        pending = [driver.session.client.get_async(child_path(self.path, name), self._on_member_event) for name in names]
        for name, reply in zip(names, pending, strict=True):
            try:
                data, stat = await driver.wait_for_reply(reply)
            except NoNodeError:
                continue
            self._known[name] = self._member(name, data, stat)

    def _member(self, name: str, data: bytes, stat: Any) -> Member[T] | None:
        if not stat.ephemeralOwner:
            return None
        try:
            return Member(name, self._codec.decode(data), int(stat.czxid), int(stat.version))
        except msgspec.DecodeError as error:
            _LOGGER.error("a member of %s is left out: the data of %s does not fit: %s", self.path, name, error)
            return None

    def _on_member_event(self, event: Any) -> None:
        """The watch on a member's data fired, or went with its connection."""
        self._stale.add(event.path if event.type in (EventType.CHANGED, EventType.DELETED) else None)
        self._wakeup.notify()


class BaseMembership(Generic[T]):
    """One's own place among the members."""

    def __init__(self, presence: PersistentNode, roster: BaseMembers[T]) -> None:
        self.id = presence.path.rsplit("/", 1)[1]  # that of the Member that others see
        self._node, self._members = presence, roster

    async def _update(self, data: T) -> None:
        await self._node.update(self._members._codec.encode(data))
        await self._members._wait_until_visible(self._node.path)

    async def _leave(self) -> None:
        if not self._members._context.session.closed:
            await self._node.update(None)
            await self._members._wait_until_visible(self._node.path)


class Membership(BaseMembership[T]):
    """What `join` gives."""

    def update(self, data: T) -> None:
        """Other data from now on, at the same place."""
        run_sync(self._update(data))

    def leave(self) -> None:
        """Go. Without a connection it happens with the next one, and at the latest when this session ends."""
        run_sync(self._leave())

    def __enter__(self) -> Membership[T]:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.leave()


class AsyncMembership(BaseMembership[T]):
    """The same for asyncio."""

    async def update(self, data: T) -> None:
        """Other data from now on, at the same place."""
        await self._update(data)

    async def leave(self) -> None:
        """Go. Without a connection it happens with the next one, and at the latest when this session ends."""
        await self._leave()

    async def __aenter__(self) -> AsyncMembership[T]:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.leave()


class Members(BaseMembers[T]):
    """`team = cluster.members("/services/api")`; `team.join({"url": …})`; `[member.data["url"] for member in team]`."""

    def join(self, data: T) -> Membership[T]:
        """Be a member until `leave` or the end of the Cluster; after a lost session one joins again by oneself."""
        node = self._new_node()
        run_sync(self._create_member(node, data))
        return Membership(node, self)

    def changes(self) -> Iterator[tuple[Member[T], ...]]:
        """The members as they are, then after each change; states in between may be left out. Ends with the Cluster."""
        return self._cache.states()


class AsyncMembers(BaseMembers[T]):
    """`team = await cluster.members("/services/api")`: the same for asyncio. Reading needs no `await`."""

    def join(self, data: T) -> AwaitableContext[AsyncMembership[T]]:
        """Be a member until `leave` or the end of the Cluster; after a lost session one joins again by oneself.

        `me = await team.join(data)`, or for the time of a block `async with team.join(data) as me:`.
        """
        return AwaitableContext(self._join(data))

    async def _join(self, data: T) -> AsyncMembership[T]:
        node = self._new_node()
        await self._create_member(node, data)
        return AsyncMembership(node, self)

    def changes(self) -> AsyncIterator[tuple[Member[T], ...]]:
        """The members as they are, then after each change; states in between may be left out. Ends with the Cluster."""
        return self._cache.async_states()


def open_members(context: RecipeContext, path: str, kind: Any) -> Members[Any]:
    """The members at a path, read once at least."""
    members: Members[Any] = context.get_or_create(("members", path, kind), lambda: Members(context, path, kind))
    run_sync(members._cache.wait_loaded())
    return members


async def open_async_members(context: RecipeContext, path: str, kind: Any) -> AsyncMembers[Any]:
    """The same on an event loop."""
    members: AsyncMembers[Any] = context.get_or_create(("members", path, kind), lambda: AsyncMembers(context, path, kind))
    await members._cache.wait_loaded()
    return members
