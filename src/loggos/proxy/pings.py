"""Measures how long a replica takes to close an empty connection. admission/replica_limit.py says what that shows."""

from __future__ import annotations

import asyncio
import socket
import struct
import sys
from time import monotonic
from typing import Final, cast

from loggos.base.addresses import split_address

TIMEOUT_S: Final = 30.0  # after which gunicorn has replaced a worker that hangs
_TCP_INFO: Final = struct.Struct("=56xI8xI")  # tcpi_last_ack_recv in ms and tcpi_rtt in µs, of Linux's struct tcp_info


class _Ping(asyncio.Protocol):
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
    """Return the time that the network has taken, and that this process has taken to notice the close, or 0 if unknown."""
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
