"""ZooKeeper's wire format: constants, jute primitives and frames. This module does no I/O.

- A decoder returns a value or raises FrameError; only `frame_length` can also ask for more bytes. Nothing is truncated silently.
  Every length is checked against the available bytes before anything is allocated, so the cost is linear in the bytes received.
- Null (length -1) decodes to empty, because kazoo writes null for an empty string. Only a znode's data keeps the difference.
- Bytes after a record's last field are ignored, as in ZooKeeper.
- Strings stay bytes. Paths are validated by coordination/paths.py.

The format follows zookeeper.jute, ZooDefs.java and KeeperException.java of Apache ZooKeeper 3.9.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from loggos.base.errors import FrameError
from loggos.base.limits import JUTE_FRAME_BYTES_MAX

Buffer = bytes | bytearray | memoryview

# --- opcodes -------------------------------------------------------------------------------------------------------------
OP_NOTIFICATION: Final = 0
OP_CREATE: Final = 1
OP_DELETE: Final = 2
OP_EXISTS: Final = 3
OP_GET_DATA: Final = 4
OP_SET_DATA: Final = 5
OP_GET_ACL: Final = 6
OP_SET_ACL: Final = 7
OP_GET_CHILDREN: Final = 8
OP_SYNC: Final = 9
OP_PING: Final = 11
OP_GET_CHILDREN2: Final = 12
OP_CHECK: Final = 13
OP_MULTI: Final = 14
OP_CREATE2: Final = 15
OP_RECONFIG: Final = 16
OP_CHECK_WATCHES: Final = 17
OP_REMOVE_WATCHES: Final = 18
OP_CREATE_CONTAINER: Final = 19
OP_DELETE_CONTAINER: Final = 20
OP_CREATE_TTL: Final = 21
OP_MULTI_READ: Final = 22
OP_AUTH: Final = 100
OP_SET_WATCHES: Final = 101
OP_SASL: Final = 102
OP_GET_EPHEMERALS: Final = 103
OP_GET_ALL_CHILDREN_NUMBER: Final = 104
OP_SET_WATCHES2: Final = 105
OP_ADD_WATCH: Final = 106
OP_WHO_AM_I: Final = 107
OP_CREATE_SESSION: Final = -10
OP_CLOSE_SESSION: Final = -11
FORCED_CLOSE: Final = 1  # the body (i32) of a closeSession that a server proposes; that of a client has no body
OP_ERROR: Final = -1

# The requests that go through the log. The server answers all others locally.
WRITE_OPS: Final = frozenset(
    (
        *(OP_CREATE, OP_CREATE2, OP_CREATE_CONTAINER, OP_CREATE_TTL),
        *(OP_DELETE, OP_SET_DATA, OP_SET_ACL, OP_CHECK, OP_MULTI, OP_AUTH, OP_CLOSE_SESSION),
    )
)

# BATCHED_WRITES are those that clients pipeline in large numbers. LOW_SPACE_WRITES are accepted even when the node is out of
# space: a delete frees space, and the holder of a lock must always be able to release it.
BATCHED_WRITES: Final = WRITE_OPS - {OP_AUTH, OP_CLOSE_SESSION}
LOW_SPACE_WRITES: Final = frozenset((OP_DELETE, OP_CHECK))

# --- reserved xids --------------------------------------------------------------------------------------------------------------
XID_EVENT: Final = -1
XID_PING: Final = -2
XID_AUTH: Final = -4
XID_SET_WATCHES: Final = -8

# --- error codes -----------------------------------------------------------------------------------------------------------
OK: Final = 0
RUNTIME_INCONSISTENCY: Final = -2
CONNECTION_LOSS: Final = -4
MARSHALLING_ERROR: Final = -5
UNIMPLEMENTED: Final = -6
OPERATION_TIMEOUT: Final = -7
BAD_ARGUMENTS: Final = -8
UNKNOWN_SESSION: Final = -12
NO_NODE: Final = -101
NO_AUTH: Final = -102
BAD_VERSION: Final = -103
NO_CHILDREN_FOR_EPHEMERALS: Final = -108
NODE_EXISTS: Final = -110
NOT_EMPTY: Final = -111
SESSION_EXPIRED: Final = -112
INVALID_ACL: Final = -114
AUTH_FAILED: Final = -115
SESSION_MOVED: Final = -118
NOT_READ_ONLY: Final = -119
NO_WATCHER: Final = -121
REQUEST_TIMEOUT: Final = -122
RECONFIG_DISABLED: Final = -123
SESSION_CLOSED_REQUIRE_SASL_AUTH: Final = -124
QUOTA_EXCEEDED: Final = -125

# --- watch events ------------------------------------------------------------------------------------------------------------
EVENT_CREATED: Final = 1
EVENT_DELETED: Final = 2
EVENT_DATA_CHANGED: Final = 3
EVENT_CHILDREN_CHANGED: Final = 4
STATE_SYNC_CONNECTED: Final = 3

# --- permissions and create flags --------------------------------------------------------------------------------------------
PERM_READ: Final = 1
PERM_WRITE: Final = 2
PERM_CREATE: Final = 4
PERM_DELETE: Final = 8
PERM_ADMIN: Final = 16
PERM_ALL: Final = 31

FLAG_EPHEMERAL: Final = 1
FLAG_SEQUENTIAL: Final = 2
FLAG_CONTAINER: Final = 4  # only has an effect inside a multi; in a single request the opcode decides

# --- layouts -----------------------------------------------------------------------------------------------------------------
INT32: Final = struct.Struct(">i")
INT64: Final = struct.Struct(">q")
REQUEST_HEAD: Final = struct.Struct(">iii")  # frame length, xid, opcode
REPLY_HEAD: Final = struct.Struct(">iiqi")  # frame length, xid, zxid, error
REPLY_HEAD_BYTES: Final = 16  # excludes the frame's length prefix
STAT: Final = struct.Struct(">qqqqiiiqiiq")  # czxid mzxid ctime mtime version cversion aversion owner data_length children pzxid
REPLY_STAT: Final = struct.Struct(">iiqi" + "qqqqiiiqiiq")  # a whole reply frame whose body is one Stat
MULTI_HEADER: Final = struct.Struct(">i?i")  # opcode, done, error
MULTI_END: Final = MULTI_HEADER.pack(-1, True, -1)
CONNECT_REPLY: Final = struct.Struct(">iiiqi16s")  # frame length, protocol version, timeout, session, 16, password
EVENT_HEAD: Final = struct.Struct(">iiqiiii")  # reply head, then event type, state, path length

PASSWORD_BYTES: Final = 16


class Acl(NamedTuple):
    """One entry of an access control list: the PERM_* bits granted to `scheme`:`id`."""

    perms: int
    scheme: bytes
    id: bytes


class ConnectRequest(NamedTuple):
    """The first frame of a connection. `read_only` is None for an old client, whose reply must then omit the flag too."""

    last_zxid_seen: int
    timeout_ms: int
    session: int
    password: bytes
    read_only: bool | None


# --- frames ------------------------------------------------------------------------------------------------------------------


def frame_length(buffer: Buffer, at: int = 0, length_max: int = JUTE_FRAME_BYTES_MAX) -> int | None:
    """Return the size of the frame at `at`, including its 4-byte length prefix, or None if the prefix is incomplete.

    The frame itself may still be incomplete. Raises FrameError if the length is negative or above `length_max`.
    """
    if len(buffer) - at < 4:
        return None
    length: int = INT32.unpack_from(buffer, at)[0]
    if not 0 <= length <= length_max:
        raise FrameError(f"invalid frame length: {length} bytes; at most {length_max} are allowed (jute.maxbuffer)")
    return 4 + length


class Reader:
    """Reads consecutive jute values from `data[at:end]`. It returns copies, and raises FrameError if a value does not fit."""

    __slots__ = ("_data", "_end", "at")

    def __init__(self, data: Buffer, at: int = 0, end: int | None = None) -> None:
        self._data = data
        self._end = len(data) if end is None else min(end, len(data))
        self.at = at

    def _take(self, size_bytes: int) -> int:
        at = self.at
        if not 0 <= size_bytes <= self._end - at:
            raise FrameError(f"cannot read {size_bytes} bytes at offset {at}: only {self._end - at} are left")
        self.at = at + size_bytes
        return at

    @property
    def remaining(self) -> int:
        """The number of unread bytes."""
        return self._end - self.at

    def int32(self) -> int:
        """Read a signed 32-bit integer."""
        value: int = INT32.unpack_from(self._data, self._take(4))[0]
        return value

    def int64(self) -> int:
        """Read a signed 64-bit integer."""
        value: int = INT64.unpack_from(self._data, self._take(8))[0]
        return value

    def boolean(self) -> bool:
        """Read a one-byte boolean."""
        return self._data[self._take(1)] != 0

    def nullable(self) -> bytes | None:
        """Read a jute buffer, returning None for null. This is for a znode's data, where null differs from empty."""
        at = self.at
        data = self.buffer()
        return data if data or INT32.unpack_from(self._data, at)[0] == 0 else None

    def buffer(self) -> bytes:
        """Read a buffer or a ustring, returning empty bytes for null."""
        at = self.at + 4
        left = self._end - at
        if left < 0:
            raise FrameError(f"cannot read a length at offset {self.at}: only {left + 4} bytes are left")
        size: int = INT32.unpack_from(self._data, at - 4)[0]
        if not 0 <= size <= left:
            if size != -1:
                raise FrameError(f"cannot read {size} bytes at offset {at}: only {left} are left")
            size = 0
        self.at = at + size
        return bytes(self._data[at : at + size])

    def skip(self, expected: bytes) -> bool:
        """Skip `expected` and return True if exactly these bytes come next."""
        end = self.at + len(expected)
        if end > self._end or self._data[self.at : end] != expected:
            return False
        self.at = end
        return True

    def vector(self, item_bytes_min: int) -> int:
        """Read the item count of a jute vector whose items take at least `item_bytes_min` bytes each.

        The count is checked against the remaining bytes, so a false count cannot cause a large allocation.
        """
        count = self.int32()
        if count == -1:
            return 0
        if count < 0 or count * item_bytes_min > self._end - self.at:
            raise FrameError(f"cannot read {count} vector items at offset {self.at}: only {self._end - self.at} bytes are left")
        return count

    def strings(self) -> list[bytes]:
        """Read a vector of ustrings."""
        return [self.buffer() for _ in range(self.vector(4))]

    def acl(self) -> tuple[Acl, ...]:
        """Read a vector of ACL entries."""
        return tuple([Acl(self.int32(), self.buffer(), self.buffer()) for _ in range(self.vector(12))])


def read_connect(payload: Buffer) -> ConnectRequest:
    """Decode a connect request from the first frame, without its length prefix. Raises FrameError if it is malformed."""
    reader = Reader(payload)
    reader.int32()  # protocol version: always 0
    last_zxid_seen, timeout_ms, session, password = reader.int64(), reader.int32(), reader.int64(), reader.buffer()
    read_only = reader.boolean() if reader.remaining else None
    if len(password) > PASSWORD_BYTES:
        raise FrameError(f"the session password has {len(password)} bytes, expected {PASSWORD_BYTES}")
    return ConnectRequest(last_zxid_seen, timeout_ms, session, password.ljust(PASSWORD_BYTES, b"\0"), read_only)


# --- encoding ----------------------------------------------------------------------------------------------------------------


def encode_buffer(value: bytes) -> bytes:
    """Encode a buffer or a ustring."""
    return INT32.pack(len(value)) + value


def encode_strings(values: Iterable[bytes]) -> bytes:
    """Encode a vector of ustrings."""
    pack = INT32.pack
    parts = [b""]
    for value in values:
        parts.append(pack(len(value)))
        parts.append(value)
    parts[0] = pack(len(parts) // 2)
    return b"".join(parts)


def encode_acl(acl: Sequence[Acl]) -> bytes:
    """Encode a vector of ACL entries."""
    parts = [INT32.pack(len(acl))]
    for perms, scheme, identity in acl:
        parts.append(INT32.pack(perms) + encode_buffer(scheme) + encode_buffer(identity))
    return b"".join(parts)


def encode_reply(xid: int, zxid: int, error: int, body: bytes = b"") -> bytes:
    """Encode a whole reply frame. Pass `body` only if `error` is 0."""
    return REPLY_HEAD.pack(REPLY_HEAD_BYTES + len(body), xid, zxid, error) + body


def encode_failed_multi(count: int, position: int, error: int) -> list[bytes]:
    """Encode the result of each of a multi's `count` operations, after the one at `position` has failed with `error`."""
    codes = [OK] * position + [error] + [RUNTIME_INCONSISTENCY] * (count - position - 1)
    return [MULTI_HEADER.pack(OP_ERROR, False, code) + INT32.pack(code) for code in codes]


def encode_event(kind: int, path: bytes, zxid: int, state: int = STATE_SYNC_CONNECTED) -> bytes:
    """Encode a whole watch event frame."""
    return EVENT_HEAD.pack(28 + len(path), XID_EVENT, zxid, 0, kind, state, len(path)) + path


def encode_connect_reply(timeout_ms: int, session: int, password: bytes, read_only: bool | None) -> bytes:
    """Encode a whole connect reply frame. `read_only=None` omits the flag. A rejection has timeout, session and password zero."""
    tail = b""
    if read_only is not None:
        tail = b"\1" if read_only else b"\0"
    return CONNECT_REPLY.pack(36 + len(tail), 0, timeout_ms, session, PASSWORD_BYTES, password) + tail


def encode_request(xid: int, opcode: int, body: bytes = b"") -> bytes:
    """Encode a whole request frame, as a client sends it."""
    return REQUEST_HEAD.pack(8 + len(body), xid, opcode) + body


def encode_auth(xid: int, scheme: bytes, identity: bytes) -> bytes:
    """Encode an auth request as it is stored in the replicated log: with the authenticated id in place of the client's secret."""
    return encode_request(xid, OP_AUTH, INT32.pack(0) + encode_buffer(scheme) + encode_buffer(identity))
