"""Opens and closes the loopback ports at which a node's tasks reach the services that they use."""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Final

from loggos.fleet.runner.isolation.enforcer import Enforcer
from loggos.fleet.runner.ports import PortPool
from loggos.fleet.runner.settings import LOOPBACK

BACKLOG: Final = 1_024


class Listeners:
    """Reserves each listener's port, and admits to it only the tasks that may reach its service."""

    def __init__(self, ports: PortPool, isolation: Enforcer) -> None:
        self._ports = ports
        self._isolation = isolation

    def open(self, service: str, preferred: int) -> socket.socket:
        """Return a listener on the port `preferred`, or on any other. Raises OSError."""
        try:
            port = self._ports.reserve(preferred)
        except OSError:
            port = self._ports.reserve(0)
        try:
            self._isolation.add_ports([port], service)
            return socket.create_server((LOOPBACK, port), backlog=BACKLOG)
        except OSError:
            self._release(port)
            raise

    def close(self, listener: socket.socket) -> None:
        """Close a listener, and free its port."""
        _, port = listener.getsockname()
        listener.close()
        self._release(port)

    def _release(self, port: int) -> None:
        self._isolation.remove_ports([port])
        self._ports.release(port)


def warn(text: str) -> None:
    """Write a line about a stable address to the runner's log."""
    with suppress(OSError):
        os.write(2, f"loggos: {text}\n".encode())
