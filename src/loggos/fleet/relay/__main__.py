"""`python -m loggos.fleet.relay`, which only the runner starts. Its standard input is their socket (runner/relay.py)."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections import Counter, deque
from functools import partial
from typing import Final

import msgspec

from loggos.base.hangs import heartbeat_descriptor, send_heartbeats
from loggos.fleet.relay.connection import reset_on_close
from loggos.fleet.relay.service import Service
from loggos.fleet.relay.targets import Target
from loggos.fleet.runner import kernel
from loggos.fleet.runner.protocol import Message, encode, take_messages
from loggos.host.descriptors import raise_descriptor_limit
from loggos.host.loop import run

CONNECTIONS_MAX: Final = 10_000  # to one service, so that one application's leak leaves descriptors for the others
ACCEPT_AGAIN_S: Final = 0.1
_DESCRIPTORS_MAX: Final = 253  # that Linux passes in one message


class Relay:
    """Accepts connections on the listeners that the runner sends."""

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        self._tasks = tasks
        self._services: dict[str, Service] = {}
        self._listeners: dict[str, list[socket.socket]] = {}
        self._connections: Counter[str] = Counter()
        self._loop = asyncio.get_running_loop()
        self._connections_max = min(CONNECTIONS_MAX, raise_descriptor_limit() // 4)
        self._leases: dict[str, Message] = {}  # the latest of each service, until it is sent
        self._has_leases = asyncio.Event()

    async def follow(self, runner: socket.socket) -> None:
        """Apply the runner's messages until it exits."""
        is_readable = asyncio.Event()
        runner.setblocking(False)
        self._loop.add_reader(runner.fileno(), is_readable.set)
        self._tasks.create_task(self._send_leases(runner.dup()))
        received = bytearray()
        listeners: deque[int] = deque()
        while await is_readable.wait():
            try:
                data, descriptors, _, _ = socket.recv_fds(runner, 1 << 16, _DESCRIPTORS_MAX)
            except BlockingIOError:
                is_readable.clear()
                continue
            if not data:
                return
            received += data
            listeners.extend(descriptors)
            for message in take_messages(received):
                self._apply(message, {port: socket.socket(fileno=listeners.popleft()) for port in message["ports"]})

    def _apply(self, message: Message, listeners: dict[str, socket.socket]) -> None:
        name = message["service"]
        service = self._services.pop(name, None) or Service(name, self._tasks)
        grant = partial(self._grant, service) if message.get("direct") or message.get("pooled") else None
        service.update(msgspec.convert(message["targets"], list[Target]), grant)
        for listener in self._listeners.pop(name, ()):  # the runner keeps them open, with their backlog
            self._loop.remove_reader(listener.fileno())
            listener.close()
        if listeners:
            self._services[name] = service
            self._listeners[name] = list(listeners.values())
        for port, listener in listeners.items():
            listener.setblocking(False)
            self._listen(listener, service, port)

    def _grant(self, service: Service, task: int, lease_s: float) -> None:
        lease = {"service": service.name, "task": task, "until_ms": kernel.now_ms() + int(lease_s * 1000)}
        self._leases[service.name] = {**lease, "is_holding": service.is_holding}
        self._has_leases.set()

    async def _send_leases(self, runner: socket.socket) -> None:
        while await self._has_leases.wait():
            lines = b"".join(map(encode, self._leases.values()))
            self._leases.clear()
            self._has_leases.clear()
            await self._loop.sock_sendall(runner, lines)

    def _listen(self, listener: socket.socket, service: Service, port: str) -> None:
        if listener.fileno() >= 0:
            self._loop.add_reader(listener.fileno(), self._accept, listener, service, port)

    def _accept(self, listener: socket.socket, service: Service, port: str) -> None:
        try:
            client, _ = listener.accept()
        except OSError:  # out of descriptors, probably, and the listener stays readable
            self._loop.remove_reader(listener.fileno())
            self._loop.call_later(ACCEPT_AGAIN_S, self._listen, listener, service, port)
        else:
            self._tasks.create_task(self._serve(client, service, port))

    async def _serve(self, client: socket.socket, service: Service, port: str) -> None:
        with client:
            if self._connections[service.name] >= self._connections_max:
                reset_on_close(client)
                return
            client.setblocking(False)
            self._connections[service.name] += 1
            await service.serve(client, port)
            self._connections[service.name] -= 1


async def main() -> None:
    """Serve until the runner exits. An unexpected error ends the process, which the runner starts again."""
    kernel.prctl(kernel.PR_SET_NAME, b"loggos-relay")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s relay: %(message)s")
    send_heartbeats(asyncio.get_running_loop(), heartbeat_descriptor(os.environ))
    async with asyncio.TaskGroup() as tasks:
        await Relay(tasks).follow(socket.socket(fileno=os.dup(0)))
        os._exit(0)


if __name__ == "__main__":
    run(main)
