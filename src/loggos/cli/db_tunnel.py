"""`loggos db tunnel`: a port on this machine that leads to a database's primary."""

from __future__ import annotations

import asyncio
import socket
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import quote

import msgspec
from typer import Option

from loggos.base.errors import InputError, LoggosError
from loggos.cli.connection import fleet_client
from loggos.cli.db_sessions import DatabaseName, RoleOption, running_database
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet.session import SessionClient, exiting_on_signals
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption, JsonOption
from loggos.client.admin_api import AdminError
from loggos.client.fleet.api import FleetClient
from loggos.fleet.relay.tunnel import Login, Tunnel

LOOPBACK: Final = "127.0.0.1"
CONNECTIONS_MAX: Final = 200  # within the 256 descriptors of macOS, and the memory of a session; further ones wait
ATTEMPTS: Final = 5  # in a row, at opening a lost tunnel again
PAUSE_S: Final = 1.0


def tunnel(
    name: DatabaseName,
    port: Annotated[int, Option(min=0, max=65_535, show_default="a free one", help="The local port")] = 0,
    role: RoleOption = "",
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Open a local port that leads to the primary, and print its URL.

    It runs until Ctrl-C. Every user of this machine can connect to the port, but needs the password in the URL.

    Example: loggos db tunnel notes.db --port 15432
    """
    try:
        listener = socket.create_server((LOOPBACK, port), backlog=CONNECTIONS_MAX)
    except OSError as error:
        raise InputError(f"cannot listen on port {port}: {error.strerror}. Choose another --port, or leave it out") from None
    with listener, exiting_on_signals(), tempfile.TemporaryDirectory() as folder, fleet_client(cluster) as api:
        running_database(cluster, name, is_any_kind=True)
        entrance = _Entrance(listener, Path(folder, "ca.pem"), partial(_print_url, name, as_json))
        failures = 0
        while failures < (ATTEMPTS if entrance.url else 1):
            reason = entrance.serve(api, name, role)
            failures = 0 if entrance.was_open else failures + 1
            if entrance.was_open:
                warn(f"the tunnel has lost its connections, and opens again: {reason}")
            time.sleep(PAUSE_S)
        raise CommandError(Situation.NEGATIVE_RESULT, f"the tunnel cannot be opened: {reason}. See `loggos db show {name}`")


def _print_url(name: str, as_json: bool, url: str, port: int) -> None:
    if as_json:
        print(msgspec.json.encode({"name": name, "host": LOOPBACK, "port": port, "url": url}).decode(), flush=True)
    else:
        print(url, flush=True)
        warn(f"port {port} leads to the primary of {name}, until you press Ctrl-C")


class _Entrance:
    """The near end. The calling thread runs the session, and another one the connections."""

    def __init__(self, listener: socket.socket, ca_file: Path, announce: Callable[[str, int], None]) -> None:
        self.url = ""
        self.was_open = False  # in the last call of `serve`
        self._listener = listener
        self._ca_file = ca_file
        self._announce = announce
        listener.setblocking(False)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # which its connections inherit

    def serve(self, api: FleetClient, name: str, role: str) -> str:
        """Carry connections through one session, and return why it has ended. Raises AdminError if it is refused."""
        self.was_open = False
        ours, theirs = socket.socketpair()
        carrier = threading.Thread(target=lambda: asyncio.run(self._carry(theirs)), daemon=True)
        with closing(SessionClient(api, name, streams=(ours.fileno(), ours.fileno()))) as session, ours:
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
