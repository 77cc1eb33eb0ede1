"""Asks Linux how many connections wait at each listening TCP socket, as sock_diag(7) describes.

/proc/net/tcp has the same numbers, but each read of it walks the kernel's whole table of connections, which takes milliseconds.
"""

from __future__ import annotations

import socket
import struct
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

_NETLINK_SOCK_DIAG: Final = 4
# SOCK_DIAG_BY_FAMILY, the type of the request and of each socket's message. A message of any other type ends the reply.
_BY_FAMILY: Final = 20
_DUMP: Final = 0x301  # NLM_F_REQUEST | NLM_F_DUMP
_LISTEN: Final = 1 << 10  # the bit of TCP_LISTEN in the mask of socket states
_HEADER: Final = struct.Struct("=IHH8x")  # nlmsghdr: length, type and flags
_REQUEST: Final = struct.Struct("=BB2xI48x")  # inet_diag_req_v2: family, protocol and states
_SOCKET: Final = struct.Struct("=4x2s50xI")  # inet_diag_msg: the port in network order, and the accept queue's length
_REPLY_BYTES_MAX: Final = 32 << 10


def waiting_connections() -> Counter[int]:
    """Return the connections that have yet to be accepted, by port. The result is empty on a system that does not report them."""
    waiting: Counter[int] = Counter()
    for family in socket.AF_INET, socket.AF_INET6:
        with suppress(OSError):
            for port, count in _listeners(family):
                waiting[int.from_bytes(port)] += count
    return waiting


def _listeners(family: int) -> Iterator[tuple[bytes, int]]:
    """Yield the port of each listening socket, in network byte order, with its number of waiting connections."""
    if sys.platform != "linux":
        return
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as kernel:
        header = _HEADER.pack(_HEADER.size + _REQUEST.size, _BY_FAMILY, _DUMP)
        kernel.send(header + _REQUEST.pack(family, socket.IPPROTO_TCP, _LISTEN))
        while reply := kernel.recv(_REPLY_BYTES_MAX):
            offset = 0
            while offset < len(reply):
                length, kind, _ = _HEADER.unpack_from(reply, offset)
                if kind != _BY_FAMILY:
                    return
                yield _SOCKET.unpack_from(reply, offset + _HEADER.size)
                offset += (length + 3) & ~3  # Messages are aligned to 4 bytes.
