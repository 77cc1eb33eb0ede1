"""The wire between a test cluster's node and the other nodes, which can be cut: what goes either way waits until it is whole.

As after a cut in a real network nobody is told: connections stay open and silent, new ones do not come about, and what was under
way arrives once the cut is healed. Clients still reach the node. The switch is one byte of memory that the node shares with the
process that started it, so a cut holds at once, without a word from the node.
"""

from __future__ import annotations

import asyncio
import mmap
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, cast

from loggos.base.interfaces import ProtocolFactory
from loggos.host.network import HostNetwork, HostServer

POLL_S: Final = 0.005  # how often a cut cable looks whether it is whole again


class PartitionSwitch:
    """Shared with the processes that are forked after it was made."""

    def __init__(self) -> None:
        self._byte = mmap.mmap(-1, 1)

    @property
    def is_cut(self) -> bool:
        return self._byte[0] != 0

    def set(self, cut: bool) -> None:
        self._byte[0] = cut


class FaultProxy(asyncio.Protocol):
    """Between one connection and the node's protocol for it. What happens on either side while it is cut waits, in order."""

    def __init__(self, switch: PartitionSwitch, inner: asyncio.Protocol | asyncio.BufferedProtocol) -> None:
        self._switch, self._inner = switch, inner
        self._waiting: list[Callable[[], object]] = []
        self.held_bytes = 0  # that the node has written

    def is_passing(self) -> bool:
        return not self._waiting and not self._switch.is_cut

    def defer(self, event: Callable[[], object]) -> None:
        if not self._waiting:
            asyncio.get_running_loop().call_later(POLL_S, self._poll)
        self._waiting.append(event)

    def _poll(self) -> None:
        if self._switch.is_cut:
            asyncio.get_running_loop().call_later(POLL_S, self._poll)
            return
        waiting, self._waiting, self.held_bytes = self._waiting, [], 0
        for event in waiting:
            event()

    def _pass_on(self, event: Callable[..., object], *values: object) -> None:
        if self.is_passing():
            event(*values)
        else:
            self.defer(partial(event, *values))

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        near = ProxyTransport(self, cast(asyncio.Transport, transport))
        self._pass_on(self._inner.connection_made, near)

    def data_received(self, data: bytes) -> None:
        self._pass_on(self._deliver, data)

    def _deliver(self, data: bytes) -> None:
        """As the loop does it for either kind of protocol."""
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
        self._pass_on(self._inner.eof_received)

    def connection_lost(self, exc: Exception | None) -> None:
        self._pass_on(self._inner.connection_lost, exc)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()


class ProxyTransport:
    """The transport as the node sees it: what it writes goes through the cable, all else is the real one's."""

    def __init__(self, proxy: FaultProxy, far: asyncio.Transport) -> None:
        self._proxy, self._far = proxy, far

    def write(self, data: bytes) -> None:
        self.writelines([data])

    def writelines(self, pieces: Iterable[Any]) -> None:
        if self._proxy.is_passing():
            self._far.writelines(pieces)
            return
        data = b"".join(pieces)
        self._proxy.held_bytes += len(data)
        self._proxy.defer(partial(self._far.write, data))

    def get_write_buffer_size(self) -> int:
        return self._far.get_write_buffer_size() + self._proxy.held_bytes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._far, name)


class PartitionableNetwork(HostNetwork):
    """A node's network of which the part between nodes goes through cables: what is dialled, and what comes to `peer_port`."""

    def __init__(self, loop: asyncio.AbstractEventLoop, switch: PartitionSwitch, peer_port: int) -> None:
        super().__init__(loop)
        self._switch, self._peer_port = switch, peer_port

    def _through_proxy(self, factory: ProtocolFactory) -> ProtocolFactory:
        return lambda: FaultProxy(self._switch, cast("asyncio.Protocol | asyncio.BufferedProtocol", factory()))

    async def listen(self, host: str, port: int, factory: ProtocolFactory) -> HostServer:
        return await super().listen(host, port, self._through_proxy(factory) if port == self._peer_port else factory)

    async def connect(self, host: str, port: int, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        while self._switch.is_cut:  # noqa: ASYNC110 (another process sets it)
            await asyncio.sleep(POLL_S)
        return await super().connect(host, port, self._through_proxy(factory))
