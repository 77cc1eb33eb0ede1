"""One question to the cluster confirms everything that a session holds, be it one lock or thousands.

How: the question is a `sync` and a look at one of the held nodes, so its answer proves, on the leader's word, that the session
was alive when it was sent. Every other node of the session stood, too, if it has been seen on the same connection: it has a watch
there, and news of its end comes before the answer.
Must not know: what is done when it is not confirmed.
"""

from __future__ import annotations

from typing import Any, Protocol

from loggos.client.connection.handler import PROBE_SHARE
from loggos.client.connection.session import ClientSession

CONFIRM_SHARE = 1 / 6  # of the session timeout: how often is asked


class HeldNode(Protocol):
    """What is held."""

    @property
    def path(self) -> str: ...

    def is_there(self, answer: Any) -> bool:
        """Does kazoo's answer to `exists` show its node as it was made?"""
        ...


class SessionHeartbeat:
    """Whoever holds something calls `beat` when it is looked after."""

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        self._sent_s: float | None = None  # a question is open since then
        self._probed_s = 0.0
        # of the last two connections (by the breaks before each): when the last question was sent that was answered
        self._confirmations = ((-1, 0.0), (-1, 0.0))

    def tick(self, time_s: float, node: HeldNode) -> float:
        """Ask when it is time, or see what keeps the answer; seconds after which to come again."""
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
        """Until when it is certain that what was seen on this connection stood there."""
        return max(sent_s for proven, sent_s in (*self._confirmations, (connection, 0.0)) if proven == connection)

    def _send(self, time_s: float, node: HeldNode) -> None:
        client, connection = self._session.client, self._session.disconnects
        self._sent_s = time_s

        def on_reply(reply: Any) -> None:
            self._sent_s = None
            if node.is_there(reply) and synced.successful():
                last, before = self._confirmations
                self._confirmations = ((connection, time_s), before if last[0] == connection else last)

        synced = client.sync_async(node.path)
        client.exists_async(node.path).rawlink(on_reply)
