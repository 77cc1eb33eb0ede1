"""How a connection to Redis begins, for the relay. TLS has no preamble there, and the replies do not depend on it."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from typing import Final

_GREETING_BYTES_MAX: Final = 4_096
_TLS_HANDSHAKE: Final = b"\x16"  # the type of a first record (RFC 8446, section 5.1), with which no command begins


async def read_greeting(client: socket.socket) -> bytes:
    """Return a client's first bytes. Raises OSError if it has left."""
    greeting = await asyncio.get_running_loop().sock_recv(client, _GREETING_BYTES_MAX)
    if not greeting:
        raise ConnectionError("the client has closed the connection")
    return greeting


def starts_tls(greeting: bytes) -> bool:
    """Return whether the client has begun a TLS handshake."""
    return greeting.startswith(_TLS_HANDSHAKE)


async def request_tls(server: socket.socket) -> None:
    """Do nothing, because a secured Redis expects the handshake at once."""


def reply_filter() -> Callable[[bytes], bytes]:
    """Return a function that changes nothing."""
    return bytes
