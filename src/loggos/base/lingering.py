"""Ends an HTTP connection whose client may still be sending (RFC 9112, section 9.6).

A closed socket answers input with a TCP reset, and the client then reports that in place of the response. So a server first ends
only its output. It discards input until the client closes, for at most LINGER_S.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final, Protocol, runtime_checkable

LINGER_S: Final = 10.0


@runtime_checkable
class _TlsLayer(Protocol):
    def end_session(self) -> asyncio.Transport:
        """End TLS, and return the transport below it."""


def linger(transport: asyncio.Transport) -> asyncio.TimerHandle:
    """End the output, and return the timer that aborts the connection. The caller discards input, and closes at its end."""
    if isinstance(transport, _TlsLayer):
        transport = transport.end_session()
    if not transport.is_closing():
        with suppress(OSError):  # the client has reset the connection
            transport.write_eof()
    return asyncio.get_running_loop().call_later(LINGER_S, transport.abort)
