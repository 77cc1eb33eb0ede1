"""A fault-injecting proxy that partitions a node of a test cluster from the other nodes. Clients can still reach the node.

As in a real partition, neither side is notified: connections stay open and silent, new ones are not established, and data in
flight arrives once the partition is healed. The switch is one byte of memory that the node shares with its parent, so a partition
takes effect at once, without the node's cooperation.
"""

from __future__ import annotations

import asyncio
import mmap
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, cast

from loggos.base.interfaces import ProtocolFactory
from loggos.host.network import HostNetwork, HostServer

POLL_S: Final = 0.005  # how often a partitioned proxy checks whether it has been healed


class PartitionSwitch:
    """Turns a node's partition on and off. It is shared with the processes that are forked after its creation."""

    def __init__(self) -> None:
        self._byte = mmap.mmap(-1, 1)

    @property
    def is_cut(self) -> bool:
        """Whether the node is partitioned."""
        return self._byte[0] != 0

    def set(self, cut: bool) -> None:
        """Start or heal the partition."""
        self._byte[0] = cut


class FaultProxy(asyncio.Protocol):
    """Wraps the protocol of one connection. During a partition, it queues the events of both directions in order."""

    def __init__(self, switch: PartitionSwitch, inner: asyncio.Protocol | asyncio.BufferedProtocol) -> None:
        self._switch = switch
        self._inner = inner
        self._waiting: list[Callable[[], object]] = []
        self.held_bytes = 0  # written by the node during the partition

    def forwards_immediately(self) -> bool:
        """Return whether events pass immediately: there is no partition and nothing is queued."""
        return not self._waiting and not self._switch.is_cut

    def defer(self, event: Callable[[], object]) -> None:
        """Queue an event until the partition is healed."""
        if not self._waiting:
            asyncio.get_running_loop().call_later(POLL_S, self._poll)
        self._waiting.append(event)

    def _poll(self) -> None:
        if self._switch.is_cut:
            asyncio.get_running_loop().call_later(POLL_S, self._poll)
            return
        waiting = self._waiting
        self._waiting = []
        self.held_bytes = 0
        for event in waiting:
            event()

    def _forward(self, event: Callable[..., object], *values: object) -> None:
        if self.forwards_immediately():
            event(*values)
        else:
            self.defer(partial(event, *values))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        wrapped = ProxyTransport(self, cast(asyncio.Transport, transport))
        self._forward(self._inner.connection_made, wrapped)

    def data_received(self, data: bytes) -> None:
        self._forward(self._deliver, data)

    def _deliver(self, data: bytes) -> None:
        """Deliver data as the event loop does, to either a plain or a buffered protocol."""
        if not isinstance(self._inner, asyncio.BufferedProtocol):
            self._inner.data_received(data)
            return
        while data:
            buffer = memoryview(self._inner.get_buffer(len(data))).cast("B")
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            data = data[size:]
            self._inner.buffer_updated(size)

    def eof_received(self) -> None:
        self._forward(self._inner.eof_received)

    def connection_lost(self, exc: Exception | None) -> None:
        self._forward(self._inner.connection_lost, exc)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()


class ProxyTransport:
    """The transport that the node sees. Writes go through the proxy, and everything else goes to the real transport."""

    def __init__(self, proxy: FaultProxy, transport: asyncio.Transport) -> None:
        self._proxy = proxy
        self._transport = transport

    def write(self, data: bytes) -> None:
        self.writelines([data])

    def writelines(self, pieces: Iterable[Any]) -> None:
        if self._proxy.forwards_immediately():
            self._transport.writelines(pieces)
            return
        data = b"".join(pieces)
        self._proxy.held_bytes += len(data)
        self._proxy.defer(partial(self._transport.write, data))

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size() + self._proxy.held_bytes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


class PartitionableNetwork(HostNetwork):
    """A network that sends a node's peer traffic through proxies: all outgoing connections, and those accepted on `peer_port`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, switch: PartitionSwitch, peer_port: int) -> None:
        super().__init__(loop)
        self._switch = switch
        self._peer_port = peer_port

    def _through_proxy(self, factory: ProtocolFactory) -> ProtocolFactory:
        return lambda: FaultProxy(self._switch, cast("asyncio.Protocol | asyncio.BufferedProtocol", factory()))

    async def listen(self, host: str, port: int, factory: ProtocolFactory) -> HostServer:
        return await super().listen(host, port, self._through_proxy(factory) if port == self._peer_port else factory)

    async def connect(self, host: str, port: int, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        while self._switch.is_cut:  # noqa: ASYNC110  # another process sets the switch
            await asyncio.sleep(POLL_S)
        return await super().connect(host, port, self._through_proxy(factory))
