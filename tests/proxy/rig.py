"""A proxy, scripted replicas and raw clients in one event loop, on loopback ports that the system picks."""

import asyncio
import functools
import inspect
import re
import socket
from contextlib import ExitStack, suppress

import uvloop

from loggos.protocols.service_watch import Replica, ServiceListing
from loggos.proxy.server import open_proxy
from loggos.proxy.settings import Settings

DEADLINE_S = 30
GET = b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 4\r\n\r\nbody"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def without_marks(head):
    """Return the head that a replica got without its id and its start, which differ for each request."""
    return re.sub(rb"X-Request-Id: [0-9a-f-]{36}\r\nX-Request-Start: t=[0-9.]+\r\n", b"", head)


class Peer:
    """One end of a connection, as a client or a replica has it."""

    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer

    def send(self, data):
        self.writer.write(data)

    async def until(self, end=b"\r\n\r\n"):
        return await self.reader.readuntil(end)

    async def expect(self, data):
        assert await self.reader.readexactly(len(data)) == data

    async def rest(self):
        """Return everything up to the close, which may be a reset."""
        data = b""
        try:
            while piece := await self.reader.read(1 << 20):
                data += piece
        except ConnectionError:
            pass
        return data

    def close(self):
        self.writer.close()


class Rig:
    """The proxy under test. The connections that any replica accepts are taken with `accept`."""

    def __init__(self, proxy, port, stack):
        self.proxy = proxy
        self.port = port
        self.accepted = asyncio.Queue()
        self._stack = stack
        self._servers = {}

    async def replica(self, port=0):
        def accepted(reader, writer):
            peer = self._peer(reader, writer)
            peer.address = address
            self.accepted.put_nowait(peer)

        server = await asyncio.start_server(accepted, "127.0.0.1", port)
        self._stack.callback(server.close)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        self._servers[address] = server
        return address

    def stop_listening(self, address):
        self._servers[address].close()

    def crash(self, connection):
        """Close a replica's connection and its listener, as the end of its process does."""
        self.stop_listening(connection.address)
        connection.close()

    def refusing(self):
        """Return the address of a socket that is bound, but does not listen."""
        bound = self._stack.enter_context(socket.socket())
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{bound.getsockname()[1]}"

    def unresponsive(self):
        """Return the address of a listener whose queue is full, so that it ignores connects as a lost host does."""
        listener = self._stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        self._stack.enter_context(socket.create_connection(listener.getsockname()))
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def route(self, *replicas, policy="round_robin"):
        listed = tuple(Replica(each) if isinstance(each, str) else each for each in replicas)
        self.proxy.router.update([ServiceListing("api", listed, ("shop",), policy)])

    async def serve(self, count=1):
        addresses = [await self.replica() for _ in range(count)]
        self.route(*addresses)
        return addresses

    async def client(self, data=b"", **options):
        peer = self._peer(*await asyncio.open_connection("127.0.0.1", options.pop("port", self.port), **options))
        peer.send(data)
        return peer

    async def accept(self, until=b"\r\n\r\n"):
        """Return a replica's next connection, with what it received up to `until` as `received`."""
        while True:
            peer = await self.accepted.get()
            with suppress(asyncio.IncompleteReadError):  # a connect that the proxy gave up
                peer.received = await peer.until(until)
                return peer

    async def forwarded(self, request, until=b"\r\n\r\n"):
        """Send a request to a single replica, and return the client and the replica's connection."""
        await self.serve()
        return await self.client(request), await self.accept(until)

    def _peer(self, reader, writer):
        self._stack.callback(lambda: writer.transport.abort())  # this also keeps the writer, which closes when it is collected
        return Peer(reader, writer)


def with_proxy(**settings):
    """Run a coroutine test with a `Rig` as its first argument. An exception in any callback of the proxy fails the test."""

    def decorate(test):
        async def run(arguments):
            errors = []
            asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
            patient = {"tick_s": 0.01, "connect_s": 20, "last_connect_s": 10, "linger_s": 20, "upstream_idle_s": 20, "head_s": 60}
            patient |= {"half_closed_s": 60, "busy_s": 0}
            async with asyncio.timeout(DEADLINE_S), open_proxy(Settings(**patient | settings)) as proxy:
                with ExitStack() as stack:
                    await test(Rig(proxy, await proxy.listen("127.0.0.1", 0), stack), **arguments)
            assert errors == []

        @functools.wraps(test)
        def wrapper(**arguments):
            uvloop.run(run(arguments))

        wrapper.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
        return wrapper

    return decorate
