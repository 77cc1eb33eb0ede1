"""Bounds the memory that all clients hold together. Backpressure bounds only that of each one.

Exact accounts would cost every request. So the proxy counts just the bytes that arrive, which is the most by which the total can
have grown, and adds up what the connections hold whenever another quarter of the budget has arrived.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from time import monotonic
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from loggos.balance.proxy.downstream import ClientConnection

log = logging.getLogger("loggos.proxy")

CONNECTION_BYTES: Final = 4 << 10  # the objects of a connection, or of an exchange with its replica's connection
TLS_BYTES: Final = 32 << 10  # OpenSSL's state of a connection
TLS_BUFFERS: Final = 3  # which each grow to the size of the largest piece of data, and never shrink
WARNING_S: Final = 10.0  # between two messages in the log


class MemoryBudget:
    """Closes some of `connections` when they hold too much."""

    __slots__ = ("_bytes_max", "_connections", "_quiet_until_s", "_room_bytes")

    def __init__(self, bytes_max: int, connections: Collection[ClientConnection]) -> None:
        self._bytes_max = bytes_max
        self._connections = connections
        self._room_bytes = bytes_max // 4
        self._quiet_until_s = 0.0

    def spend(self, size_bytes: int) -> None:
        """Count bytes that have arrived. This may close any connection, so it is the last step of a callback."""
        self._room_bytes -= size_bytes
        if self._room_bytes < 0:
            self._room_bytes = self._bytes_max // 4
            self._shed(self._bytes_max - self._room_bytes)

    def _shed(self, kept_bytes_max: int) -> None:
        """Of the connections that hold more than the average, close those first that are closest to their timeouts."""
        held = {connection: connection.held_bytes() for connection in self._connections if not connection.is_aborted}
        total = sum(held.values())
        if total <= kept_bytes_max:
            return
        average = total // len(held)
        for connection in sorted(held, key=lambda each: (held[each] < average, each.deadline_s)):
            connection.reset()
            total -= held[connection]
            if total <= kept_bytes_max:
                break
        if monotonic() >= self._quiet_until_s:
            self._quiet_until_s = monotonic() + WARNING_S
            log.warning(
                "closing slow clients to stay within %d MiB of buffers: give the proxy more memory", self._bytes_max >> 20
            )
