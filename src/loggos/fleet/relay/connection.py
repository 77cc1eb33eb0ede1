"""Copies bytes between two sockets. There is no idle timeout, because pools keep their connections for hours."""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from loggos.fleet.runner.settings import KEEPALIVE

if TYPE_CHECKING:
    from loggos.fleet.relay.encryption import TlsSession

READ_BYTES: Final = 64 << 10  # also about the most that one direction holds while its receiver is slow


def reset_on_close(end: socket.socket) -> None:
    """Make closing a socket send a reset, which its peer cannot mistake for the end of the data."""
    with suppress(OSError):
        end.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


class Connection:
    """A client's connection and the one to its replica. Each direction ends on its own.

    `greeting` has already been read from the client. With `tls`, the replica's side is encrypted.
    """

    def __init__(
        self, client: socket.socket, replica: socket.socket, greeting: bytes = b"", tls: TlsSession | None = None
    ) -> None:
        self._client = client.fileno()
        self._tls = tls
        self._loop = asyncio.get_running_loop()
        self._ends = {end.fileno(): end for end in (client, replica)}
        self._directions = 2
        self.closed = asyncio.Event()  # the caller then closes the sockets
        with suppress(OSError):  # the first read reports it
            for end in client, replica:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            replica.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name in KEEPALIVE.keys() & vars(socket).keys():
                replica.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), KEEPALIVE[name])
        self._resume(client.fileno(), replica.fileno())
        self._resume(replica.fileno(), client.fileno())
        if greeting:
            self._forward(client.fileno(), replica.fileno(), greeting)

    def abort(self) -> None:
        """Stop copying, and reset both connections."""
        if self.closed.is_set():
            return
        self.closed.set()
        for descriptor, end in self._ends.items():
            self._loop.remove_reader(descriptor)
            self._loop.remove_writer(descriptor)
            reset_on_close(end)

    def _resume(self, source: int, sink: int) -> None:
        self._loop.add_reader(source, self._copy, source, sink)

    def _copy(self, source: int, sink: int) -> None:
        try:
            data = os.read(source, READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            self.abort()
            return
        if data:
            self._forward(source, sink, data)
        else:
            self._end_direction(source, sink)

    def _forward(self, source: int, sink: int, data: bytes) -> None:
        if self._tls is not None:
            try:
                data = self._tls.encrypt(data) if source == self._client else self._tls.decrypt(data)
            except OSError:
                self.abort()
                return
        try:
            sent = os.write(sink, data)
        except OSError:  # `_flush` gets a lasting error again
            sent = 0
        if sent < len(data):
            self._loop.remove_reader(source)
            self._loop.add_writer(sink, self._flush, source, sink, bytearray(data[sent:]))

    def _flush(self, source: int, sink: int, unsent: bytearray) -> None:
        try:
            del unsent[: os.write(sink, unsent)]
        except BlockingIOError:
            return
        except OSError:
            self.abort()
            return
        if not unsent:
            self._loop.remove_writer(sink)
            self._resume(source, sink)

    def _end_direction(self, source: int, sink: int) -> None:
        self._loop.remove_reader(source)
        if self._tls is not None and source == self._client:
            with suppress(OSError):  # without the alert, the replica only logs an unexpected end
                os.write(sink, self._tls.closing_alert())
        with suppress(OSError):
            self._ends[sink].shutdown(socket.SHUT_WR)
        self._directions -= 1
        if not self._directions:
            self.closed.set()
