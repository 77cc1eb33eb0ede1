"""Asks a secured node for the addresses of its listeners, which it reveals only to a user who has signed in.

The answer has the `key=value` lines of the four-letter word `conf`. It is read from a znode, in a ZooKeeper session that lasts
for that one request. kazoo is not used, because it would start threads and retry where a caller wants to try the next node.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress
from typing import IO, TYPE_CHECKING, Final

from loggos.base.task_identity import rejection_in_task

if TYPE_CHECKING:
    from loggos.security.profile import Profile

LISTENERS: Final = b"/zookeeper/config/listeners"
_SESSION_TIMEOUT_MS: Final = 10_000
_FRAME_BYTES_MAX: Final = 64 << 10  # the answer has a few hundred bytes
_AUTH_XID: Final = -4
_AUTH, _GET_DATA, _CLOSE_SESSION = 100, 4, -11
_AUTH_FAILED: Final = -115
_REPLY: Final = struct.Struct(">iqi")  # xid, zxid, error code


class WrongSecretError(PermissionError):
    """Raised when a node rejects the client's user name or secret. All other nodes would reject it too."""


def read_listeners(host: str, port: int, profile: Profile, connect_s: float, timeout_s: float) -> str:
    """Return the `key=value` lines of the node with this ZooKeeper address, or "" if it is not serving at the moment.

    Raises WrongSecretError, ssl.SSLError if the node does not speak TLS or has a foreign certificate, or another OSError.
    """
    from loggos.security.tls_contexts import CLUSTER_SERVER_NAME  # A client of an unsecured cluster starts faster without it.

    with socket.create_connection((host, port), connect_s) as plain:
        plain.settimeout(timeout_s)
        with (
            profile.ssl_context().wrap_socket(plain, server_hostname=CLUSTER_SERVER_NAME) as connection,
            connection.makefile("rb") as replies,
            suppress(EOFError, ConnectionError),
        ):
            connection.sendall(_sized(struct.pack(">iqiq", 0, 0, _SESSION_TIMEOUT_MS, 0) + _sized(bytes(16)) + b"\0"))
            _read_frame(replies)
            credentials = _sized(b"digest") + _sized(f"{profile.user}:{profile.secret}".encode())
            connection.sendall(_sized(struct.pack(">iii", _AUTH_XID, _AUTH, 0) + credentials))
            if _REPLY.unpack_from(_read_frame(replies))[2] == _AUTH_FAILED:
                reason = f"the cluster rejects the user {profile.user} or its secret"
                advice = "check the profile, or ask for `loggos user rotate`"
                raise WrongSecretError(errno.EACCES, rejection_in_task() or f"{reason}: {advice}")
            request = _sized(struct.pack(">ii", 1, _GET_DATA) + _sized(LISTENERS) + b"\0")
            connection.sendall(request + _sized(struct.pack(">ii", 2, _CLOSE_SESSION)))
            reply = _read_frame(replies)
            if code := _REPLY.unpack_from(reply)[2]:
                raise OSError(errno.EPROTO, f"reading {LISTENERS.decode()} failed with ZooKeeper's error {code}")
            with suppress(EOFError, OSError):
                _read_frame(replies)  # Closing with unread input could reset the connection before the session has ended.
            size = int.from_bytes(reply[_REPLY.size : _REPLY.size + 4])
            return reply[_REPLY.size + 4 :][:size].decode(errors="replace")
    return ""


def _sized(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def _read_frame(replies: IO[bytes]) -> bytes:
    """Read one length-prefixed ZooKeeper message from the stream `replies`, and return it without the prefix.

    Raises EOFError if the server has closed the connection, and OSError if the length is not that of a valid reply.
    """
    if len(head := replies.read(4)) < 4:
        raise EOFError
    if not _REPLY.size <= (size := int.from_bytes(head)) <= _FRAME_BYTES_MAX:
        raise OSError(errno.EPROTO, "the port does not speak the ZooKeeper protocol")
    if len(frame := replies.read(size)) < size:
        raise EOFError
    return frame
