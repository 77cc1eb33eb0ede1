"""The reverse proxy's TLS layer between a client's socket and its HTTP connection, which keeps no buffer between two callbacks.

OpenSSL's memory buffers never shrink, so a pair for each connection would be most of what an idle client holds. All connections
therefore share one pair. The invariant: both buffers are empty whenever other code runs, including the application's protocol.
Input is decrypted completely, since OpenSSL keeps an incomplete record itself, and output goes to the socket at once.

Loggos's general TLS layer (host/tls.py) is not used here. It leaves input in its buffers while a handshake is delayed or a
protocol is paused, so it cannot share them.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, cast

from loggos.base.interfaces import Buffer
from loggos.host.tls import RECORD_BYTES, STEP_BYTES
from loggos.proxy.downstream import ClientConnection
from loggos.proxy.http2.connection import Http2Connection
from loggos.proxy.memory import BUFFER_FACTOR, HANDSHAKE_BYTES, TLS_BYTES

if TYPE_CHECKING:
    from loggos.proxy.server import Proxy

# A client is disconnected once it has sent this many bytes in a row without any application data, as in an endless handshake.
OVERHEAD_BYTES_MAX: Final = 256 << 10


class ClientTls(asyncio.Transport, asyncio.Protocol):
    """Acts as the asyncio protocol of a client's socket, and as the transport of the HTTP connection `_client`.

    The HTTP connection is created before the handshake, so that the proxy's limits and timeouts also cover the handshake.
    """

    __slots__ = ("_client", "_has_ended", "_incoming", "_is_handshaking", "_outgoing", "_overhead_bytes", "_socket", "_tls")

    def __init__(self, proxy: Proxy, context: ssl.SSLContext) -> None:
        self._incoming, self._outgoing = proxy.tls_buffers
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._client = ClientConnection(proxy, b"https")
        self._client.tls_bytes = TLS_BYTES
        self._is_handshaking = True
        self._has_ended = False  # whether the client has ended its input
        self._overhead_bytes = 0  # the bytes received since the last application data

    # --- as the protocol of the socket ------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)
        self._client.connection_made(self)

    def data_received(self, data: bytes) -> None:
        if self._has_ended:  # whatever follows a close_notify is ignored (RFC 8446, section 6.1)
            return
        was_handshaking = self._is_handshaking
        try:
            pieces, is_incomplete = self._decrypt(data)
        except ssl.SSLError:
            self._socket.abort()
            return
        if was_handshaking and not self._is_handshaking and self._tls.selected_alpn_protocol() == "h2":
            self._switch_to_http2()
        client = self._client
        self._overhead_bytes = 0 if pieces else self._overhead_bytes + len(data)
        client.tls_bytes = TLS_BYTES
        if plain := b"".join(pieces):
            client.data_received(plain)
        if pieces and not pieces[-1]:  # the client's close_notify
            self.eof_received()
        elif self._overhead_bytes > OVERHEAD_BYTES_MAX:
            client.abort()
        # OpenSSL holds a partial handshake or record, which is charged to the proxy's memory budget.
        elif is_incomplete:
            openssl_bytes = HANDSHAKE_BYTES if self._is_handshaking else RECORD_BYTES
            kept_bytes = openssl_bytes + BUFFER_FACTOR * self._overhead_bytes
            client.tls_bytes += kept_bytes
            client.proxy.budget.spend(kept_bytes)

    def _decrypt(self, data: bytes) -> tuple[list[bytes], bool]:
        """Continue the handshake, and decrypt `data`. Raises SSLError.

        Return the plaintext of each complete record, and whether OpenSSL is left with an incomplete record or handshake. A last
        plaintext of b"" stands for the client's close_notify.
        """
        incoming = self._incoming
        pieces: list[bytes] = []
        try:
            incoming.write(data)
            if self._is_handshaking:
                self._tls.do_handshake()
                self._is_handshaking = False
            while incoming.pending and (not pieces or pieces[-1]):
                pieces.append(self._tls.read(RECORD_BYTES))
        except ssl.SSLWantReadError:
            return pieces, True
        finally:
            if incoming.pending:
                incoming.read()  # discards the rest, since the next connection needs an empty buffer
            if self._outgoing.pending:  # the handshake, or an alert
                self._flush()
        return pieces, False

    def _switch_to_http2(self) -> None:
        """Replace the unused HTTP/1.1 connection with one of HTTP/2, which the handshake has negotiated."""
        earlier = self._client
        earlier.proxy.connections.pop(earlier, None)
        self._client = Http2Connection(earlier.proxy, earlier.deadline_s)
        self._client.connection_made(self)

    def eof_received(self) -> bool:
        if not (self._has_ended or self._socket.is_closing()):
            self._has_ended = True
            if self._is_handshaking or not self._client.eof_received():
                self.close()
        return True

    def connection_lost(self, error: Exception | None) -> None:
        self._client.connection_lost(error)
        del self._client  # The connection refers back to this transport, so this breaks a reference cycle.

    def pause_writing(self) -> None:
        self._client.pause_writing()

    def resume_writing(self) -> None:
        self._client.resume_writing()

    # --- as the transport of the connection -------------------------------------------------------------------------------------

    def write(self, data: Buffer) -> None:
        if not data or self._socket.is_closing():
            return
        records = []
        try:
            while True:
                sent = self._tls.write(data[:STEP_BYTES])  # Encrypting in steps keeps the allocations small and cheap.
                if sent >= len(data):
                    break
                records.append(self._outgoing.read())
                data = memoryview(data)[sent:]
        except ssl.SSLError:
            self._outgoing.read()
            self._socket.abort()
            return
        if records:
            self._socket.writelines([*records, self._outgoing.read()])
        else:
            self._socket.write(self._outgoing.read())

    def _flush(self) -> None:
        """Move what OpenSSL has written from the shared buffer to the socket."""
        records = self._outgoing.read()
        if not self._socket.is_closing():
            self._socket.write(records)

    def close(self) -> None:
        if not (self._is_handshaking or self._socket.is_closing()):
            with suppress(ssl.SSLError):  # raised because the client's close_notify is not awaited
                self._tls.unwrap()
            self._flush()
        self._socket.close()

    def abort(self) -> None:
        self._socket.abort()

    def pause_reading(self) -> None:
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()

    def is_closing(self) -> bool:
        return self._socket.is_closing()

    def can_write_eof(self) -> bool:
        return False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._socket.get_extra_info(name, default)

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()
