"""`Proxy`: the listener, the limit on connections, the one timer for all timeouts, and the graceful stop."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import chain, islice
from math import inf
from time import monotonic
from typing import Final

from loggos.base.timeouts import is_set_within
from loggos.proxy.access_log import AccessLog
from loggos.proxy.backlog import Backlogs
from loggos.proxy.client import Client
from loggos.proxy.compression import Compression
from loggos.proxy.downstream import ClientConnection
from loggos.proxy.http2.stream import Stream
from loggos.proxy.https import HttpsGate
from loggos.proxy.memory import BUSY_SHARE, BUSY_STREAM_BYTES, MemoryBudget, unused_in_closing_order
from loggos.proxy.routing import Router
from loggos.proxy.settings import BACKLOG, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX, Settings
from loggos.proxy.spool import Spool
from loggos.proxy.tcp import TcpListeners
from loggos.proxy.tls import ClientTls
from loggos.proxy.upstream import Spawn

log = logging.getLogger("loggos.proxy")

EVICTION_SCAN_MAX: Final = 64  # connections that are examined to make space for another, which bounds the cost of a flood


class Proxy:
    """A reverse proxy in the running event loop. `open_proxy` creates one, and `router.update` gives it its services."""

    def __init__(self, settings: Settings, spawn: Spawn) -> None:
        self.settings = settings
        self.router = Router(settings, spawn)
        self.https_gate: HttpsGate | None = None
        self.is_leaving = False  # it is about to stop, so a load balancer should take it out
        self.connections: dict[ClientConnection, None] = {}
        self.streams: dict[Client, None] = {}  # of HTTP/2
        self.busy_streams: dict[Stream, float] = {}  # with the time until which each counts at least
        self.busy_streams_max = settings.memory_bytes_max * BUSY_SHARE // BUSY_STREAM_BYTES
        self.budget = MemoryBudget(settings.memory_bytes_max, self.connections, self.streams)
        self.tls_buffers = (ssl.MemoryBIO(), ssl.MemoryBIO())
        self.compression = Compression(settings.memory_bytes_max)
        self.spool = Spool(settings.spool_bytes_max, settings.spool_directory)
        self.backlogs = Backlogs(settings, lambda: self.spool.used_bytes, lambda: not self._lacks_descriptors())
        self.access_log = None if settings.access_log is None else AccessLog(settings.access_log)
        self.tcp = TcpListeners(self, spawn)
        self.loop = asyncio.get_running_loop()
        self._listeners: list[asyncio.Server] = []
        self._contexts: list[ssl.SSLContext | None] = []  # OpenSSL may call their SNI callbacks after the listeners have closed
        self._timer: asyncio.TimerHandle | None = None  # runs only while there are connections
        self._is_stopping = False
        self._is_empty = asyncio.Event()

    async def listen(self, host: str, port: int, tls: ssl.SSLContext | None = None, *, is_shared: bool = False) -> int:
        """Accept connections, with TLS if a context is given, and return the port. Raises OSError.

        If the port `is_shared`, the kernel divides its connections among the proxies of this host.
        """

        def accept() -> asyncio.Protocol:
            return ClientConnection(self, b"http") if tls is None else ClientTls(self, tls)

        listener = await self.loop.create_server(accept, host, port, backlog=BACKLOG, reuse_port=is_shared)
        self._listeners.append(listener)
        self._contexts.append(tls)
        for listening in listener.sockets:
            with suppress(OSError):  # accepted sockets inherit it
                listening.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        return int(listener.sockets[0].getsockname()[1])

    def clients(self) -> Iterator[Client]:
        """Yield the connections and the streams."""
        return chain(self.connections, self.streams)

    def admit(self, connection: ClientConnection) -> bool:
        """Add a connection, and return whether there was space. At the limit it displaces one that is idle or trickles."""
        is_full = len(self.connections) >= self.settings.connections_max or self._lacks_descriptors()
        if is_full and not self._evict():
            return False
        self.connections[connection] = None
        if self._is_stopping:
            connection.stop()
        if self._timer is None:
            self._timer = self.loop.call_later(self.settings.tick_s, self._tick)
        return True

    def find_descriptor(self) -> bool:
        """Return whether a connection to a replica can be opened. At the limit it displaces one that is idle."""
        return not self._lacks_descriptors() or self._evict(takes_trickling=False)

    def _lacks_descriptors(self) -> bool:
        """Return whether too many files are open, after closing the idle connections to replicas if that helps."""
        upstreams = list(self.router.upstreams())
        free = self.settings.descriptors_max - len(self.connections) - sum(len(each.exchanges) for each in upstreams)
        free -= self.backlogs.files
        if free < sum(len(each.idle) for each in upstreams):
            for upstream in upstreams:
                upstream.close_idle(inf)
        return free < 0

    def _evict(self, *, takes_trickling: bool = True) -> bool:
        now_s = monotonic()
        examined = list(islice(self.connections, EVICTION_SCAN_MAX))
        for connection in unused_in_closing_order(examined, now_s) or examined:
            del self.connections[connection]
            exchanges = connection.exchanges()
            if not exchanges and not connection.transport.get_write_buffer_size():
                connection.dismiss()
                return True
            if takes_trickling and exchanges and all(each is not None and each.is_trickling(now_s) for each in exchanges):
                connection.reset()
                return True
            self.connections[connection] = None  # at the end, so that the next scan examines others
        return False

    def remove(self, connection: ClientConnection) -> None:
        """Forget a connection that has closed."""
        self.connections.pop(connection, None)
        if self._is_stopping and not self.connections:
            self._is_empty.set()

    def _tick(self) -> None:
        is_needed = self.connections or any(upstream.idle for upstream in self.router.upstreams())
        self._timer = self.loop.call_later(self.settings.tick_s, self._tick) if is_needed else None
        now_s = monotonic()
        for client in [client for client in self.clients() if client.deadline_s <= now_s]:
            client.expire()
        for stream in [stream for stream, until_s in self.busy_streams.items() if until_s <= now_s]:
            stream.check_busy()
        self.backlogs.tick()
        for upstream in self.router.upstreams():
            upstream.close_idle(now_s)

    async def stop(self) -> None:
        """Stop listening, and wait up to `stop_s` for the requests in flight and the tunnels."""
        self._stop_listening()
        for connection in self.connections:
            connection.stop()
        if self.connections:
            await is_set_within(self._is_empty, self.settings.stop_s)
        if unfinished := sum(len(connection.exchanges()) for connection in self.connections):
            log.warning("closing %d requests and tunnels that did not finish within %g s", unfinished, self.settings.stop_s)

    def close(self) -> None:
        """Close all connections at once, and end the background tasks."""
        self._stop_listening()
        for connection in list(self.connections):
            if not connection.exchanges():
                connection.dismiss()
            else:
                connection.reset()
        self.router.update(())
        self.compression.close()
        self.backlogs.close()
        if self.access_log is not None:
            self.access_log.close()
        if self._timer is not None:
            self._timer.cancel()

    def _stop_listening(self) -> None:
        self._is_stopping = True
        self.tcp.close()
        while self._listeners:
            self._listeners.pop().close()


@asynccontextmanager
async def open_proxy(settings: Settings) -> AsyncIterator[Proxy]:
    """Yield a proxy that is closed at the end of the block. A background task of it that fails ends the block."""
    try:
        async with asyncio.TaskGroup() as tasks:
            proxy = Proxy(settings, tasks.create_task)
            try:
                yield proxy
            finally:
                proxy.close()
    except ExceptionGroup as group:
        raise group.exceptions[0] from None
