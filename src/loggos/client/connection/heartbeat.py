"""The session heartbeat: one round trip confirms all locks that a session holds.

A heartbeat is a `sync` followed by an `exists` on one held node. Its reply proves, through the leader, that the session was alive
when the heartbeat was sent. It also covers every other node that was seen on the same connection: each of those has a watch, and
a deletion event would have arrived before the reply.

Must not know: what happens to a lock that is not confirmed.
"""

from __future__ import annotations

from typing import Any, Protocol

from loggos.client.connection.handler import PROBE_SHARE
from loggos.client.connection.session import ClientSession

CONFIRM_SHARE = 1 / 6  # of the session timeout: the heartbeat interval


class HeldNode(Protocol):
    """A held lock node, which a heartbeat can read."""

    @property
    def path(self) -> str: ...

    def check_exists_reply(self, reply: Any) -> bool:
        """Return whether kazoo's reply to `exists` shows the node unchanged since its creation."""
        ...


class SessionHeartbeat:
    """The heartbeat of one session. Each held lock calls `tick` when the watchdog checks it."""

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        self._sent_s: float | None = None  # when the pending heartbeat was sent
        self._probed_s = 0.0
        # For the last two connections: the session's disconnect count, and when the last confirmed heartbeat was sent.
        self._confirmations = ((-1, 0.0), (-1, 0.0))

    def tick(self, time_s: float, node: HeldNode) -> float:
        """Send a heartbeat if one is due, or check for a hung server if one is pending. Return seconds to the next tick."""
        session = self._session
        if self._sent_s is None:
            if session.connected and time_s - self._confirmations[0][1] >= session.timeout_s * CONFIRM_SHARE:
                self._send(time_s, node)
            return session.timeout_s * CONFIRM_SHARE
        if time_s - self._probed_s >= session.timeout_s * PROBE_SHARE:
            self._probed_s = time_s
            session.check_for_hang(self._sent_s)
        return session.timeout_s * PROBE_SHARE

    def confirmed_s(self, connection: int) -> float:
        """Return the latest time at which the nodes seen on `connection` are known to have existed, or 0."""
        return max(sent_s for proven, sent_s in (*self._confirmations, (connection, 0.0)) if proven == connection)

    def _send(self, time_s: float, node: HeldNode) -> None:
        client = self._session.client
        connection = self._session.disconnects
        self._sent_s = time_s

        def on_reply(reply: Any) -> None:
            self._sent_s = None
            if node.check_exists_reply(reply) and synced.successful():
                last, before = self._confirmations
                self._confirmations = ((connection, time_s), before if last[0] == connection else last)

        synced = client.sync_async(node.path)
        client.exists_async(node.path).rawlink(on_reply)
