"""Bounds the memory that all clients hold together. Backpressure bounds only that of each one.

Exact accounts would cost every request. So the proxy counts just the bytes that arrive, which is the most by which the total can
have grown, and adds up what the connections hold whenever the free part of the budget may have been used up.

Connections are closed in the order of the harm that this does:

1. idle ones between two requests, which a server may close at any time, and which clients open again (RFC 9112, section 9.5);
2. those that have no request either, but whose clients may notice: they are slow to begin, or may not have read a last response;
3. those that wait for their clients to send or to read;
4. those that wait for a replica.

A stream of HTTP/2 counts like a connection of its own, so a slow download does not take the others with it.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection, Iterable
from time import monotonic
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from loggos.proxy.client import Client
    from loggos.proxy.downstream import ClientConnection

log = logging.getLogger("loggos.proxy")

# Sizes in a process with thousands of each, which tests/proxy/test_capacity.py checks.
CONNECTION_BYTES: Final = 5 << 10  # the objects of a connection, and its socket in the kernel
EXCHANGE_BYTES: Final = 7 << 10  # the same for an exchange with its replica's connection
TLS_BYTES: Final = 18 << 10  # OpenSSL's state of a connection
HANDSHAKE_BYTES: Final = 40 << 10  # in addition, until the handshake ends
HTTP2_BYTES: Final = 2 << 10
TABLE_ENTRY_BYTES: Final = 80  # for a field that a client of HTTP/2 can refer to, beyond its share of the table
STREAM_BYTES: Final = 1 << 10
BUSY_STREAM_BYTES: Final = 512 << 10  # with one read from its replica, which waits for a slow client
BUSY_SHARE: Final = 1 / 4  # of the budget, up to which HTTP/2 runs more requests at once than HTTP/1.1 would
BUFFER_FACTOR: Final = 2  # where bytes wait in the proxy, about as many wait in the kernel, which charges them to its cgroup
FREE_SHARE: Final = 1 / 16  # of the budget, that is free after connections have been closed
UNCHECKED_SHARE: Final = 1 / 4  # of the budget, by which the total may grow at most before it is added up again
WARNING_S: Final = 10.0  # between two messages in the log


def unused_in_closing_order(connections: Iterable[ClientConnection], now_s: float) -> list[ClientConnection]:
    """Return the connections of the first two kinds. Within a kind, those that are closest to their timeouts come first."""
    unused = (each for each in connections if each.is_unused(now_s))
    return sorted(unused, key=lambda each: (not each.is_between_requests, each.deadline_s))


class MemoryBudget:
    """Closes some of `connections` and `streams` when they hold too much."""

    __slots__ = ("_bytes_max", "_connections", "_quiet_until_s", "_streams", "_until_check_bytes")

    def __init__(self, bytes_max: int, connections: Collection[ClientConnection], streams: Collection[Client]) -> None:
        self._bytes_max = bytes_max
        self._connections = connections
        self._streams = streams
        self._until_check_bytes = int(bytes_max * UNCHECKED_SHARE)
        self._quiet_until_s = 0.0

    def spend(self, size_bytes: int) -> None:
        """Count bytes that have arrived. This may close any connection, so it is the last step of a callback."""
        self._until_check_bytes -= BUFFER_FACTOR * size_bytes
        if self._until_check_bytes < 0:
            kept_bytes = self._shed(int(self._bytes_max * (1 - FREE_SHARE)))
            self._until_check_bytes = min(self._bytes_max - kept_bytes, int(self._bytes_max * UNCHECKED_SHARE))

    def _shed(self, kept_bytes_max: int) -> int:
        """Close connections until the rest hold at most `kept_bytes_max`, and return the most that they then hold."""
        connections = [each for each in self._connections if not each.is_aborted]
        held = {client: client.held_bytes() for client in (*connections, *self._streams)}
        total = sum(held.values())
        if total <= kept_bytes_max:
            return total
        for connection in unused_in_closing_order(connections, monotonic()):
            connection.dismiss()
            total -= held.pop(connection)
            if total <= kept_bytes_max:
                return total
        self._reset_busy(held, kept_bytes_max)
        return kept_bytes_max

    def _reset_busy(self, held: dict[Client, int], kept_bytes_max: int) -> None:
        """Reset connections of the last two kinds, until the rest hold at most `kept_bytes_max`.

        Within each kind, those go first that hold more than is usual, and then those that are closest to their timeouts.
        """
        total = sum(held.values())
        usual = max(total // len(held), 2 * HANDSHAKE_BYTES)  # a visitor who has just connected is not the cause
        together: Counter[object] = Counter()  # what a connection holds with all its streams
        for client, size_bytes in held.items():
            together[client.transport] += size_bytes

        def rank(client: Client) -> tuple[bool, bool, bool, float]:
            is_small = held[client] < usual
            is_on_small_connection = together[client.transport] < usual
            return client.awaits_replica, is_small, is_on_small_connection, client.deadline_s

        for connection in sorted(held, key=rank):
            connection.reset()
            total -= held[connection]
            if total <= kept_bytes_max:
                break
        if monotonic() >= self._quiet_until_s:
            self._quiet_until_s = monotonic() + WARNING_S
            log.warning(
                "closing slow clients to stay within %d MiB of buffers: give the proxy more memory", self._bytes_max >> 20
            )
