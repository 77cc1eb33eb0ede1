"""Chooses the TCP ports of tasks.

Ports are below the ephemeral range, so that no outgoing connection takes one before its task binds it. The least recently used
comes first, so that a client with a stale address does not reach another service. Runners that share a host exclude each other
through an abstract Unix socket for each port, which the kernel releases when its runner exits.
"""

from __future__ import annotations

import errno
import os
import socket
import sys


class PortPool:
    """The ports that one runner has reserved, and the order in which it hands out the others."""

    def __init__(self, ports: range) -> None:
        self._ports = ports
        self._next = int.from_bytes(os.urandom(4)) % len(ports)  # differs between runners, and between starts of one
        self._unused = len(ports)
        self._released: dict[int, None] = {}  # oldest first
        self._guards: dict[int, socket.socket] = {}

    def reserve(self, wanted: int) -> int:
        """Reserve the port `wanted`, or any if that is 0, and return it. Raises OSError with the reason."""
        if wanted:
            try:
                self._take(wanted)
            except OSError as error:
                hint = ": stop what uses it, or choose another port" if error.errno == errno.EADDRINUSE else ""
                raise OSError(error.errno, f"cannot use port {wanted}: {error.strerror}{hint}") from None
            return wanted
        for _ in self._ports:
            if not self._unused and not self._released:
                break
            port = self._least_recently_used()
            try:
                self._take(port)
            except OSError:
                self._released[port] = None
            else:
                return port
        raise OSError(errno.EADDRINUSE, f"no port from {self._ports[0]} to {self._ports[-1]} is free")

    def release(self, port: int) -> None:
        """End a reservation."""
        self._guards.pop(port).close()
        if port in self._ports:
            self._released.pop(port, None)
            self._released[port] = None

    def _least_recently_used(self) -> int:
        if self._unused:
            self._unused -= 1
            self._next = (self._next + 1) % len(self._ports)
            return self._ports[self._next]
        port = next(iter(self._released))
        del self._released[port]
        return port

    def _take(self, port: int) -> None:
        if port in self._guards:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        guard = socket.socket(socket.AF_UNIX)
        try:
            if sys.platform == "linux":
                guard.bind(f"\0loggos-port-{port}")
            _probe(socket.AF_INET, port)
            _probe_ipv6(port)
        except OSError:
            guard.close()
            raise
        self._guards[port] = guard


def _probe(family: socket.AddressFamily, port: int) -> None:
    """Raise OSError if the port is in use on any address of this family."""
    with socket.socket(family) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # connections in TIME_WAIT do not count
        probe.bind(("", port))


def _probe_ipv6(port: int) -> None:
    """Raise OSError if the port is in use on an IPv6 address. Any other error means that the host has no IPv6."""
    try:
        _probe(socket.AF_INET6, port)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise
