"""The connections of health checks. A check costs far less than a TLS handshake, so connections or their sessions are reused.

That is done only for a database. An application's server may have one worker, which an idle connection would occupy, and it may
never resume a session (see tls_sessions.py).
No certificate is verified, as in Kubernetes's probes: a check sends no secret.
"""

from __future__ import annotations

import asyncio
import re
import ssl
from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

from loggos.lib.tls_sessions import ResumingContext, resuming_context

RESPONSE_BYTES_MAX: Final = 64 << 10  # read before closing, so that the task does not log a reset for each check
KEEP_S: Final = 25.0  # for which an unused connection stays open; longer than any pause between two checks
_LENGTH: Final = re.compile(rb"(?im)^content-length: *(\d{1,18})")
_CLOSES: Final = re.compile(rb"(?im)^connection:.*\bclose\b")


class Exchange(NamedTuple):
    """An HTTP request without a body, and how to send it. A response that states no length is read until it contains `text`."""

    request: bytes
    text: bytes
    is_tls: bool
    keeps_connection: bool


class _Connection(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


class CheckConnections:
    """Sends requests to the ports of `host`."""

    def __init__(self, host: str) -> None:
        self._host = host
        self._unused: dict[int, dict[_Connection, asyncio.TimerHandle]] = {}  # by port, each with the timer that closes it
        self._contexts: dict[int, ResumingContext] = {}  # by port, each with the TLS session to resume
        self._needs_tls_13: set[int] = set()

    async def fetch(self, port: int, exchange: Exchange) -> bytes:
        """Return the response, or its beginning. Raises OSError."""
        kept = self._take(port) if exchange.keeps_connection else None
        if kept is not None:
            with suppress(OSError):  # the server may have closed it, or have restarted
                if response := await self._send(port, kept, exchange):
                    return response
        if exchange.is_tls and exchange.keeps_connection:
            connection = await self._connect_with_tls(port)
        else:
            tls = _any_version() if exchange.is_tls else None
            connection = _Connection(*await asyncio.open_connection(self._host, port, ssl=tls))
        return await self._send(port, connection, exchange)

    async def _send(self, port: int, connection: _Connection, exchange: Exchange) -> bytes:
        is_kept = False
        try:
            connection.writer.write(exchange.request)
            response = b""
            while not _is_complete(response, exchange.text):
                piece = await connection.reader.read(RESPONSE_BYTES_MAX)
                if not piece:
                    break
                response += piece
            is_kept = exchange.keeps_connection and _allows_another_request(response)
            return response
        finally:
            if is_kept:
                timer = asyncio.get_running_loop().call_later(KEEP_S, self._close_unused, port, connection)
                self._unused.setdefault(port, {})[connection] = timer
            else:
                connection.writer.transport.abort()

    def _take(self, port: int) -> _Connection | None:
        unused = self._unused.get(port)
        while unused:
            connection, timer = unused.popitem()
            timer.cancel()
            if not connection.writer.is_closing():
                return connection
        return None

    def _close_unused(self, port: int, connection: _Connection) -> None:
        del self._unused[port][connection]
        connection.writer.transport.abort()

    async def _connect_with_tls(self, port: int) -> _Connection:
        """Connect with a session that can be resumed, or else with any TLS version. Remember a port that needs that."""
        if port not in self._needs_tls_13:
            with suppress(ssl.SSLError, ConnectionResetError):  # a server may close without sending its alert
                return await self._resume(port)
        self._needs_tls_13.discard(port)
        connection = _Connection(*await asyncio.open_connection(self._host, port, ssl=_any_version()))
        self._needs_tls_13.add(port)
        return connection

    async def _resume(self, port: int) -> _Connection:
        if port not in self._contexts:
            self._contexts[port] = resuming_context()
            self._contexts[port].verify_mode = ssl.CERT_NONE
        context = self._contexts[port]
        reader, writer = await asyncio.open_connection(self._host, port, ssl=context)
        if not writer.is_closing():
            context.remember(writer.get_extra_info("ssl_object"))
        return _Connection(reader, writer)


@cache
def _any_version() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _is_complete(response: bytes, text: bytes) -> bool:
    """Return whether enough of a response has arrived: its head, and its body up to its length, or else up to `text`."""
    head, end_of_head, body = response.partition(b"\r\n\r\n")
    if not end_of_head:
        return len(response) >= RESPONSE_BYTES_MAX
    length = _LENGTH.search(head)
    has_body = len(body) >= int(length[1]) if length else text in body
    return has_body or len(response) >= RESPONSE_BYTES_MAX


def _allows_another_request(response: bytes) -> bool:
    """Return whether exactly one response has arrived, and its connection persists (RFC 9112, section 9.3)."""
    head, _, body = response.partition(b"\r\n\r\n")
    length = _LENGTH.search(head)
    is_whole = length is not None and len(body) == int(length[1])
    return is_whole and head.startswith(b"HTTP/1.1 ") and not _CLOSES.search(head)
