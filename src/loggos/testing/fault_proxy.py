"""A fault-injecting proxy that partitions a node of a test cluster from the other nodes. Clients can still reach the node.

As in a real partition, neither side is notified: connections stay open and silent, new ones are not established, and data in
flight arrives once the partition is healed. The partition is switched by one byte of memory that the node shares with its parent
process, so a partition takes effect at once, without the node's cooperation.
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
    """A flag in shared memory that cuts a test node off from the other nodes. Processes forked after its creation share it."""

    def __init__(self) -> None:
        self._byte = mmap.mmap(-1, 1)

    @property
    def is_cut(self) -> bool:
        """Whether the node is cut off from the other nodes by a simulated network partition."""
        return self._byte[0] != 0

    def set(self, cut: bool) -> None:
        """Start the node's simulated network partition if `cut` is true, and otherwise heal it."""
        self._byte[0] = cut


class FaultProxy(asyncio.Protocol):
    """Wraps the asyncio protocol of one connection between test nodes.

    During a simulated network partition, it queues the connection's events and data, in both directions and in order.
    """

    def __init__(self, switch: PartitionSwitch, inner: asyncio.Protocol | asyncio.BufferedProtocol) -> None:
        self._switch = switch
        self._inner = inner
        self._waiting: list[Callable[[], object]] = []
        self.held_bytes = 0  # written by the node during the partition

    def forwards_immediately(self) -> bool:
        """Return whether traffic is forwarded without delay: there is no simulated network partition, and nothing is queued."""
        return not self._waiting and not self._switch.is_cut

    def defer(self, event: Callable[[], object]) -> None:
        """Queue `event`, a callback that delivers or sends data, until the simulated network partition is healed."""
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
        """Give the wrapped protocol a transport whose writes are held back during a simulated network partition."""
        wrapped = ProxyTransport(self, cast(asyncio.Transport, transport))
        self._forward(self._inner.connection_made, wrapped)

    def data_received(self, data: bytes) -> None:
        """Pass received data to the wrapped protocol, or queue it during a simulated network partition."""
        self._forward(self._deliver, data)

    def _deliver(self, data: bytes) -> None:
        """Pass received data to the wrapped asyncio protocol, which may be a Protocol or a BufferedProtocol."""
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
        """Pass the end of the stream to the wrapped protocol, or queue it during a simulated network partition."""
        self._forward(self._inner.eof_received)

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass the loss of the connection to the wrapped protocol, or queue it during a simulated network partition."""
        self._forward(self._inner.connection_lost, exc)

    def pause_writing(self) -> None:
        """Pass asyncio's request to pause writing to the wrapped protocol."""
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        """Pass asyncio's request to resume writing to the wrapped protocol."""
        self._inner.resume_writing()


class ProxyTransport:
    """Wraps an asyncio transport, and holds back its writes during a simulated network partition. Other calls pass through."""

    def __init__(self, proxy: FaultProxy, transport: asyncio.Transport) -> None:
        self._proxy = proxy
        self._transport = transport

    def write(self, data: bytes) -> None:
        """Send `data`, or queue it during a simulated network partition."""
        self.writelines([data])

    def writelines(self, pieces: Iterable[Any]) -> None:
        """Send a sequence of buffers, or queue them during a simulated network partition."""
        if self._proxy.forwards_immediately():
            self._transport.writelines(pieces)
            return
        data = b"".join(pieces)
        self._proxy.held_bytes += len(data)
        self._proxy.defer(partial(self._transport.write, data))

    def get_write_buffer_size(self) -> int:
        """Return the number of unsent bytes, including those that a simulated network partition holds back."""
        return self._transport.get_write_buffer_size() + self._proxy.held_bytes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


class PartitionableNetwork(HostNetwork):
    """The network of a test node, in which traffic with other nodes can be blocked to simulate a partition.

    This affects all outgoing connections and those accepted on `peer_port`, but not the connections of clients.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, switch: PartitionSwitch, peer_port: int) -> None:
        super().__init__(loop)
        self._switch = switch
        self._peer_port = peer_port

    def _through_proxy(self, factory: ProtocolFactory) -> ProtocolFactory:
        return lambda: FaultProxy(self._switch, cast("asyncio.Protocol | asyncio.BufferedProtocol", factory()))

    async def listen(self, host: str, port: int, factory: ProtocolFactory, *, nodes_only: bool = False) -> HostServer:
        """Listen on a port. If it is the port for other nodes, its connections are blocked while this node is partitioned."""
        return await super().listen(host, port, self._through_proxy(factory) if port == self._peer_port else factory)

    async def connect(self, host: str, port: int, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        """Connect to another node. While this node is partitioned, the call waits, and established connections are blocked."""
        while self._switch.is_cut:  # noqa: ASYNC110  # another process sets the switch
            await asyncio.sleep(POLL_S)
        return await super().connect(host, port, self._through_proxy(factory))
