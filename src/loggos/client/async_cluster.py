"""`connect_async()` and the AsyncCluster it gives: what cluster.py has for threads, for one event loop.

Rules: no call here blocks the loop, and none has a thread of its own: all share the connection's (in_loop.py). A task that is
cancelled leaves nothing held and no place in a queue. Callbacks run in the loop.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Mapping, Sequence
from functools import cached_property
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, overload

from loggos.client.base_cluster import BaseCluster
from loggos.client.cluster import (
    checked_path,
    contender_data,
    default_identifier,
    make_session,
    resolve_naming,
    warn_if_chroot_missing,
)
from loggos.client.connection.async_driver import AsyncDriver
from loggos.client.connection.awaitable_context import AwaitableContext
from loggos.client.connection.background import BackgroundTasks
from loggos.client.connection.session import ClientSession
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.node_names import READ_NAMINGS, WRITE_NAMINGS
from loggos.client.recipes.barrier import AsyncBarrier
from loggos.client.recipes.counter import AsyncCounter
from loggos.client.recipes.double_barrier import AsyncDoubleBarrier
from loggos.client.recipes.election import AsyncElection
from loggos.client.recipes.lease import AsyncLease
from loggos.client.recipes.lock import AsyncLock
from loggos.client.recipes.queue import AsyncQueue
from loggos.client.recipes.reentrant_lock import AsyncReentrantLock
from loggos.client.recipes.semaphore import AsyncSemaphore
from loggos.client.timeouts import accepts_timeout_s, now_s
from loggos.client.watches.config import AsyncConfig, open_async_config
from loggos.client.watches.members import AsyncMembers, open_async_members

if TYPE_CHECKING:  # what needs a Kafka client, or fsspec
    from loggos.client.files.async_filesystem import AsyncFileSystem
    from loggos.client.streams.topic import AsyncTopic

T = TypeVar("T")


@accepts_timeout_s
def connect_async(
    hosts: str = "127.0.0.1:2181",
    *,
    timeout: float = 10.0,
    connect_timeout: float = 15.0,
    operation_timeout: float | None = None,
    auth: Sequence[tuple[str, str]] = (),
    identifier: str | None = None,
    kafka: str = "",
    webhdfs: str = "",
    kafka_settings: Mapping[str, Any] | None = None,
    **kazoo_options: Any,
) -> AwaitableContext[AsyncCluster]:
    """`async with loggos.connect_async("…") as cluster:`, or `cluster = await …`; arguments and errors as for `connect`."""
    session = make_session(hosts, timeout, operation_timeout, auth, kazoo_options)
    return AwaitableContext(_open(session, connect_timeout, identifier or default_identifier(), kafka, webhdfs, kafka_settings))


async def _open(
    session: ClientSession, seconds: float, identifier: str, kafka: str, webhdfs: str, kafka_settings: Mapping[str, Any] | None
) -> AsyncCluster:
    cluster = AsyncCluster(session, identifier, kafka, webhdfs, kafka_settings)
    try:
        session.client.start_async()
        if not await cluster._context.driver.wait_connected(now_s() + seconds):
            raise session.connect_error(seconds)
        warn_if_chroot_missing(session.client)
    except BaseException:
        await cluster.close()
        raise
    return cluster


class AsyncCluster(BaseCluster):
    """A connected session, for the loop that made it. An asynchronous context manager: leaving it closes the session."""

    def _new_context(self) -> RecipeContext:
        self._loop = asyncio.get_running_loop()
        driver = AsyncDriver(self._session, self._loop)
        return RecipeContext(self._session, self._watchdog, driver, BackgroundTasks(self._session, driver), driver.call_soon)

    @cached_property
    def fs(self) -> AsyncFileSystem:
        """As `Cluster.fs`, with methods to be awaited."""
        from loggos.client.files.async_filesystem import AsyncFileSystem
        from loggos.client.files.filesystem import LoggosFileSystem

        return AsyncFileSystem(LoggosFileSystem(self._session.hosts, webhdfs=self._webhdfs))

    @property
    def kazoo(self) -> Any:
        """The kazoo client underneath. Its calls block: in a loop use those that end in `_async`."""
        return self._session.client

    @property
    def connected(self) -> bool:
        return self._session.connected

    @property
    def session_id(self) -> int | None:
        """The session's id, None while not connected."""
        return self._session.session_id

    @property
    def session_timeout_s(self) -> float:
        """The session timeout that the server granted."""
        return self._session.timeout_s

    @accepts_timeout_s
    def lock(self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo") -> AsyncLock:
        """An exclusive lock; arguments as for `Cluster.lock`."""
        return AsyncLock(self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names))

    @accepts_timeout_s
    def rlock(
        self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo"
    ) -> AsyncReentrantLock:
        """An exclusive lock that the task which holds it may enter again."""
        return AsyncReentrantLock(
            self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names)
        )

    @accepts_timeout_s
    def read_lock(
        self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo"
    ) -> AsyncLock:
        """A lock that many readers hold at once; arguments as for `Cluster.read_lock`."""
        return AsyncLock(
            self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names, READ_NAMINGS)
        )

    @accepts_timeout_s
    def write_lock(
        self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo"
    ) -> AsyncLock:
        """The exclusive lock that goes with `read_lock`."""
        return AsyncLock(
            self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names, WRITE_NAMINGS)
        )

    @accepts_timeout_s
    def semaphore(
        self, path: str, *, leases: int, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo"
    ) -> AsyncSemaphore:
        """Up to `leases` holders at once; arguments as for `Cluster.semaphore`."""
        return AsyncSemaphore(self._context, checked_path(path), self._contender_data(identifier), leases, timeout, names)

    def barrier(self, path: str) -> AsyncBarrier:
        """A barrier that somebody closes and opens for all."""
        return AsyncBarrier(self._context, checked_path(path))

    @accepts_timeout_s
    def double_barrier(
        self, path: str, *, parties: int, timeout: float | None = None, identifier: str | None = None
    ) -> AsyncDoubleBarrier:
        """A barrier that so many parties enter together and leave together. `timeout`: for each of both, in seconds."""
        return AsyncDoubleBarrier(self._context, checked_path(path), self._contender_data(identifier), parties, timeout)

    @overload
    def queue(self, path: str) -> AsyncQueue[Any]: ...
    @overload
    def queue(self, path: str, kind: type[T]) -> AsyncQueue[T]: ...
    def queue(self, path: str, kind: Any = Any) -> AsyncQueue[Any]:
        """A queue whose entries come back when who took them dies. `kind`: the type of the values; `bytes` and `str` lie bare."""
        return AsyncQueue(self._context, checked_path(path), self._contender_data(None), kind)

    def lease(self, path: str, seconds: float, *, identifier: str | None = None) -> AsyncLease:
        """Something that is one holder's for so many seconds; arguments as for `Cluster.lease`."""
        return AsyncLease(self._context, checked_path(path), seconds, identifier or socket.gethostname())

    def election(self, path: str, *, identifier: str | None = None, names: str = "kazoo") -> AsyncElection:
        """An election for one office. `names`: who else may stand in it, as for `lock`."""
        return AsyncElection(self.lock(path, identifier=identifier, names=names))

    def counter(self, path: str, *, initial: int = 0) -> AsyncCounter:
        """A shared integer; made with `initial` at its first use."""
        return AsyncCounter(self._context.driver, checked_path(path), initial)

    @overload
    def topic(
        self, name: str, *, partitioner: str | None = None, settings: Mapping[str, Any] | None = None
    ) -> AsyncTopic[Any]: ...
    @overload
    def topic(
        self, name: str, kind: type[T], *, partitioner: str | None = None, settings: Mapping[str, Any] | None = None
    ) -> AsyncTopic[T]: ...
    def topic(
        self, name: str, kind: Any = Any, *, partitioner: str | None = None, settings: Mapping[str, Any] | None = None
    ) -> AsyncTopic[Any]:
        """A topic; arguments as for `Cluster.topic`."""
        from loggos.client.streams.topic import AsyncTopic

        return AsyncTopic(self._shared_brokers(), name, kind, partitioner, settings)

    @overload
    async def config(self, path: str) -> AsyncConfig[Mapping[str, Any]]: ...
    @overload
    async def config(self, path: str, kind: type[T]) -> AsyncConfig[T]: ...
    async def config(self, path: str, kind: Any = dict) -> AsyncConfig[Any]:
        """Settings that follow changes, as a mapping or bound to a dataclass or msgspec.Struct. Again: the same object."""
        return await open_async_config(self._context, checked_path(path), kind)

    @overload
    async def members(self, path: str) -> AsyncMembers[Any]: ...
    @overload
    async def members(self, path: str, kind: type[T]) -> AsyncMembers[T]: ...
    async def members(self, path: str, kind: Any = Any) -> AsyncMembers[Any]:
        """Who is there, with the data of each, to join and to watch. `kind`: the type of the data. Again: the same object."""
        return await open_async_members(self._context, checked_path(path), kind)

    async def close(self) -> None:
        """End the session; held locks are lost to this process and free for others. Again: nothing.

        The server is told from a thread, so that this happens also when the task that waits here is cancelled.
        """
        await self._loop.run_in_executor(None, self._close)

    def _contender_data(self, identifier: str | None) -> bytes:
        return contender_data(self.identifier if identifier is None else identifier)

    def __repr__(self) -> str:
        return f"<AsyncCluster at {self._session}>"

    async def __aenter__(self) -> AsyncCluster:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self.close()
