"""Carries many TCP connections over one stream: the standard input and output of a session (docs/decisions/databases.md).

    python -m loggos.fleet.relay.tunnel PREFIX

This program is the far end. It writes one line, the `Login` of the service whose variables begin with PREFIX, and then frames.
A connection may have WINDOW frames of data unacknowledged, so one whose reader is slow holds up no other, and fills no memory.

A *session* is a temporary process on a node of the cluster, whose input and output the API carries to a user's machine. The near
end runs on that machine and uses `Tunnel` too, so that local programs can reach a database inside the cluster.
"""

from __future__ import annotations

import asyncio
import os
import struct
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from enum import IntEnum
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

DATA_BYTES_MAX: Final = 32 << 10  # in one frame
WINDOW: Final = 8
ACKNOWLEDGED: Final = WINDOW // 2  # One acknowledgement covers this many frames, since each costs a call of the fleet's API.
LINGER_S: Final = 1.0  # After a reset, earlier data, such as a server's last error, gets this long to be delivered.
_HEAD: Final = struct.Struct("!IBH")  # precedes each frame: the connection's number, the kind, and the length of the data

Connect = Callable[[], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]


class _Kind(IntEnum):
    OPEN = 0
    DATA = 1  # An empty one ends that direction of the connection.
    ACKNOWLEDGE = 2
    RESET = 3


class Login(msgspec.Struct, frozen=True):
    """How to sign in to the service on the far node.

    `url` contains `address` and `ca_file`, which are valid only on that node. `ca` is the content of that file.
    """

    url: str
    address: str
    ca_file: str = ""
    ca: str = ""


@dataclass(slots=True)
class _Connection:
    """One carried connection. `received` has the other end's data, and `window` counts the frames that may still be sent."""

    task: asyncio.Task[None]
    received: asyncio.Queue[bytes] = field(default_factory=asyncio.Queue)
    window: asyncio.Semaphore = field(default_factory=partial(asyncio.Semaphore, WINDOW))


class Tunnel:
    """One end of a tunnel, which writes to the other with `write`. Its connections run in `tasks`."""

    def __init__(self, write: Callable[[bytes], None], tasks: asyncio.TaskGroup) -> None:
        self._write = write
        self._tasks = tasks
        self._connections: dict[int, _Connection] = {}
        self._last_number = 0

    def open(self, connect: Connect) -> asyncio.Task[None]:
        """Have the far end connect to its service, and join that connection to the local one that `connect` returns.

        Returns the task that copies the data, which ends when the connection does.
        """
        self._last_number += 1
        self._send(self._last_number, _Kind.OPEN)
        return self._start(self._last_number, connect)

    async def receive(self, frames: asyncio.StreamReader, connect: Connect | None = None) -> None:
        """Handle the other end's frames. Only the far end has `connect`. Raises EOFError or OSError when the stream ends."""
        while True:
            number, kind, length = _HEAD.unpack(await frames.readexactly(_HEAD.size))
            data = await frames.readexactly(length)
            connection = self._connections.get(number)
            if kind == _Kind.OPEN and connect is not None:
                self._start(number, connect)
            elif kind == _Kind.ACKNOWLEDGE and connection is not None:
                for _ in range(ACKNOWLEDGED):
                    connection.window.release()
            elif connection is not None:
                # A RESET has no data, so it also ends the delivery after the earlier frames.
                connection.received.put_nowait(data)
                if kind == _Kind.RESET:
                    asyncio.get_running_loop().call_later(LINGER_S, connection.task.cancel)

    def _send(self, number: int, kind: _Kind, data: bytes = b"") -> None:
        self._write(_HEAD.pack(number, kind, len(data)) + data)

    def _start(self, number: int, connect: Connect) -> asyncio.Task[None]:
        task = self._tasks.create_task(self._carry(number, connect))
        self._connections[number] = _Connection(task)
        return task

    async def _carry(self, number: int, connect: Connect) -> None:
        """Copy until both directions have ended, or one has failed."""
        try:
            reader, writer = await connect()
            try:
                async with asyncio.TaskGroup() as directions:
                    directions.create_task(self._send_data(number, reader))
                    directions.create_task(self._deliver(number, writer))
                writer.close()
                await writer.wait_closed()
            except BaseException:
                writer.transport.abort()
                raise
        except* OSError:
            self._send(number, _Kind.RESET)
        finally:
            del self._connections[number]

    async def _send_data(self, number: int, reader: asyncio.StreamReader) -> None:
        """Send the local socket's bytes to the other end as far as the window allows, and then an empty frame for their end."""
        window = self._connections[number].window
        while True:
            await window.acquire()
            data = await reader.read(DATA_BYTES_MAX)
            if not data:
                break
            self._send(number, _Kind.DATA, data)
        self._send(number, _Kind.DATA)

    async def _deliver(self, number: int, writer: asyncio.StreamWriter) -> None:
        """Write the other end's data to the local socket. Frames are acknowledged only once they are written."""
        delivered = 0
        while data := await self._connections[number].received.get():
            writer.write(data)
            await writer.drain()
            delivered += 1
            if delivered % ACKNOWLEDGED == 0:
                self._send(number, _Kind.ACKNOWLEDGE)
        writer.write_eof()


def _login(prefix: str) -> Login:
    """Return the login from this process's environment variables. PREFIX_ADDRESS replaces the host and port in the URL."""
    url, address, ca_file = (os.environ.get(f"{prefix}_{part}", "") for part in ("URL", "ADDRESS", "CA_FILE"))
    in_url = urlsplit(url).netloc.rpartition("@")[2]  # PostgreSQL's URL may name a port that admits only clients with TLS
    if in_url:
        url = url.replace(in_url, address)
    ca = Path(ca_file).read_text() if ca_file else ""
    return Login(url, address, ca_file, ca)


async def _serve(login: Login) -> None:
    """Run the far end on standard input and output, until the input ends."""
    host, _, port = login.address.rpartition(":")
    loop = asyncio.get_running_loop()
    frames = asyncio.StreamReader()
    await loop.connect_read_pipe(partial(asyncio.StreamReaderProtocol, frames), sys.stdin)
    output, _ = await loop.connect_write_pipe(asyncio.Protocol, sys.stdout)
    output.write(msgspec.json.encode(login) + b"\n")
    try:
        async with asyncio.TaskGroup() as tasks:
            await Tunnel(output.write, tasks).receive(frames, partial(asyncio.open_connection, host, int(port)))
    except* EOFError:
        pass


if __name__ == "__main__":
    asyncio.run(_serve(_login(sys.argv[1])))
