"""What the coordination service needs from a ZooKeeper client's connection. zookeeper/connection.py implements it."""

from __future__ import annotations

from typing import Protocol

from loggos.base.ids import SessionId
from loggos.coordination.acl import Identities
from loggos.coordination.commands import Attached


class Flushable(Protocol):
    """The interface of a ZooKeeper client's connection whose replies and watch events are queued until `flush` sends them."""

    def flush(self) -> None:
        """Send the replies and watch events that are queued for the ZooKeeper client."""


class ClientConnection(Flushable, Protocol):
    """The interface through which the coordination service sends replies and watch events to one ZooKeeper client."""

    session: SessionId
    generation: int
    heartbeat_pending: bool
    final_identities: Identities  # what its session had proven when the client asked to close it

    def flush_writes(self) -> bool:
        """Propose the client's buffered writes to the replicated log. Return False if it is overloaded or has no leader."""

    def queue_replies(self, replies: list[bytes], from_position: int, to_position: int) -> None:
        """Queue `replies[from_position:to_position]` for sending. They answer the client's writes that were just applied."""

    def queue_single_reply(self, reply: bytes) -> None:
        """Queue the reply to a write that was not batched with others, and answer the reads that waited for that write."""

    def batch_applied(self, count: int) -> None:
        """Answer the reads that waited for a batch of `count` writes of this client. Called once their replies are queued."""

    def attached(self, result: Attached) -> None:
        """Receive the result of the client's connect request, once the log has opened or resumed its session, or refused to."""

    def notify(self, event: int, path: bytes, index: int) -> None:
        """Queue a watch event of type `event` on the znode `path` for the client. `index` is the zxid of the change."""

    def has_writes_in_flight(self) -> bool:
        """Return whether the client has a proposal whose outcome is not known yet."""

    def finish(self) -> None:
        """Send the queued output and close the connection, because its session has ended."""

    def close(self, reason: str) -> None:
        """Close the ZooKeeper client's connection, and log `reason`."""
