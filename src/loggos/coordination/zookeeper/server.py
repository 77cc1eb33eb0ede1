"""The ZooKeeper front door: a listening end point and the connections behind it.

It admits connections within the limits, where the oldest that has said nothing makes room for the newest, closes those that
do not introduce themselves in time, do not end a request that they began or do not take their last bytes, and knows them all for
the four-letter words. Must not know: requests, the log.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice

from loggos.base.interfaces import Network, Server
from loggos.base.limits import CATCH_UP_WAIT_MS, CATCH_UP_WAIT_MS_MAX, CONNECT_DEADLINE_MS, IDLE_CONNECTION_SCAN_MAX
from loggos.coordination.service import CoordinationService
from loggos.coordination.zookeeper.connection import ZooKeeperConnection
from loggos.coordination.zookeeper.states import CONNECTING, NO_EVENT, REFUSED


class ZooKeeperServer:
    """`listen` as often as there are addresses; `factory` for protocols on other transports. `refused()` is told of each
    connection for which there is no room."""

    def __init__(self, service: CoordinationService, on_refused: Callable[[], None] = lambda: None) -> None:
        self.service = service
        self._on_refused = on_refused
        self.connections: dict[ZooKeeperConnection, None] = {}
        self.port = 0
        self.started_s = service.clock.monotonic()
        self.catch_up_wait_s = CATCH_UP_WAIT_MS / 1000  # of a client that has seen more than this node
        self._by_address: dict[str, int] = {}
        self._servers: list[Server] = []
        # when to give up on whom: all entries wait for the same time, so the first is due first
        self._handshaking: dict[ZooKeeperConnection, float] = {}
        self._lingering: dict[ZooKeeperConnection, float] = {}
        self._read_only: dict[ZooKeeperConnection, None] = {}
        self._partial_frames: dict[ZooKeeperConnection, float] = {}  # a request that is not whole yet
        service.tick_hooks.append(self.sweep)

    async def listen(self, network: Network, host: str, port: int) -> Server:
        """Serve on an address; port 0 picks a free one. OSError when the port is taken."""
        server = await network.listen(host, port, self.factory)
        self._servers.append(server)
        self.port = self.port or server.port
        return server

    def factory(self) -> ZooKeeperConnection:
        return ZooKeeperConnection(self)

    def close(self) -> None:
        """Stop listening, and disconnect everyone."""
        for server in self._servers:
            server.close()
        self._servers.clear()
        for connection in list(self.connections):
            connection.close("the node stops", event=NO_EVENT)

    def loop_soon(self, callback: Callable[[], None]) -> None:
        asyncio.get_running_loop().call_soon(callback)

    def loop_later(self, seconds: float, callback: Callable[[], None]) -> None:
        asyncio.get_running_loop().call_later(seconds, callback)

    def outstanding(self) -> int:
        """Requests of all connections that were taken and not answered yet."""
        return sum(connection.outstanding for connection in self.connections)

    # --- connections come and go -----------------------------------------------------------------------------------------

    def admit(self, connection: ZooKeeperConnection) -> bool:
        """Count a new connection. False: over a limit."""
        options = self.service.options
        here = self._by_address.get(connection.address, 0)
        self.connections[connection] = None
        self._by_address[connection.address] = here + 1
        is_crowded = here >= options.connections_per_address_max
        if is_crowded or len(self.connections) > options.connections_max:
            self.service.counters.connections_refused += 1
            self._on_refused()
            if not self._evict_idle(connection.address if is_crowded else None):
                return False
        self.service.counters.connections_accepted += 1
        self._handshaking[connection] = self._deadline_s()
        return True

    def _evict_idle(self, address: str | None) -> bool:
        """Close the connection that has been silent for longest, from `address` if that is told: whoever connects only to be
        silent keeps nobody out. It is not looked for far behind those that wait for a session."""
        for oldest in islice(self._handshaking, IDLE_CONNECTION_SCAN_MAX):
            if oldest.state == CONNECTING and address in (None, oldest.address):
                oldest.close("it said nothing, and others need its place", abort=True)
                self.remove(oldest)
                return True
        return False

    def remove(self, connection: ZooKeeperConnection) -> None:
        """The socket is closed."""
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

    def handshake_done(self, connection: ZooKeeperConnection) -> None:
        """The connection has its session, or knows that it has none: its deadline is void."""
        self._handshaking.pop(connection, None)

    def track_read_only(self, connection: ZooKeeperConnection) -> None:
        """The connection reads here until a leader is known."""
        self.handshake_done(connection)
        self._read_only[connection] = None

    def record_catch_up(self, seconds: float) -> None:
        """So long it took this node to know all that its clients can have seen."""
        self.catch_up_wait_s = min(max(2 * seconds, CATCH_UP_WAIT_MS / 1000), CATCH_UP_WAIT_MS_MAX / 1000)

    def linger(self, connection: ZooKeeperConnection) -> None:
        """The connection is closed on our side; its client has some time to take what was sent."""
        self._handshaking.pop(connection, None)
        self._lingering[connection] = self._deadline_s()

    def frame_started(self, connection: ZooKeeperConnection) -> None:
        """A request's first bytes are there: the others must follow in time."""
        self._partial_frames[connection] = self.service.clock.monotonic() + self.service.options.frame_deadline_ms / 1000

    def frame_finished(self, connection: ZooKeeperConnection) -> None:
        """The request that was begun is whole, or nobody waits for it any more."""
        self._partial_frames.pop(connection, None)

    def reading_resumed(self, connection: ZooKeeperConnection) -> None:
        """The connection was not read from, and is again: its client cannot help what time was lost."""
        if self._partial_frames.pop(connection, None) is not None:
            self.frame_started(connection)

    def _deadline_s(self) -> float:
        return self.service.clock.monotonic() + CONNECT_DEADLINE_MS / 1000

    def sweep(self, now_s: float) -> None:
        """Give up on connections whose deadline has passed."""
        for connection in self._due(self._handshaking, now_s):
            connection.close("no session within the deadline", abort=True, event=REFUSED)
        if self._read_only and self.service.accepts_sessions():
            for connection in list(self._read_only):
                connection.close("a leader is known: it can have a session that writes", event=NO_EVENT)
        for connection in self._due(self._lingering, now_s):
            connection.output.transport.abort()
        for connection in self._due(self._partial_frames, now_s):
            if connection.input.is_delayed_by_server():
                self.frame_started(connection)
            else:
                connection.close("a request that was begun did not end within the deadline", abort=True)

    def _due(self, waiting: dict[ZooKeeperConnection, float], now_s: float) -> list[ZooKeeperConnection]:
        due = []
        for connection, deadline_s in waiting.items():
            if deadline_s > now_s:
                break
            due.append(connection)
        for connection in due:
            waiting.pop(connection, None)
        return due
