"""The ZooKeeper server: it listens for clients and keeps track of their connections.

It enforces the connection limits; at a limit, the oldest connection that has sent no connect request is closed in favour of the
new one. It also closes connections that miss a deadline: for the handshake, for completing a request, or for reading their last
output.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

from loggos.base.interfaces import Network, Server
from loggos.base.stopping import REQUESTS_S, wait_until
from loggos.coordination.service import CoordinationService
from loggos.coordination.zookeeper.close_events import NO_EVENT, REFUSED
from loggos.coordination.zookeeper.connection import ZooKeeperConnection
from loggos.coordination.zookeeper.input import STOPPING
from loggos.coordination.zookeeper.interfaces import CLOSED, CONNECTING, ManagedConnection

IDLE_CONNECTION_SCAN_MAX: Final = 1_024  # connections without a session that are scanned, oldest first, for one to evict
CONNECT_DEADLINE_MS: Final = 10_000  # a connection that has not sent its connect request by then is closed
# a client that has seen a later zxid than this node waits this long for it to catch up, then tries another node. The wait grows
# to twice the last catch-up time, up to the maximum, or the client would find no node when all are slow
CATCH_UP_WAIT_MS: Final = 200
CATCH_UP_WAIT_MS_MAX: Final = 2_000


class ZooKeeperServer:
    """The server that listens for ZooKeeper clients on one node, and enforces the limits and timeouts of their connections."""

    def __init__(self, service: CoordinationService) -> None:
        self.service = service
        self.connections: dict[ManagedConnection, None] = {}
        self.port = 0
        self.started_s = service.clock.monotonic()
        self.catch_up_wait_s = CATCH_UP_WAIT_MS / 1000  # how long a client that is ahead of this node may wait
        self._by_address: dict[str, int] = {}
        self._servers: list[Server] = []
        # Deadlines by connection. All entries of a dict have the same timeout, so the first entry is due first.
        self._handshaking: dict[ManagedConnection, float] = {}
        self._lingering: dict[ManagedConnection, float] = {}
        self._read_only: dict[ManagedConnection, None] = {}
        self._partial_frames: dict[ManagedConnection, float] = {}  # connections with an incomplete request
        service.tick_hooks.append(self.sweep)

    async def listen(self, network: Network, host: str, port: int) -> Server:
        """Listen on an address; call it once per address. Port 0 picks a free port. Raises OSError if the port is taken."""
        server = await network.listen(host, port, self.factory)
        self._servers.append(server)
        self.port = self.port or server.port
        return server

    def factory(self) -> ZooKeeperConnection:
        """Create the protocol for a new connection."""
        return ZooKeeperConnection(self)

    async def finish(self) -> None:
        """Stop listening, and close each connection once its requests are answered.

        A client that always has requests outstanding is not read from in the second half of the allowed time.
        """
        self._stop_listening()
        if not await wait_until(self._close_answered, REQUESTS_S / 2):
            for connection in self.connections:
                connection.input.pause(STOPPING)
            await wait_until(self._close_answered, REQUESTS_S / 2)
        self.close()

    def _close_answered(self) -> bool:
        """Close the connections without a request in progress, and return whether nothing is left to wait for."""
        for connection in list(self.connections):
            if not connection.outstanding and not connection.input.held:
                connection.close("the node is stopping", event=NO_EVENT)
        is_flushed = all(each.state == CLOSED and not each.output.transport.get_write_buffer_size() for each in self.connections)
        return is_flushed or not self.service.accepts_sessions()

    def _stop_listening(self) -> None:
        for server in self._servers:
            server.close()
        self._servers.clear()

    def close(self) -> None:
        """Stop listening and close all connections."""
        self._stop_listening()
        for connection in list(self.connections):
            connection.close("the node is stopping", event=NO_EVENT)

    def loop_soon(self, callback: Callable[[], None]) -> None:
        """Run a callback in the next event loop iteration."""
        asyncio.get_running_loop().call_soon(callback)

    def loop_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run a callback after a delay."""
        asyncio.get_running_loop().call_later(seconds, callback)

    def outstanding(self) -> int:
        """Return the number of unanswered requests of all connections."""
        return sum(connection.outstanding for connection in self.connections)

    # --- connection tracking ----------------------------------------------------------------------------------------------------

    def admit(self, connection: ManagedConnection) -> bool:
        """Track a new connection. Return False if it exceeds a limit and must be closed."""
        options = self.service.options
        from_address = self._by_address.get(connection.address, 0)
        self.connections[connection] = None
        self._by_address[connection.address] = from_address + 1
        is_address_full = from_address >= options.connections_per_address_max
        if is_address_full or len(self.connections) > options.connections_max:
            self.service.counters.connections_refused += 1
            if not self._evict_idle(connection.address if is_address_full else None):
                return False
        self.service.counters.connections_accepted += 1
        self._handshaking[connection] = self._deadline_s()
        return True

    def _evict_idle(self, address: str | None) -> bool:
        """Close the oldest connection that has sent no connect request, so that idle connections cannot lock clients out.

        If `address` is given, only connections from it are considered. The search covers a bounded number of the oldest
        connections. Returns whether one was closed.
        """
        for oldest in islice(self._handshaking, IDLE_CONNECTION_SCAN_MAX):
            if oldest.state == CONNECTING and address in (None, oldest.address):
                oldest.close("connection limit reached, and this was the oldest connection without a handshake", abort=True)
                self.remove(oldest)
                return True
        return False

    def remove(self, connection: ManagedConnection) -> None:
        """Stop tracking a connection whose socket has closed."""
        if connection not in self.connections:
            return
        del self.connections[connection]
        self._handshaking.pop(connection, None)
        self._lingering.pop(connection, None)
        self._read_only.pop(connection, None)
        self._partial_frames.pop(connection, None)
        self.service.budget.remove(connection)
        left = self._by_address[connection.address] - 1
        if left:
            self._by_address[connection.address] = left
        else:
            del self._by_address[connection.address]

    def handshake_done(self, connection: ManagedConnection) -> None:
        """Cancel the handshake deadline of a connection whose connect request has been answered."""
        self._handshaking.pop(connection, None)

    def track_read_only(self, connection: ManagedConnection) -> None:
        """Track a read-only connection, which is closed once a leader is known."""
        self.handshake_done(connection)
        self._read_only[connection] = None

    def record_catch_up(self, seconds: float) -> None:
        """Adjust how long a connecting client that has seen a later zxid than this node waits for the node to catch up.

        The wait becomes twice `seconds`, the duration of the latest sync with the leader, within fixed bounds.
        """
        self.catch_up_wait_s = min(max(2 * seconds, CATCH_UP_WAIT_MS / 1000), CATCH_UP_WAIT_MS_MAX / 1000)

    def linger(self, connection: ManagedConnection) -> None:
        """Start the timeout within which the client of a closed connection must read its remaining output, or lose it."""
        self._handshaking.pop(connection, None)
        self._lingering[connection] = self._deadline_s()

    def frame_started(self, connection: ManagedConnection) -> None:
        """Start the timeout within which the client must send the rest of a partly received request."""
        self._partial_frames[connection] = self.service.clock.monotonic() + self.service.options.frame_deadline_ms / 1000

    def frame_finished(self, connection: ManagedConnection) -> None:
        """Cancel the timeout within which the client had to send the rest of a partly received request."""
        self._partial_frames.pop(connection, None)

    def reading_resumed(self, connection: ManagedConnection) -> None:
        """Restart the deadline of a partial request, because the client could not send while reading was paused."""
        if self._partial_frames.pop(connection, None) is not None:
            self.frame_started(connection)

    def _deadline_s(self) -> float:
        return self.service.clock.monotonic() + CONNECT_DEADLINE_MS / 1000

    def sweep(self, now_s: float) -> None:
        """Close the connections whose deadline has passed, and the read-only connections if a leader is known."""
        if not (self._handshaking or self._read_only or self._lingering or self._partial_frames):
            return
        for connection in self._due(self._handshaking, now_s):
            connection.close("the handshake timed out", abort=True, event=REFUSED)
        if self._read_only and self.service.accepts_sessions():
            for connection in list(self._read_only):
                connection.close("read-only mode has ended because the node has a leader", event=NO_EVENT)
        for connection in self._due(self._lingering, now_s):
            connection.output.transport.abort()
        for connection in self._due(self._partial_frames, now_s):
            if connection.input.is_delayed_by_server():
                self.frame_started(connection)
            else:
                connection.close("timed out waiting for the rest of a request", abort=True)

    def _due(self, waiting: dict[ManagedConnection, float], now_s: float) -> list[ManagedConnection]:
        due = []
        for connection, deadline_s in waiting.items():
            if deadline_s > now_s:
                break
            due.append(connection)
        for connection in due:
            waiting.pop(connection, None)
        return due
