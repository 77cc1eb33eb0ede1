"""Asks a node for the addresses of its listeners.

The ZooKeeper port lists them as the `key=value` lines of the four-letter word `conf`. A secured node reveals them only to a user
who has signed in, so they are read from a znode, in a session that lasts for that one request. kazoo is not used, because it
would start threads and retry where a caller wants to try the next node. The other client ports name the ZooKeeper port.
"""

from __future__ import annotations

import errno
import re
import socket
import struct
from contextlib import suppress
from typing import IO, TYPE_CHECKING, Final

from loggos.base.addresses import join_address, split_address
from loggos.base.errors import ConfigError
from loggos.base.task_identity import rejection_in_task
from loggos.protocols.port_query import QUERY, parse_answer
from loggos.security.profile_sockets import open_socket
from loggos.security.tls_errors import NEEDS_PROFILE, TLS_ALERT

if TYPE_CHECKING:
    from loggos.security.profile import Profile

LISTENERS: Final = b"/zookeeper/config/listeners"
TIMEOUT_S: Final = 5.0  # longer than the delay with which a node rejects a wrong secret
_QUICK_TIMEOUT_S: Final = 0.5  # an HTTP port never answers `conf`, so every command that names one waits this long
ZOOKEEPER_PORT: Final = 2181
_URL: Final = re.compile(r"https?://([^/@]+:\d+)(?:/.*)?")
_SESSION_TIMEOUT_MS: Final = 10_000
_FRAME_BYTES_MAX: Final = 64 << 10  # the answer has a few hundred bytes
_AUTH_XID: Final = -4
_AUTH, _GET_DATA, _CLOSE_SESSION = 100, 4, -11
_AUTH_FAILED: Final = -115
_REPLY: Final = struct.Struct(">iqi")  # xid, zxid, error code


class NeedsProfileError(PermissionError):
    """Raised when a client without a profile reaches a secured node."""


class WrongSecretError(PermissionError):
    """Raised when a node rejects the client's user name or secret. All other nodes would reject it too."""


def split_endpoint(address: str, default_port: int = ZOOKEEPER_PORT) -> tuple[str, int]:
    """Return the host and port of "HOST[:PORT]". An IPv6 host may lack its brackets. Raises ConfigError."""
    has_port = ":" in address and not address.endswith("]") and not address.rpartition(":")[0].endswith(":")
    whole = address if has_port else f"{address}:"
    with suppress(ValueError):
        host, number = split_address(f"{whole}{default_port}" if whole.endswith(":") else whole)
        if re.fullmatch(r"[\w.:%-]+", host) and host.encode("idna") and 0 < number < 1 << 16:
            return host, number
    raise ConfigError(f"the address {address!r} is not host:port: write for example 127.0.0.1:{default_port}")


def split_cluster(cluster: str) -> list[tuple[str, int]]:
    """Return the hosts and ports of "HOST[:PORT][,…][/CHROOT]". Raises ConfigError if it is not of that form."""
    parts = [part.strip() for part in cluster.partition("/")[0].split(",") if part.strip()]
    if not parts or "://" in cluster:  # a scheme would be taken for a host, and the rest for a chroot
        raise ConfigError(f"the address {cluster!r} is not host:port: write for example 127.0.0.1:{ZOOKEEPER_PORT}")
    return [split_endpoint(part) for part in parts]


def zookeeper_addresses(cluster: str, profile: Profile | None) -> str:
    """Return `cluster` with each Kafka, WebHDFS, admin, fleet or console port replaced by its node's ZooKeeper port.

    An address that is invalid or does not answer stays as it is, so that the caller's own connection reports why.
    The URL of an HTTP port stands for its host and port: its path is a page, and not a chroot. Raises ConfigError.
    """
    if cluster.startswith("https://") and profile is None:
        raise ConfigError(f"cannot use the address {cluster}: {NEEDS_PROFILE}")
    url = _URL.fullmatch(cluster)
    addresses = url[1] if url else cluster
    try:
        nodes = split_cluster(addresses)
    except ConfigError:
        return cluster
    if any(port == ZOOKEEPER_PORT or (profile and join_address(host, port) in profile.cluster) for host, port in nodes):
        return cluster
    for host, port in nodes:
        with suppress(OSError):
            response = ask(host, port, profile, b"conf", _QUICK_TIMEOUT_S, _QUICK_TIMEOUT_S)
            if is_zookeeper(response):
                return cluster
            if response.startswith(TLS_ALERT):
                return addresses
    found = [(host, _ask_zookeeper_port(host, port, profile) or port) for host, port in nodes]
    _, slash, chroot = addresses.partition("/")
    return addresses if found == nodes else ",".join(join_address(*each) for each in found) + slash + chroot


def _ask_zookeeper_port(host: str, port: int, profile: Profile | None) -> int:
    try:
        found = parse_answer(ask(host, port, profile, QUERY, _QUICK_TIMEOUT_S, TIMEOUT_S))
    except OSError:
        return 0
    # If `port` is forwarded, as by `ssh -L` or `docker -p`, then `found` may be the port of another cluster on this host.
    with suppress(OSError):  # the caller's own connection reports it
        settings = read_settings(host, found, profile) if found else None
        if settings:
            ports = {settings.get(name, "").rpartition(":")[2] for name in ("kafka", "webhdfs", "fleet", "consolePort", "ui")}
            return found if str(port) in ports else 0
    return found


def is_zookeeper(response: bytes) -> bool:
    """Return whether this is a response of Loggos or Apache ZooKeeper to `conf`, even a refusal."""
    return any(mark in response for mark in (b"clientPort=", b"not currently serving requests", b"whitelist"))


def serves_zookeeper(address: str) -> bool:
    """Return whether a server without TLS has this ZooKeeper address, or one that hangs may have it."""
    try:
        return is_zookeeper(ask(*split_address(address), None, b"conf", TIMEOUT_S, TIMEOUT_S))
    except OSError as error:
        return isinstance(error, TimeoutError)


def connect(host: str, port: int, profile: Profile | None, connect_s: float, timeout_s: float) -> socket.socket:
    """Connect to a port of a node, with TLS if there is a profile. Raises OSError."""
    connection = open_socket(profile, (host, port), connect_s)
    connection.settimeout(timeout_s)
    if profile is None:
        return connection
    from loggos.security.tls_contexts import CLUSTER_SERVER_NAME  # A client of an unsecured cluster starts faster without it.

    return profile.ssl_context().wrap_socket(connection, server_hostname=CLUSTER_SERVER_NAME)


def ask(host: str, port: int, profile: Profile | None, request: bytes, connect_s: float, timeout_s: float) -> bytes:
    """Return the response to a request after which the server hangs up, such as a four-letter word. Raises OSError."""
    with connect(host, port, profile, connect_s, timeout_s) as connection, connection.makefile("rb") as replies:
        connection.sendall(request)
        return replies.read(_FRAME_BYTES_MAX)


def parse_settings(text: str) -> dict[str, str]:
    """Return the values in a node's `key=value` lines."""
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line)


def read_settings(host: str, port: int, profile: Profile | None) -> dict[str, str]:
    """Return the settings, such as "kafka", of the node with this ZooKeeper address. Raises OSError with the reason."""
    return parse_settings(read_listeners(host, port, profile))


def read_listeners(
    host: str, port: int, profile: Profile | None, connect_s: float = TIMEOUT_S, timeout_s: float = TIMEOUT_S
) -> str:
    """Return the `key=value` lines of the node with this ZooKeeper address. There are none while it is not serving.

    Raises WrongSecretError, ssl.SSLError if the node does not speak TLS or has a foreign certificate, or another OSError.
    """
    if profile is None:
        response = ask(host, port, None, b"conf", connect_s, timeout_s)
        if response.startswith(TLS_ALERT):
            raise NeedsProfileError(errno.EACCES, NEEDS_PROFILE)
        return response.decode(errors="replace")
    with (
        connect(host, port, profile, connect_s, timeout_s) as connection,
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
    head = replies.read(4)
    if len(head) < 4:
        raise EOFError
    size = int.from_bytes(head)
    if not _REPLY.size <= size <= _FRAME_BYTES_MAX:
        raise OSError(errno.EPROTO, "the port does not speak the ZooKeeper protocol")
    frame = replies.read(size)
    if len(frame) < size:
        raise EOFError
    return frame
