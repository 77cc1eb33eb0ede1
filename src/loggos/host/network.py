"""Implements `Network` with real TCP sockets and Unix domain sockets.

Outgoing TCP connections have Nagle's algorithm off and a timeout for unacknowledged data. A listener accepts only a few
connections per event loop iteration, so that rejected ones are closed before they exhaust the file descriptors. A local socket is
accessible only to its user.
"""

from __future__ import annotations

import asyncio
import errno
import ipaddress
import os
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from loggos.base.interfaces import ProtocolFactory
from loggos.host.kernel_probe import HostKernelProbe, start_keepalives

# a connection is closed when sent bytes stay unacknowledged for this long. TCP alone would wait up to 120 s between
# retransmissions, and a peer that came back would receive nothing meanwhile
PEER_USER_TIMEOUT_MS: Final = 5_000
_BACKLOG: Final = 1_024  # connections that the kernel queues while the loop is busy
_ACCEPTS_PER_TURN: Final = 16  # connections that asyncio's own loop accepts at once; uvloop accepts one
_LOCAL_BACKLOG: Final = 64  # the same as _BACKLOG, for local sockets
_SOCKET_PATH_BYTES_MAX: Final = 100  # a length that every platform allows
_DESCRIPTORS: Final = "/proc/self/fd"  # on Linux, an open directory has a short path here


class HostServer:
    """A real listening socket and its port, behind the `Server` interface."""

    def __init__(self, server: asyncio.AbstractServer, port: int) -> None:
        self.port = port
        self._server = server

    def close(self) -> None:
        """Stop accepting connections."""
        self._server.close()


class HostNetwork:
    """Listens on and connects to real TCP and Unix domain sockets. It implements the `Network` interface."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    async def listen(self, host: str, port: int, factory: ProtocolFactory, *, nodes_only: bool = False) -> HostServer:
        """Listen on a TCP port, or on a free one if `port` is 0. Raises OSError if the port is in use."""
        server = await self._loop.create_server(factory, host, port, backlog=_ACCEPTS_PER_TURN, reuse_address=True)
        for listening in server.sockets:
            _lengthen_backlog(listening.fileno())
        return HostServer(server, server.sockets[0].getsockname()[1])

    async def resolve(self, host: str) -> Sequence[str]:
        """Return the IP addresses of `host` in the order to try them. Raises OSError if the name is unknown."""
        try:
            ipaddress.ip_address(host)
        except ValueError:
            found = await self._loop.getaddrinfo(host, None, type=socket.SOCK_STREAM)
            return list(dict.fromkeys(_numeric(address) for *_, address in found))
        return [host]

    async def connect(self, host: str, port: int, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        """Open a TCP connection, and return its transport and protocol. Raises OSError on failure."""
        transport, protocol = await self._loop.create_connection(factory, host, port)
        set_no_delay(transport)
        set_user_timeout(transport)
        return transport, protocol

    def probe_kernel(self, host: str, port: int) -> HostKernelProbe:
        """Begin to probe the kernel of the machine at an IP address."""
        return HostKernelProbe(host, port)

    async def listen_local(self, path: str, factory: ProtocolFactory) -> HostServer:
        """Listen on a Unix domain socket that only this user can open. Raises OSError if a live process listens there."""
        os.makedirs(os.path.dirname(path) or ".", mode=0o700, exist_ok=True)
        await self._check_not_in_use(path)
        listening = _bind_private(path)
        # The loop removes the file by the name that was bound. An alias has expired, and may lead to another thread's file.
        is_named = listening.getsockname() == path
        try:
            server = await self._loop.create_unix_server(factory, sock=listening, backlog=_LOCAL_BACKLOG, cleanup_socket=is_named)
        except BaseException:
            listening.close()
            raise
        return HostServer(server, 0)

    async def connect_local(self, path: str, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        """Connect to a Unix domain socket. Raises OSError if no process listens at `path`."""
        with _short_socket_path(path) as short_path:
            return await self._loop.create_unix_connection(factory, short_path)

    async def _check_not_in_use(self, path: str) -> None:
        """Raise OSError if a process listens at `path`. Remove a socket file that a dead process left there."""
        try:
            transport, _ = await self.connect_local(path, asyncio.Protocol)
        except ConnectionRefusedError:
            os.unlink(path)
        except FileNotFoundError:
            return
        else:
            transport.abort()
            raise OSError(errno.EADDRINUSE, f"another process is listening at {path}: stop it first")


def _lengthen_backlog(descriptor: int) -> None:
    """Enlarge the accept queue of the listening socket `descriptor`, by calling `listen` on it again.

    Passing a large `backlog` to asyncio would also make it accept that many connections in each event loop iteration.
    """
    with socket.socket(fileno=os.dup(descriptor)) as duplicate:
        duplicate.listen(_BACKLOG)


def _numeric(address: Sequence[Any]) -> str:
    """Format an address from getaddrinfo, including the interface of a link-local address."""
    is_scoped = len(address) == 4 and address[3] != 0
    return f"{address[0]}%{address[3]}" if is_scoped else str(address[0])


@contextmanager
def _short_socket_path(path: str) -> Iterator[str]:
    """Yield `path`, or on Linux a shorter alias under /proc if the path is too long for a Unix socket.

    The alias is valid only within the `with` block.
    """
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= _SOCKET_PATH_BYTES_MAX or not os.path.isdir(_DESCRIPTORS):
        yield path
        return
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield f"{_DESCRIPTORS}/{descriptor}/{name}"
    finally:
        os.close(descriptor)


def _bind_private(path: str) -> socket.socket:
    """Bind a socket at `path` that only this user can open. Its mode is set before it listens, so there is no race."""
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listening.setblocking(False)
        with _short_socket_path(path) as short_path:
            listening.bind(short_path)
        os.chmod(path, 0o600)
    except OSError:
        listening.close()
        raise
    return listening


def _open_socket(transport: asyncio.BaseTransport) -> Any:
    """Return a transport's socket, or None. Its peer may have ended the connection even before `connect` returns."""
    return None if transport.is_closing() else transport.get_extra_info("socket")


def set_no_delay(transport: asyncio.BaseTransport) -> None:
    """Set TCP_NODELAY. On Linux both event loops already do so; this is for other platforms."""
    connection = _open_socket(transport)
    if connection is not None and connection.family in (socket.AF_INET, socket.AF_INET6):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


def set_user_timeout(transport: asyncio.BaseTransport) -> None:
    """Set TCP_USER_TIMEOUT where it exists, so that an unresponsive host is given up after seconds rather than minutes."""
    connection = _open_socket(transport)
    option = getattr(socket, "TCP_USER_TIMEOUT", None)
    if option is not None and connection is not None and connection.family in (socket.AF_INET, socket.AF_INET6):
        connection.setsockopt(socket.IPPROTO_TCP, option, PEER_USER_TIMEOUT_MS)


def set_keepalive(transport: asyncio.BaseTransport, *, is_on: bool) -> None:
    """Start or stop probing an idle TCP connection, without which nothing shows that the other machine has died."""
    connection = _open_socket(transport)
    if connection is None:
        return
    if is_on:
        start_keepalives(connection)
    else:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 0)
