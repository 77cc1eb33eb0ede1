"""The near end of `loggos db tunnel`. The other commands on databases start without it, and so without asyncio."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final
from urllib.parse import quote

import msgspec

from loggos.base.errors import LoggosError
from loggos.client.admin_api import AdminError
from loggos.client.fleet.api import FleetClient
from loggos.deployment.workloads.session_client import SessionClient
from loggos.fleet.relay.tunnel import Login, Tunnel

LOOPBACK: Final = "127.0.0.1"
CONNECTIONS_MAX: Final = 200  # within the 256 descriptors of macOS, and the memory of a session; further ones wait


class Entrance:
    """The calling thread runs the session, and another one the connections."""

    def __init__(self, listener: socket.socket, ca_file: Path, announce: Callable[[str, int], None]) -> None:
        self.url = ""
        self.was_open = False  # in the last call of `serve`
        self._listener = listener
        self._ca_file = ca_file
        self._announce = announce
        listener.setblocking(False)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # which its connections inherit

    def serve(self, api: FleetClient, name: str, role: str, warn: Callable[[str], None]) -> str:
        """Carry connections through one session, and return why it has ended. Raises AdminError if it is refused."""
        self.was_open = False
        ours, theirs = socket.socketpair()
        carrier = threading.Thread(target=lambda: asyncio.run(self._carry(theirs)), daemon=True)
        with closing(SessionClient(api, name, warn, streams=(ours.fileno(), ours.fileno()))) as session, ours:
            carrier.start()
            is_accepted = False
            try:
                session.open("db.session", role=role, is_tunnel=True)
                is_accepted = True
                return f"its task has ended with code {session.follow(waits_for_node=False)}"
            except (LoggosError, OSError) as error:
                if isinstance(error, AdminError) and not is_accepted:
                    raise
                return str(error)
            finally:
                with suppress(OSError):
                    ours.shutdown(socket.SHUT_RDWR)
                carrier.join()

    async def _carry(self, stream: socket.socket) -> None:
        frames, writer = await asyncio.open_connection(sock=stream)
        try:
            async with asyncio.TaskGroup() as tasks:
                self._publish(msgspec.json.decode(await frames.readuntil(), type=Login))
                near = Tunnel(lambda frame: None if writer.is_closing() else writer.write(frame), tasks)
                tasks.create_task(self._accept(near))
                await near.receive(frames)
        except* (EOFError, OSError):
            pass
        finally:
            writer.transport.abort()

    def _publish(self, login: Login) -> None:
        """Announce the URL, and again whenever it has another password."""
        self.was_open = True
        port = self._listener.getsockname()[1]
        url = login.url.replace(login.address, f"{LOOPBACK}:{port}")
        if login.ca:
            self._ca_file.write_text(login.ca)
            url = url.replace(quote(login.ca_file), quote(str(self._ca_file)))
        if url != self.url:
            self.url = url
            self._announce(url, port)

    async def _accept(self, near: Tunnel) -> None:
        free = asyncio.Semaphore(CONNECTIONS_MAX)
        while True:
            with suppress(ConnectionAbortedError):  # the client has given up waiting
                client, _ = await asyncio.get_running_loop().sock_accept(self._listener)
                await free.acquire()
                near.open(partial(asyncio.open_connection, sock=client)).add_done_callback(lambda _: free.release())
