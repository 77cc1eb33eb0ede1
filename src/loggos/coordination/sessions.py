"""The replicated state of sessions: their connection, their last applied command, and their ephemerals (safety rules 11 to 13).

A session's id is `index << 8 | node` of the command that created it, so an id is never reused. `generation` counts its
connections, and `sequence` counts the operations applied in this generation. `last_seen` is the index of the last one, which
expiry compares.
"""

from __future__ import annotations

from collections.abc import Callable

from loggos.base.ids import Index, SessionId


class Session:
    """One session.

    `identities` are the (scheme, id) pairs that its connection has authenticated, starting with the client's IP address; the next
    attach resets them. `ephemerals` are the paths of the znodes that it owns. `address` is the IP address in ASCII. `epoch` has
    the same meaning as in `Znode`.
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
        "timeout_ms",
    )

    def __init__(self, session: SessionId, password: bytes, epoch: int) -> None:
        self.id = session
        self.password = password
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
        """Start the next generation for a new connection, whose only identity so far is its IP address."""
        self.node = node
        self.timeout_ms = timeout_ms
        self.address = address
        self.identities = ((b"ip", address),)
        self.generation += 1
        self.sequence = 0
        self.last_seen = index


class SessionTable(dict[SessionId, Session]):
    """All live sessions by id. Only the state machine changes it."""

    __slots__ = ("epoch", "copy_on_write")

    def __init__(self) -> None:
        super().__init__()
        self.epoch = 0
        self.copy_on_write: Callable[[Session], None] | None = None

    def before_change(self, session: Session) -> None:
        """Let a running snapshot copy the session before it is changed (safety rule 19)."""
        if self.copy_on_write is not None:
            self.copy_on_write(session)
