"""Measures how long a replica (a backend server of the reverse proxy) takes to close an empty connection.

Such a *ping* sends nothing but a FIN. It waits in the server's queues as a request does, and the worker that accepts it closes it
at once. So its delay is the wait for a free worker, from which the proxy derives the replica's concurrency limit.
"""

from __future__ import annotations

import asyncio
import socket
import struct
import sys
from time import monotonic
from typing import Final, cast

from loggos.base.addresses import split_address

TIMEOUT_S: Final = 30.0  # By this time, gunicorn has replaced a worker that hangs.
_TCP_INFO: Final = struct.Struct("=56xI8xI")  # tcpi_last_ack_recv in ms and tcpi_rtt in µs, of Linux's struct tcp_info


class _Ping(asyncio.Protocol):
    """The protocol of one ping. Once `has_ended` is set, `delay_s` is the time that the server took to close the connection."""

    def __init__(self) -> None:
        self.has_ended = asyncio.Event()
        self.delay_s = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._sent_s = monotonic()
        self._transport.write_eof()

    def eof_received(self) -> bool:
        self._end(_excess_s(self._transport))
        return False

    def connection_lost(self, error: Exception | None) -> None:
        self._end(0.0)

    def _end(self, excess_s: float) -> None:
        if not self.has_ended.is_set():
            self.delay_s = max(monotonic() - self._sent_s - excess_s, 0.0)
            self.has_ended.set()


def _excess_s(transport: asyncio.Transport) -> float:
    """Return the part of a ping's duration that the server did not cause, or 0 if it is unknown.

    That is the network's round trip, plus the time for which the server's FIN has waited for this process to notice it.
    """
    if sys.platform != "linux":
        return 0.0
    try:
        info = transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    except OSError:
        return 0.0
    unnoticed_ms, round_trip_us = _TCP_INFO.unpack(info)
    return float(unnoticed_ms / 1e3 + round_trip_us / 1e6)


async def ping_delay_s(address: str) -> float:
    """Return the delay of one ping. Raises OSError, which includes TimeoutError."""
    async with asyncio.timeout(TIMEOUT_S):
        transport, ping = await asyncio.get_running_loop().create_connection(_Ping, *split_address(address))
        try:
            await ping.has_ended.wait()
        finally:
            transport.abort()
    return ping.delay_s
