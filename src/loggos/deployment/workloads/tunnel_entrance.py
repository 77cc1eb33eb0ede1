"""The end of `loggos db tunnel` on the user's machine. It accepts local connections, and carries them to a database.

The far end is a temporary task on a node, which this process runs as a *session*: a remote command whose input and output are
forwarded, as with ssh. That task first prints a `Login`, with the database's URL and CA, as a line of JSON. From then on, its
input and output carry all connections, which a `Tunnel` multiplexes into frames.

This is a module of its own so that the other commands on databases start without asyncio.
"""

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
# The most connections that are open at a time; further ones wait. This fits macOS's 256 descriptors, and the far end's memory.
CONNECTIONS_MAX: Final = 200


class Entrance:
    """Carries the connections that `listener` accepts, through one session after another.

    The calling thread runs the session, and a second thread the connections. A pair of sockets joins the two. `announce` gets the
    database's local URL and port. If the URL needs a CA certificate, that is written to `ca_file`.
    """

    def __init__(self, listener: socket.socket, ca_file: Path, announce: Callable[[str, int], None]) -> None:
        self.url = ""
        self.was_open = False  # whether the last call of `serve` got as far as accepting connections
        self._listener = listener
        self._ca_file = ca_file
        self._announce = announce
        listener.setblocking(False)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # Accepted connections inherit this option.

    def serve(self, api: FleetClient, name: str, role: str, warn: Callable[[str], None]) -> str:
        """Carry connections through one session, and return why it has ended. Raises AdminError if it is refused."""
        self.was_open = False
        session_end, carrier_end = socket.socketpair()
        carrier = threading.Thread(target=lambda: asyncio.run(self._carry(carrier_end)), daemon=True)
        session = SessionClient(api, name, warn, streams=(session_end.fileno(), session_end.fileno()))
        with closing(session), session_end:
            carrier.start()
            is_accepted = False
            try:
                session.open_database(role=role, is_tunnel=True)
                is_accepted = True
                exit_code = session.follow(waits_for_node=False)
                return f"its task has ended with code {exit_code}"
            except (LoggosError, OSError) as error:
                if isinstance(error, AdminError) and not is_accepted:
                    raise
                return str(error)
            finally:
                with suppress(OSError):
                    session_end.shutdown(socket.SHUT_RDWR)  # This ends the thread `carrier`.
                carrier.join()

    async def _carry(self, stream: socket.socket) -> None:
        """Wait for the far end's login, and then carry connections over `stream` until that is closed."""
        reader, writer = await asyncio.open_connection(sock=stream)

        def send_frame(frame: bytes) -> None:
            if not writer.is_closing():
                writer.write(frame)

        try:
            async with asyncio.TaskGroup() as tasks:
                first_line = await reader.readuntil()
                self._publish(msgspec.json.decode(first_line, type=Login))
                tunnel = Tunnel(send_frame, tasks)
                tasks.create_task(self._accept(tunnel))
                await tunnel.receive(reader)
        except* (EOFError, OSError):
            pass  # The session has ended, and `serve` returns why.
        finally:
            writer.transport.abort()

    def _publish(self, login: Login) -> None:
        """Turn the far end's URL into a local one, and announce it unless it is the same as in the last session."""
        self.was_open = True
        port = self._listener.getsockname()[1]
        url = login.url.replace(login.address, f"{LOOPBACK}:{port}")
        if login.ca:
            self._ca_file.write_text(login.ca)
            url = url.replace(quote(login.ca_file), quote(str(self._ca_file)))
        if url != self.url:
            self.url = url
            self._announce(url, port)

    async def _accept(self, tunnel: Tunnel) -> None:
        """Accept local connections and open each in the tunnel, with at most CONNECTIONS_MAX at a time."""
        free_slots = asyncio.Semaphore(CONNECTIONS_MAX)
        while True:
            with suppress(ConnectionAbortedError):  # the client has given up waiting
                client, _ = await asyncio.get_running_loop().sock_accept(self._listener)
                await free_slots.acquire()
                connection = tunnel.open(partial(asyncio.open_connection, sock=client))
                connection.add_done_callback(lambda _: free_slots.release())
