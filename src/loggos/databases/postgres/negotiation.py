"""How a connection to PostgreSQL begins, for the relay.

The messages are those of the chapter "Frontend/Backend Protocol" in PostgreSQL's manual.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import Callable
from typing import Final

SSL_REQUEST: Final = struct.pack("!II", 8, 80877103)
GSSENC_REQUEST: Final = struct.pack("!II", 8, 80877104)
_TLS_HANDSHAKE: Final = b"\x16"  # with which a client begins under `sslnegotiation=direct`
_HEAD: Final = struct.Struct("!cI")  # a reply's type, and its length without the type
_TYPE_BYTES: Final = 1
_LENGTH_BYTES: Final = 4
_NEGOTIATE_PROTOCOL_VERSION: Final = b"v"
_AUTHENTICATION: Final = b"R"
_SASL: Final = struct.pack("!I", 10)  # begins AuthenticationSASL, and the names of the mechanisms follow
_WITH_CHANNEL_BINDING: Final = b"SCRAM-SHA-256-PLUS\0"


async def read_greeting(client: socket.socket) -> bytes:
    """Return the length and the code of a client's first message. Raises OSError if it has left.

    GSSAPI is declined here. After the server's refusal, the client could continue on that connection without TLS.
    """
    greeting = await _read_exactly(client, len(SSL_REQUEST))
    if greeting != GSSENC_REQUEST:
        return greeting
    await asyncio.get_running_loop().sock_sendall(client, b"N")
    return await _read_exactly(client, len(SSL_REQUEST))


def starts_tls(greeting: bytes) -> bool:
    """Return whether the client asks for TLS, or has begun the handshake."""
    return greeting == SSL_REQUEST or greeting.startswith(_TLS_HANDSHAKE)


async def request_tls(server: socket.socket) -> None:
    """Make a server expect a TLS handshake. Raises OSError."""
    await asyncio.get_running_loop().sock_sendall(server, SSL_REQUEST)
    if await _read_exactly(server, 1) != b"S":  # whatever follows goes into the handshake, and never to the client
        raise ConnectionError("it has refused TLS")


def reply_filter() -> Callable[[bytes], bytes]:
    """Return a function that withdraws the server's offer of channel binding, which libpq rejects without TLS."""
    return _Authentication().without_channel_binding


class _Authentication:
    """Holds back a server's first messages until its request for authentication is complete."""

    def __init__(self) -> None:
        self._held = b""
        self._is_over = False

    def without_channel_binding(self, received: bytes) -> bytes:
        if self._is_over:
            return received
        self._held += received
        passed = b""
        while not self._is_over:
            message = self._take_message()
            if message is None:
                break
            kind, body = message
            if kind == _AUTHENTICATION and body.startswith(_SASL):
                body = body.replace(_WITH_CHANNEL_BINDING, b"")
            passed += _HEAD.pack(kind, _LENGTH_BYTES + len(body)) + body
            self._is_over = kind != _NEGOTIATE_PROTOCOL_VERSION
        return passed + self._held if self._is_over else passed

    def _take_message(self) -> tuple[bytes, bytes] | None:
        """Remove the first message from the held bytes, and return its type and its body, or None if it is incomplete."""
        if len(self._held) < _HEAD.size:
            return None
        kind, length = _HEAD.unpack_from(self._held)
        end = _TYPE_BYTES + length
        if len(self._held) < end:
            return None
        body = self._held[_HEAD.size : end]
        self._held = self._held[end:]
        return kind, body


async def _read_exactly(peer: socket.socket, size: int) -> bytes:
    received = b""
    while len(received) < size:
        piece = await asyncio.get_running_loop().sock_recv(peer, size - len(received))
        if not piece:
            raise ConnectionError("it has closed the connection")
        received += piece
    return received
