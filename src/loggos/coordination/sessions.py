"""The replicated state of sessions: their connection, their last applied write, and their ephemeral znodes.

A session's id is `zxid << 8 | node id` of the log command that created it, so an id is never reused. `generation` counts the
session's connections, and `sequence` counts the writes applied from the current one. `last_seen` is the zxid of its last write or
connect; a proposed expiry fails if that has changed. See docs/internals/safety-rules.md, rules 11 to 13.
"""

from __future__ import annotations

from collections.abc import Callable

from loggos.base.ids import Index, SessionId


class Session:
    """The replicated state of one ZooKeeper session.

    `identities` are the (scheme, id) pairs that its connection has authenticated, starting with the client's IP address; a
    reconnect resets them. `ephemerals` are the paths of the znodes that it owns. `address` is the IP address in ASCII. `epoch`
    lets a snapshot in progress recognise that it has already saved the session, or must skip it (see snapshot.py). `user` is the
    name of the first user who signed in to the session, or empty; a reconnect keeps it. So it does `task`, the id of the
    fleet's task with which the session ends, or 0.
    """

    __slots__ = (
        "address",
        "ephemerals",
        "epoch",
        "generation",
        "id",
        "identities",
        "last_seen",
        "node",
        "password",
        "sequence",
        "task",
        "timeout_ms",
        "user",
    )

    def __init__(self, session: SessionId, password: bytes, epoch: int) -> None:
        self.id = session
        self.password = password
        self.user = b""
        self.task = 0
        self.node = 0
        self.timeout_ms = 0
        self.address = b""
        self.identities: tuple[tuple[bytes, bytes], ...] = ()
        self.generation = 0
        self.sequence = 0
        self.last_seen = Index(0)
        self.ephemerals: dict[bytes, None] = {}
        self.epoch = epoch

    def attach(self, node: int, timeout_ms: int, address: bytes, index: Index) -> None:
        """Move the session to a new connection, at `node` and from the client IP `address`.

        As in ZooKeeper, the client must authenticate again: its only remaining ACL identity is that address.
        """
        self.node = node
        self.timeout_ms = timeout_ms
        self.address = address
        self.identities = ((b"ip", address),)
        self.generation += 1
        self.sequence = 0
        self.last_seen = index


class SessionTable(dict[SessionId, Session]):
    """All live sessions by id. Only the state machine changes it. `tasks` has the fleet's live tasks, each with its sessions."""

    __slots__ = ("epoch", "copy_on_write", "tasks")

    def __init__(self) -> None:
        super().__init__()
        self.epoch = 0
        self.tasks: dict[int, set[SessionId]] = {}
        self.copy_on_write: Callable[[Session], None] | None = None

    def before_change(self, session: Session) -> None:
        """Call this before changing a session, so that a snapshot in progress can save its old state (copy-on-write)."""
        if self.copy_on_write is not None:
            self.copy_on_write(session)
