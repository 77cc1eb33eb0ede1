"""What members of a classic group ask of its coordinator, and what they hear."""

from __future__ import annotations

from typing import NamedTuple

from loggos.protocols.kafka.errors import Code


class JoinRequest(NamedTuple):
    """`member`: "" for one that has no id yet; it gets `new_id`, and must come again with it where `needs_id`. `protocols`: its
    assignors, the one that it likes best first, each with what the leader must know. `may_skip`: it understands that it leads and
    has nothing to assign."""

    member: str
    new_id: str
    protocol_type: str
    protocols: tuple[tuple[str, bytes], ...]
    session_ms: int
    rebalance_ms: int
    instance: str | None = None
    client: str = ""
    host: str = ""
    reason: str = ""
    needs_id: bool = False
    may_skip: bool = False


class JoinResult(NamedTuple):
    """`members`: for the leader: id, instance, metadata. `skips`: it leads, and has nothing to assign."""

    error: Code
    member: str
    generation: int = -1
    protocol_type: str | None = None
    protocol: str | None = None
    leader: str = ""
    members: tuple[tuple[str, str | None, bytes], ...] = ()
    skip_assignment: bool = False


class MemberIdentity(NamedTuple):
    """A member as it calls itself."""

    member: str
    generation: int = -1
    instance: str | None = None


class SyncRequest(NamedTuple):
    """`protocol_type`, `protocol`: where the client tells them. `assignments`: the leader's."""

    identity: MemberIdentity
    protocol_type: str | None
    protocol: str | None
    assignments: tuple[tuple[str, bytes], ...]


class SyncResult(NamedTuple):
    error: Code
    protocol_type: str | None = None
    protocol: str | None = None
    assignment: bytes = b""
