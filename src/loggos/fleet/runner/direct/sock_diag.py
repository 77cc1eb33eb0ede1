"""Finds and resets other processes' TCP sockets through sock_diag(7). The kernel answers within each call, so none waits."""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final

_NETLINK_SOCK_DIAG: Final = 4
_ERROR, _DONE, _LIST, _DESTROY = 2, 3, 20, 21  # types of messages
_REQUEST, _ACKNOWLEDGE, _DUMP = 0x1, 0x4, 0x300  # their flags
_FILTER, _STORAGES, _MAP, _NESTED = 1, 2, 1, 0x8000  # attributes of a request
_PATH_TO_TAG: Final = (20, 1, 3)  # INET_DIAG_SK_BPF_STORAGES, SK_DIAG_BPF_STORAGE, SK_DIAG_BPF_STORAGE_MAP_VALUE
_PEER_PORT_EQUALS: Final = 12
_STATES: Final = 0xFFF & ~(1 << 6 | 1 << 10)  # all but TIME_WAIT and LISTEN
_HEADER: Final = struct.Struct("IHH8x")
_IDENTITY: Final = slice(4, 52)  # in inet_diag_msg; it has a cookie, so a later socket with the same ports is not hit
_ATTRIBUTES: Final = slice(72, None)


def reset_tagged(storage: int, tag: int, peer_port: int) -> None:
    """Reset the connections to a port that have `tag` in a BPF socket storage. Raises OSError."""
    wanted = _attribute(_FILTER, struct.pack("BBH2xH", _PEER_PORT_EQUALS, 8, 12, peer_port))  # a jump past the end rejects
    wanted += _attribute(_STORAGES | _NESTED, _attribute(_MAP, struct.pack("I", storage)))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, _NETLINK_SOCK_DIAG) as link:
        for family in socket.AF_INET, socket.AF_INET6:
            request = struct.pack("BB2xI", family, socket.IPPROTO_TCP, _STATES)
            for found in _exchange(link, _LIST, _DUMP, request + bytes(48) + wanted):
                value = found[_ATTRIBUTES]
                for kind in _PATH_TO_TAG:
                    value = dict(_split(value, struct.Struct("HH"))).get(kind, b"")
                if value == struct.pack("I", tag):
                    _exchange(link, _DESTROY, _ACKNOWLEDGE, request + found[_IDENTITY])


def _attribute(kind: int, value: bytes) -> bytes:
    return struct.pack("HH", 4 + len(value), kind) + value


def _split(data: bytes, header: struct.Struct) -> Iterator[tuple[int, bytes]]:
    """Yield the type and the content of each message or attribute."""
    while data:
        length, kind, *_ = header.unpack_from(data)
        yield kind & ~_NESTED, data[header.size : length]
        data = data[(length + 3) & ~3 :]


def _exchange(link: socket.socket, request: int, flags: int, body: bytes) -> list[bytes]:
    link.send(_HEADER.pack(_HEADER.size + len(body), request, _REQUEST | flags) + body)
    answers: list[bytes] = []
    while True:
        for kind, answer in _split(link.recv(1 << 16), _HEADER):
            if kind in (_ERROR, _DONE):
                code = -struct.unpack_from("i", answer)[0]
                if code not in (0, errno.ENOENT, errno.ESTALE):  # a socket may have closed meanwhile
                    raise OSError(code, f"cannot reset connections: {os.strerror(code)}")
                return answers
            answers.append(answer)
