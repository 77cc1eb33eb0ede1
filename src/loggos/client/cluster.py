"""`connect()` and the Cluster it gives: one session with Loggos or Apache ZooKeeper, and what can be built on it.

Rules: everything here is spoken in the public ZooKeeper protocol by kazoo, so all of it works on both; `is_loggos` says which it
is. A Cluster is for one process (not to be used after a fork) and any number of threads. Closing it ends the session: its locks
are free at once, its leaderships resigned.
"""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar, overload

from kazoo.client import KazooClient

from loggos.base.errors import ClientError
from loggos.base.limits import IDENTIFIER_BYTES_MAX
from loggos.client.base_cluster import BaseCluster
from loggos.client.connection.background import BackgroundTasks
from loggos.client.connection.driver import ThreadDriver
from loggos.client.connection.handler import FailoverHandler
from loggos.client.connection.outage_log import SessionLogger
from loggos.client.connection.server_errors import check_path_characters
from loggos.client.connection.session import ClientSession
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.node_names import EXCLUSIVE_NAMINGS, READ_NAMINGS, WRITE_NAMINGS, NodeNaming
from loggos.client.recipes.barrier import Barrier
from loggos.client.recipes.counter import Counter
from loggos.client.recipes.double_barrier import DoubleBarrier
from loggos.client.recipes.election import Election
from loggos.client.recipes.lease import Lease
from loggos.client.recipes.lock import Lock
from loggos.client.recipes.queue import Queue
from loggos.client.recipes.reentrant_lock import ReentrantLock
from loggos.client.recipes.semaphore import Semaphore
from loggos.client.timeouts import accepts_timeout_s, is_number
from loggos.client.watches.config import Config, open_config
from loggos.client.watches.members import Members, open_members

if TYPE_CHECKING:  # what needs a Kafka client, or fsspec
    from loggos.client.files.filesystem import LoggosFileSystem
    from loggos.client.streams.topic import Topic

T = TypeVar("T")
_logger = logging.getLogger("loggos.client")
_ADDRESS_HINT = "give host:port,host:port (IPv6 as [::1]:2181)"
# kazoo's own delay grows to a minute, longer than any session
_RECONNECT = {"max_tries": -1, "delay": 0.05, "backoff": 2, "max_delay": 1.0, "max_jitter": 0.2}


@accepts_timeout_s
def connect(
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
) -> Cluster:
    """Connect to a cell. `hosts`: "host:port,host:port[/chroot]".

    All times are in seconds. `timeout`: the session timeout asked for; locks of a process that dies are free after it.
    `connect_timeout`: how long to try now (ConnectError). `operation_timeout`: how long one answer may take (default: `timeout`).
    `auth`: ("digest", "user:password") pairs. `identifier`: what others see of us in queues (default host:pid). `kafka`: the
    brokers of topics, unless the cell has its own; `webhdfs`: the same for files, as "http://namenode:9870".
    `kafka_settings`: librdkafka settings for all topics. Other options go to kazoo's client (TLS, default_acl, …).
    """
    session = make_session(hosts, timeout, operation_timeout, auth, kazoo_options)
    session.start(connect_timeout)
    warn_if_chroot_missing(session.client)
    return Cluster(session, identifier or default_identifier(), kafka, webhdfs, kafka_settings)


def make_session(
    hosts: str,
    timeout: float,
    operation_timeout: float | None,
    auth: Sequence[tuple[str, str]],
    kazoo_options: dict[str, Any],
) -> ClientSession:
    """A session that is not connected yet; arguments as for `connect`."""
    hosts = normalize_hosts(hosts)
    if not is_number(timeout) or timeout <= 0:
        raise ClientError(f"timeout={timeout!r} is no session timeout: give a number of seconds above 0")
    logger = SessionLogger("loggos.client.kazoo")
    logger.servers = hosts
    kazoo_options.setdefault("handler", FailoverHandler(timeout))
    try:
        client = KazooClient(
            hosts=hosts,
            timeout=timeout,
            auth_data=list(auth) or None,
            connection_retry=_RECONNECT,
            logger=logger,
            **kazoo_options,
        )
    except TypeError as error:
        options = ", ".join(name for name in kazoo_options if name != "handler")
        raise ClientError(f"connect() or kazoo's client does not take one of these options: {options}: {error}") from error
    except ValueError as error:
        raise ClientError(f"cannot connect to {hosts!r}: {error}; {_ADDRESS_HINT}") from error
    return ClientSession(client, timeout, operation_timeout or timeout, logger)


def normalize_hosts(hosts: str | Iterable[str]) -> str:
    """As kazoo takes them; people put blanks between them, and files a line's end behind them."""
    try:
        found = "".join((hosts if isinstance(hosts, str) else ",".join(hosts)).split())
    except TypeError:
        found = ""
    if not found or "://" in found:
        raise ClientError(f"cannot connect to {hosts!r}: these are no addresses; {_ADDRESS_HINT}")
    return found


def default_identifier() -> str:
    return f"{socket.gethostname()}:{os.getpid()}"


def warn_if_chroot_missing(client: KazooClient) -> None:
    """Say so if there is a chroot and it does not exist: below it nothing is found, and the protocol's errors name only the path
    within. Nobody waits for this."""

    def on_reply(found: Any) -> None:
        if found.successful() and found.value is None:
            hint = f"correct the address, or connect without it and make it: cluster.kazoo.ensure_path({client.chroot!r})"
            _logger.warning("there is no node %s, in which this connection was to work: %s", client.chroot, hint)

    if client.chroot:
        client.exists_async("/").rawlink(on_reply)


class Cluster(BaseCluster):
    """A connected session. A context manager: leaving it closes the session."""

    def _new_context(self) -> RecipeContext:
        session = self._session
        return RecipeContext(session, self._watchdog, ThreadDriver(session), BackgroundTasks(session), self._watchdog.call_soon)

    @property
    def kazoo(self) -> KazooClient:
        """The kazoo client underneath, for everything that has no shorter form here."""
        return self._session.client

    @cached_property
    def fs(self) -> LoggosFileSystem:
        """The cell's files, or those of the HDFS that `connect(…, webhdfs=…)` named, as a file system of fsspec."""
        from loggos.client.files.filesystem import LoggosFileSystem

        return LoggosFileSystem(self._session.hosts, webhdfs=self._webhdfs)

    @property
    def is_loggos(self) -> bool:
        """Is the server Loggos (and not Apache ZooKeeper or another)? Asked once, by the four-letter word `srvr`."""
        return "loggos" in self._session.server_info().lower()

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
    def lock(self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo") -> Lock:
        """An exclusive lock. `timeout`: how long `with` waits, in seconds (None or -1: for ever).

        `names`: whose locks on the same path it excludes: "kazoo" (its Lock, ReadLock and WriteLock), "curator"
        (InterProcessMutex, LeaderSelector), "curator-write" (InterProcessReadWriteLock), "curator-latch" (LeaderLatch).
        """
        return Lock(self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names))

    @accepts_timeout_s
    def rlock(
        self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo"
    ) -> ReentrantLock:
        """An exclusive lock that the thread which holds it may enter again; arguments as for `lock`."""
        return ReentrantLock(self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names))

    @accepts_timeout_s
    def read_lock(self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo") -> Lock:
        """A lock that many readers hold at once, while no `write_lock` and no `lock` on the same path is held.

        `names`: beside whose locks: "kazoo" or "curator-write" (InterProcessReadWriteLock).
        """
        return Lock(
            self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names, READ_NAMINGS)
        )

    @accepts_timeout_s
    def write_lock(self, path: str, *, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo") -> Lock:
        """The exclusive lock that goes with `read_lock`."""
        return Lock(
            self._context, checked_path(path), self._contender_data(identifier), timeout, resolve_naming(names, WRITE_NAMINGS)
        )

    @accepts_timeout_s
    def semaphore(
        self, path: str, *, leases: int, timeout: float | None = None, identifier: str | None = None, names: str = "kazoo"
    ) -> Semaphore:
        """Up to `leases` holders at once. `names`: whose semaphores count too: "kazoo" or "curator" (InterProcessSemaphoreV2)."""
        return Semaphore(self._context, checked_path(path), self._contender_data(identifier), leases, timeout, names)

    def barrier(self, path: str) -> Barrier:
        """A barrier that somebody closes and opens for all."""
        return Barrier(self._context, checked_path(path))

    @accepts_timeout_s
    def double_barrier(
        self, path: str, *, parties: int, timeout: float | None = None, identifier: str | None = None
    ) -> DoubleBarrier:
        """A barrier that so many parties enter together and leave together. `timeout`: for each of both, in seconds."""
        return DoubleBarrier(self._context, checked_path(path), self._contender_data(identifier), parties, timeout)

    @overload
    def queue(self, path: str) -> Queue[Any]: ...
    @overload
    def queue(self, path: str, kind: type[T]) -> Queue[T]: ...
    def queue(self, path: str, kind: Any = Any) -> Queue[Any]:
        """A queue whose entries come back when who took them dies. `kind`: the type of the values; `bytes` and `str` lie bare."""
        return Queue(self._context, checked_path(path), self._contender_data(None), kind)

    def lease(self, path: str, seconds: float, *, identifier: str | None = None) -> Lease:
        """Something that is one holder's for so many seconds, whatever becomes of it. `identifier`: the holder (default: this
        machine's name, so that each of its processes renews it).
        """
        return Lease(self._context, checked_path(path), seconds, identifier or socket.gethostname())

    def election(self, path: str, *, identifier: str | None = None, names: str = "kazoo") -> Election:
        """An election for one office. `names`: who else may stand in it, as for `lock`."""
        return Election(Lock(self._context, checked_path(path), self._contender_data(identifier), None, resolve_naming(names)))

    def counter(self, path: str, *, initial: int = 0) -> Counter:
        """A shared integer; made with `initial` at its first use."""
        return Counter(self._context.driver, checked_path(path), initial)

    @overload
    def topic(self, name: str, *, partitioner: str | None = None, settings: Mapping[str, Any] | None = None) -> Topic[Any]: ...
    @overload
    def topic(
        self, name: str, kind: type[T], *, partitioner: str | None = None, settings: Mapping[str, Any] | None = None
    ) -> Topic[T]: ...
    def topic(
        self, name: str, kind: Any = Any, *, partitioner: str | None = None, settings: Mapping[str, Any] | None = None
    ) -> Topic[Any]:
        """A topic of the cell's Kafka, or of the one that `connect(…, kafka=…)` named. `kind`: the type of the values; `bytes`
        and `str` lie bare. Needs `loggos[streams]`.

        `partitioner` maps keys to partitions: "crc32" as librdkafka does (the default), or "murmur2" as Java and kafka-python do.
        All producers of a topic must use the same one. `settings` are librdkafka settings for this topic's producer and readers.
        """
        from loggos.client.streams.topic import Topic

        return Topic(self._shared_brokers(), name, kind, partitioner, settings)

    @overload
    def config(self, path: str) -> Config[Mapping[str, Any]]: ...
    @overload
    def config(self, path: str, kind: type[T]) -> Config[T]: ...
    def config(self, path: str, kind: Any = dict) -> Config[Any]:
        """Settings that follow changes, as a mapping or bound to a dataclass or msgspec.Struct. Again: the same object."""
        return open_config(self._context, checked_path(path), kind)

    @overload
    def members(self, path: str) -> Members[Any]: ...
    @overload
    def members(self, path: str, kind: type[T]) -> Members[T]: ...
    def members(self, path: str, kind: Any = Any) -> Members[Any]:
        """Who is there, with the data of each, to join and to watch. `kind`: the type of the data. Again: the same object."""
        return open_members(self._context, checked_path(path), kind)

    def close(self) -> None:
        """End the session; held locks are lost to this process and free for others. Again: nothing."""
        self._close()

    def __repr__(self) -> str:
        return f"<Cluster at {self._session}>"

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def _contender_data(self, identifier: str | None) -> bytes:
        return contender_data(self.identifier if identifier is None else identifier)


def contender_data(identifier: str) -> bytes:
    """What others see of a contender."""
    data = identifier.encode()
    if len(data) > IDENTIFIER_BYTES_MAX:
        raise ClientError(f"an identifier of {len(data):,} bytes is too long: {IDENTIFIER_BYTES_MAX:,} are the most")
    return data


def resolve_naming(names: str, known: Mapping[str, NodeNaming] = EXCLUSIVE_NAMINGS) -> NodeNaming:
    """The naming that `names=` stands for."""
    if names not in known:
        raise ClientError(f"names={names!r} is not known here: give one of {', '.join(map(repr, known))}")
    return known[names]


def checked_path(path: str) -> str:
    """The path, if it is one that recipes can work under."""
    first, *parts = path.split("/") if isinstance(path, str) else ["no text"]
    if first or not parts or any(part in ("", ".", "..") for part in parts):
        raise ClientError(f"{path!r} is no path for this: give an absolute one, such as /locks/report")
    check_path_characters(path)
    return path
