"""The TLS session that the relay holds with a database on behalf of a client that uses no TLS (docs/decisions/security.md).

The *relay* is a TCP forwarder on each node, through which local programs reach a database's current primary. The session works on
memory buffers, so that after the handshake the relay reads and writes the sockets as it does for any other connection.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Final

from loggos.fleet.relay.managed_parts import NegotiationPart
from loggos.fleet.specs.bounds import WORKLOADS_MAX

# After this timeout the relay tries again, which is safe because the server has none of the client's bytes yet.
HANDSHAKE_S: Final = 2.0
RECORD_BYTES: Final = 16 << 10  # the most plaintext in one record (RFC 8446, section 5.1)


class TlsSession:
    """The client's end of one TLS connection, which accepts only a certificate from the CA whose PEM text is `authority`.

    `filter_replies` removes from the server's decrypted replies whatever a client without TLS would reject.
    """

    def __init__(self, authority: str, filter_replies: Callable[[bytes], bytes]) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = _trusting(authority).wrap_bio(self._incoming, self._outgoing)
        self._filter_replies = filter_replies

    async def shake_hands(self, server: socket.socket) -> None:
        """Do the handshake on a non-blocking socket. Raises OSError."""
        loop = asyncio.get_running_loop()
        while not self._advance_handshake():
            await loop.sock_sendall(server, self._outgoing.read())
            received = await loop.sock_recv(server, RECORD_BYTES)
            if not received:
                raise ConnectionError("it closed the connection during the handshake")
            self._incoming.write(received)
        await loop.sock_sendall(server, self._outgoing.read())

    def encrypt(self, plaintext: bytes) -> bytes:
        """Return the records for a client's bytes. Raises OSError."""
        while plaintext:
            plaintext = plaintext[self._tls.write(plaintext) :]
        return self._outgoing.read()

    def decrypt(self, received: bytes) -> bytes:
        """Take bytes from the server, and return the plaintext for the client, which is empty until a record is whole.

        Raises OSError.
        """
        self._incoming.write(received)
        plaintext = b""
        try:
            while self._incoming.pending:
                record = self._tls.read(RECORD_BYTES)
                if not record:
                    break
                plaintext += record
        except (ssl.SSLWantReadError, ssl.SSLZeroReturnError):
            pass
        return self._filter_replies(plaintext)

    def closing_alert(self) -> bytes:
        """Return the record that ends the client's direction. The server's replies can still be decrypted."""
        with suppress(ssl.SSLError):  # `unwrap` writes the alert, and then raises because the server's alert has not arrived.
            self._tls.unwrap()
        return self._outgoing.read()

    def _advance_handshake(self) -> bool:
        """Continue the handshake with the bytes received so far, and return whether it is complete."""
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True


async def start_session(server: socket.socket, authority: str, negotiation: NegotiationPart) -> TlsSession:
    """Return a session with a server that has proved to be an instance of the database. Raises OSError.

    `negotiation` knows how the database's protocol, PostgreSQL's or Redis's, asks a server for TLS.
    """
    if not authority:
        raise ConnectionError("the node's agent has not sent the database's CA")
    session = TlsSession(authority, negotiation.reply_filter())
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            await negotiation.request_tls(server)
            await session.shake_hands(server)
    except TimeoutError:
        raise ConnectionError(f"it did not finish the handshake within {HANDSHAKE_S:g} s") from None
    return session


@lru_cache(maxsize=WORKLOADS_MAX)
def _trusting(authority: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # this CA signs only the instances of one database
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.load_verify_locations(cadata=authority)
    return context
