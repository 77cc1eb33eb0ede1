"""A TCP relay that delays or holds back the traffic between the nodes of a benchmark.

It runs as a subprocess, reads a `RelaySpec` as JSON from the first line of stdin, and prints `{"event": "ready"}`. It then
executes one JSON command per line until stdin closes. `{"cut": [pids], "ports": [ports]}` holds back all traffic to and from
these processes, including that of new connections. `{"heal": true}` releases it.

A redirect rule (see `network_faults`) sends connections here. The relay reads their destination from SO_ORIGINAL_DST, and marks
its own connections so that the rule ignores them. It uses a `select` loop, whose timers are accurate to about 50 µs, compared
with 1 ms for epoll.
"""

from __future__ import annotations

import asyncio
import json
import selectors
import socket
import struct
import sys
import time
from collections import deque
from typing import Any, Final

import msgspec
import psutil

from loggos.base.limits import BENCH_RELAY_BYTES_MAX
from loggos.bench import wire

MARK: Final = 0x1066  # the SO_MARK of the relay's own connections
SO_MARK: Final = 36
SO_ORIGINAL_DST: Final = 80


class RelaySpec(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of the TCP relay between a benchmark's nodes: its port, and the delay that it adds in each direction."""

    port: int
    delay_ms: float


class Switch:
    """The TCP relay's state: all open connections, and the processes and ports that a network partition has cut off."""

    def __init__(self, delay_s: float) -> None:
        self.delay_s = delay_s
        self.pids: list[int] = []
        self.ports: list[int] = []
        self.links: list[RelayedConnection] = []

    def is_cut(self, source_port: int, target_port: int) -> bool:
        """Return whether the current network partition blocks a connection between these ports."""
        if target_port in self.ports:
            return True
        return any(source_port in local_ports(pid) for pid in self.pids)

    def set(self, pids: list[int], ports: list[int]) -> None:
        """Set the processes and ports that are cut off from the network. Traffic that this unblocks is delivered immediately."""
        self.pids = pids
        self.ports = ports
        for link in self.links:
            link.hold(self.is_cut(link.source_port, link.target[1]))


def local_ports(pid: int) -> list[int]:
    """Return the local ports of a process's TCP sockets."""
    try:
        return [item.laddr.port for item in psutil.Process(pid).net_connections("tcp") if item.laddr]
    except psutil.NoSuchProcess:
        return []


class Pipe:
    """One direction of a TCP connection through the delaying relay: a queue of byte chunks with their delivery times.

    An empty chunk stands for the end of the stream, and None for a closed connection.
    """

    def __init__(self, switch: Switch) -> None:
        self.switch = switch
        self.queue: deque[tuple[float, bytes | None]] = deque()
        self.queued_bytes = 0
        self.source: asyncio.Transport | None = None
        self.target: asyncio.Transport | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.held = self.ended = False
        self.reverse: Pipe | None = None  # the other direction

    def put(self, data: bytes | None) -> None:
        """Queue bytes that the TCP relay received from one node, for delivery to the other after the configured delay.

        Reading from the sender pauses while too much is queued.
        """
        self.queue.append((time.monotonic() + self.switch.delay_s, data))
        self.queued_bytes += len(data or b"")
        if self.queued_bytes > BENCH_RELAY_BYTES_MAX and self.source is not None:
            self.source.pause_reading()
        self.schedule_flush()

    def schedule_flush(self) -> None:
        """Set a timer for when the TCP relay must forward the oldest queued bytes, unless a network partition blocks them."""
        if self.queue and self.timer is None and self.target is not None and not self.held:
            self.timer = asyncio.get_running_loop().call_at(self.queue[0][0], self.flush)

    def flush(self) -> None:
        """Forward the bytes whose delay in the TCP relay has passed to the receiving node, and resume reading from the sender."""
        self.timer = None
        now = time.monotonic()
        while self.queue and not self.held and self.target is not None and self.queue[0][0] <= now:
            data = self.queue.popleft()[1]
            if data:
                self.target.write(data)
                self.queued_bytes -= len(data)
            elif data is None:
                self.target.close()
            elif not self.target.is_closing():
                self.end()
        if self.source is not None and not self.source.is_closing() and not self.source.is_reading() and not self.held:
            self.source.resume_reading()
        self.schedule_flush()

    def end(self) -> None:
        """Pass a sender's end of stream through the TCP relay, by shutting down writing on the socket to the receiver.

        If the receiver has finished sending too, the whole connection is closed.
        """
        assert self.target is not None
        try:
            self.target.write_eof()
        except OSError:  # the other side has already closed
            self.target.abort()
        self.ended = True
        if self.reverse is not None and self.reverse.ended:
            self.target.close()
            if self.source is not None:
                self.source.close()


class Endpoint(asyncio.Protocol):
    """One socket of a relayed connection. It queues the bytes that it receives for delivery to the other socket."""

    def __init__(self, pipe: Pipe) -> None:
        self.pipe = pipe

    def data_received(self, data: bytes) -> None:
        self.pipe.put(data)

    def eof_received(self) -> bool:
        self.pipe.put(b"")
        return True  # keep the other direction open

    def connection_lost(self, exc: Exception | None) -> None:
        self.pipe.put(None)


class RelayedConnection(Endpoint):
    """A TCP connection between two nodes that passes through the delaying relay: a socket to each, and a queue each way."""

    def __init__(self, switch: Switch) -> None:
        self.switch = switch
        self.forward = Pipe(switch)
        self.backward = Pipe(switch)
        self.forward.reverse, self.backward.reverse = self.backward, self.forward
        super().__init__(self.forward)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        sock = transport.get_extra_info("socket")
        self.target = self.destination(sock)
        self.source_port = transport.get_extra_info("peername")[1]
        self.backward.target = self.forward.source = transport
        self.switch.links.append(self)
        if self.switch.pids or self.switch.ports:
            self.hold(self.switch.is_cut(self.source_port, self.target[1]))
        self.dialling = asyncio.get_running_loop().create_task(self.dial(), name=f"dial {self.target[1]}")

    def destination(self, sock: socket.socket) -> wire.Address:
        """Return the address that a node meant to connect to, before nftables redirected its connection `sock` to this relay."""
        port, packed = struct.unpack("!2xH4s8x", sock.getsockopt(socket.SOL_IP, SO_ORIGINAL_DST, 16))
        return socket.inet_ntoa(packed), port

    def outgoing(self) -> socket.socket:
        """Return a TCP socket that is marked so that nftables does not redirect it back to this relay.

        The socket names IPPROTO_TCP, because asyncio disables Nagle's algorithm only then.
        """
        sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        sock.setsockopt(socket.SOL_SOCKET, SO_MARK, MARK)
        return sock

    async def dial(self) -> None:
        """Connect the TCP relay to the peer that a node meant to reach. If that fails, close the connection from that node."""
        loop = asyncio.get_running_loop()
        sock = self.outgoing()
        sock.setblocking(False)
        try:
            await loop.sock_connect(sock, self.target)
            transport, _ = await loop.create_connection(lambda: Endpoint(self.backward), sock=sock)
        except OSError:
            sock.close()
            self.backward.put(None)
            return
        self.backward.source = self.forward.target = transport
        self.forward.schedule_flush()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.switch.links.remove(self)

    def hold(self, held: bool) -> None:
        """Stop (`held`) or resume forwarding a relayed TCP connection's bytes both ways, to simulate a network partition."""
        for pipe in (self.forward, self.backward):
            pipe.held = held
            pipe.schedule_flush()


def apply_command(switch: Switch, line: bytes) -> None:
    """Apply one JSON command from stdin, which starts or ends a network partition, and confirm it on stdout."""
    command: dict[str, Any] = json.loads(line)
    switch.set(command.get("cut", []), command.get("ports", []))
    print(json.dumps({"event": "done"}), flush=True)


async def relay(spec: RelaySpec) -> None:
    """Forward TCP connections between nodes with a delay, and apply the partition commands on stdin until it closes."""
    loop = asyncio.get_running_loop()
    switch = Switch(spec.delay_ms / 1000)
    server = await loop.create_server(lambda: RelayedConnection(switch), "127.0.0.1", spec.port)
    commands = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    print(json.dumps({"event": "ready"}), flush=True)
    while line := await commands.readline():
        apply_command(switch, line)
    server.close()


def main() -> int:
    """Read a `RelaySpec` as JSON from stdin, run the relay, and return the exit code."""
    with open(sys.stdin.fileno(), "rb", buffering=0, closefd=False) as raw:  # unbuffered, because the event loop reads the rest
        spec = msgspec.json.decode(raw.readline(), type=RelaySpec)
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        runner.run(relay(spec))
    return 0


if __name__ == "__main__":
    sys.exit(main())
