"""The log commands of the coordination service, their encoding, and the outcome of applying them.

A command is one entry of the replicated log, and its first byte is its kind. REQUESTS is the most frequent kind. It carries
consecutive write requests of one session as the client's own frames, verbatim (int32 length, xid, opcode, body; see
zookeeper/codec.py). So the server only copies bytes, and every node parses them once, when it applies them. Integers are
big-endian. The layouts are:

    REQUESTS  kind u8, session i64, generation i64, first sequence i64, count u32, then `count` frames
    ATTACH    kind u8, session i64 (0: a new one), node u8, nonce i64, timeout_ms i32, password 16 bytes, address length u8,
              address (ASCII ip)
    EXPIRE    kind u8, count u32, then (session i64, last_seen index i64) each
    REAP      kind u8, count u32, then (pzxid i64, path length u16, path) each: containers, TTL znodes or lock placeholders
    BIND      kind u8, czxid i64, path length u16, path, then the holder; from feature level 4 on (lock_binding.py)

ATTACH opens a session, or moves it to another connection. `generation` counts the connections of a session. `sequence` counts its
operations within one generation, from 1 (docs/internals/safety-rules.md, rule 11). The server rewrites an auth request (opcode
100) before proposing it, so the log holds an id (scheme, "user:hash") and never the user's password.

This module is pure: it uses no clock and no I/O.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

import msgspec

from loggos.base.errors import FrameError
from loggos.base.events import LockBound
from loggos.base.ids import Index, NodeId, SessionId
from loggos.coordination.acl import OPEN_ACL, AclList

MACHINE_ID: Final = 1

REQUESTS: Final = 1
ATTACH: Final = 2
EXPIRE: Final = 3
REAP: Final = 4
BIND: Final = 5
BIND_LEVEL: Final = 4
TTL_LEVEL: Final = 5
ZOOKEEPER_39_LEVEL: Final = 4  # from this feature level on, a multi behaves as in ZooKeeper 3.9; below it, as in 3.8

REQUESTS_HEADER: Final = struct.Struct(">BqqqI")
ATTACH_HEADER: Final = struct.Struct(">BqBqi16sB")
EXPIRE_HEADER: Final = struct.Struct(">BI")
EXPIRE_ITEM: Final = struct.Struct(">qq")
REAP_HEADER: Final = struct.Struct(">BI")
REAP_ITEM: Final = struct.Struct(">qH")
BIND_HEADER: Final = struct.Struct(">BqH")

_INT32: Final = struct.Struct(">i")

NO_SESSION: Final = SessionId(0)

# The kinds of tree event. The values are the watch event types of the wire protocol.
CREATED: Final = 1
DELETED: Final = 2
CHANGED: Final = 3


class TreeEvent(msgspec.Struct, frozen=True, gc=False):
    """A record that one znode was created, deleted or changed, from which the watch notifications are derived."""

    position: int  # the operation of the command that caused it, whose reply must follow the event
    kind: int
    path: bytes
    index: int  # the zxid of the change
    acl: AclList = OPEN_ACL  # the znode's ACL; a watcher without READ permission is not notified
    parent_acl: AclList = OPEN_ACL  # for CREATED and DELETED: the parent's ACL, for its child watches
    czxid: int = 0  # for DELETED: the czxid of the deleted znode


class Attached(NamedTuple):
    """The result of an ATTACH command, which opens a session or resumes one on another connection.

    `session` is 0 if the session is unknown or expired, or if the password is wrong.
    """

    node: NodeId
    nonce: int
    session: SessionId
    generation: int
    timeout_ms: int
    password: bytes
    is_new: bool


class Outcome:
    """The result of applying one log command, which may contain several client operations.

    `codes` has one ZooKeeper error code per operation (0 for success), and each operation consumed one zxid. `marks` has one
    number per operation that summarises its result, such as a checksum of the reply; nodes compare these numbers to detect that
    their states have diverged. Every node creates an outcome for every client command, so the class is kept minimal.
    """

    __slots__ = (
        "attached", "codes", "ended", "events", "first_sequence", "generation", "limit", "marks", "refused", "replies", "session",
    )  # fmt: skip

    def __init__(
        self,
        codes: list[int],
        session: SessionId = NO_SESSION,
        generation: int = 0,
        first_sequence: int = 0,
        *,
        refused: int = 0,
        attached: Attached | None = None,
    ) -> None:
        self.codes = codes
        self.marks = codes  # replaced if the operations have more to compare than their codes
        self.session = session  # for REQUESTS and ATTACH
        self.generation = generation
        self.first_sequence = first_sequence  # for REQUESTS: the first operation applied (duplicates are skipped)
        # The error code if nothing was applied: -118 for another generation or a gap in the sequence, -112 for an unknown
        # session, -5 for a malformed command, -6 for an unknown one.
        self.refused = refused
        self.attached = attached
        self.events: list[TreeEvent] | tuple[()] = ()
        self.ended: list[SessionId] | tuple[()] = ()  # sessions that this command closed or expired
        # For REQUESTS applied with answer=True: one whole reply frame per operation, in order.
        self.replies: list[bytes] | None = None
        self.limit = ""  # describes the Loggos limit that rejected an operation, for the log; the client only gets a code


class ExpireItem(NamedTuple):
    """An entry of an EXPIRE log command: one timed-out session that the leader proposes to end."""

    session: SessionId
    last_seen: Index  # the session's last applied index as the leader saw it; expiry fails if it has changed (safety rule 13)


class ReapItem(NamedTuple):
    """An entry of a REAP log command: one znode that the leader proposes to delete.

    For a TTL znode, `pzxid` is the later of its pzxid and its mzxid.
    """

    path: bytes
    pzxid: int  # as the leader saw it; the container stays if it has had a child since, even a deleted one


def encode_requests(session: SessionId, generation: int, first_sequence: int, frames: list[bytes]) -> bytes:
    """Encode a REQUESTS log command, which carries consecutive write requests of one session, from a list of their frames."""
    return REQUESTS_HEADER.pack(REQUESTS, session, generation, first_sequence, len(frames)) + b"".join(frames)


def encode_request_chunks(session: SessionId, generation: int, first_sequence: int, count: int, chunks: list[bytes]) -> bytes:
    """Encode a REQUESTS log command (a session's writes) from `chunks` of client input that hold `count` request frames."""
    return b"".join((REQUESTS_HEADER.pack(REQUESTS, session, generation, first_sequence, count), *chunks))


def encode_single_request(session: SessionId, generation: int, sequence: int, frame: bytes) -> bytes:
    """Encode a REQUESTS log command that carries a single write request of a session."""
    return REQUESTS_HEADER.pack(REQUESTS, session, generation, sequence, 1) + frame


def encode_attach(session: SessionId, node: NodeId, nonce: int, timeout_ms: int, password: bytes, address: str) -> bytes:
    """Encode an ATTACH log command, which opens a session (`session` is 0) or resumes one on another connection.

    `password` is the one that the client presented, or 16 random bytes for a new session.
    """
    ip = address.encode("ascii", "replace")[:255]
    return ATTACH_HEADER.pack(ATTACH, session, node, nonce, timeout_ms, password, len(ip)) + ip


def skip_frames(command: bytes, at: int, count: int) -> int:
    """Return the offset in `command` after `count` request frames that start at offset `at`.

    If one of the frames is malformed, return the length of the command.
    """
    for _ in range(count):
        length = _INT32.unpack_from(command, at)[0] if at + 4 <= len(command) else -1
        if length < 0:
            return len(command)
        at += 4 + length
    return at


def encode_expire(items: list[ExpireItem]) -> bytes:
    """Encode an EXPIRE log command, which ends the listed sessions because they have timed out."""
    return EXPIRE_HEADER.pack(EXPIRE, len(items)) + b"".join([EXPIRE_ITEM.pack(*item) for item in items])


def encode_reap(items: list[ReapItem]) -> bytes:
    """Encode a REAP log command, which deletes the listed empty container znodes."""
    parts = [REAP_ITEM.pack(item.pzxid, len(item.path)) + item.path for item in items]
    return REAP_HEADER.pack(REAP, len(items)) + b"".join(parts)


def decode_reap(command: bytes) -> list[ReapItem]:
    """Return the empty container znodes that a REAP log command deletes. Raises FrameError if the command is truncated."""
    try:
        _, count = REAP_HEADER.unpack_from(command)
        at = REAP_HEADER.size
        items = []
        for _ in range(count):
            pzxid, length = REAP_ITEM.unpack_from(command, at)
            at += REAP_ITEM.size + length
            items.append(ReapItem(command[at - length : at], pzxid))
    except struct.error as error:
        raise FrameError(f"truncated REAP command: {error}") from error
    if at > len(command):
        raise FrameError(f"truncated REAP command: its last path lacks {at - len(command)} bytes")
    return items


def encode_bind(path: bytes, czxid: int, holder: bytes) -> bytes:
    """Encode a BIND log command, which ties another service's work, such as file writes, to a held lock.

    The lock is identified by its znode's `path` and `czxid`. `holder` names the work, and only the proposing service interprets
    it.
    """
    return BIND_HEADER.pack(BIND, czxid, len(path)) + path + holder


def decode_bind(command: bytes) -> LockBound:
    """Decode a BIND log command, which ties another service's work to a held lock, into the event that announces this.

    Raises FrameError if the command is truncated.
    """
    at = BIND_HEADER.size
    if len(command) < at or len(command) < at + BIND_HEADER.unpack_from(command)[2]:
        raise FrameError(f"truncated BIND command of {len(command)} bytes")
    _, czxid, length = BIND_HEADER.unpack_from(command)
    return LockBound(command[at : at + length], czxid, command[at + length :])
