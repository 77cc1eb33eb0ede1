"""A replicated log without consensus, for tests of the coordination service.

`FakeCluster` holds a single list of entries, and each node has a `FakeLog` with a real state machine. By default, every node
applies an entry in the loop iteration after it is proposed. A node whose `held` flag is set lags behind until `step` is called.
The default clock moves only when the test advances it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from loggos.base.errors import OverloadedError
from loggos.base.ids import NO_NODE, Index, NodeId, Stamps
from loggos.base.interfaces import LogListener, ProtocolFactory
from loggos.base.limits import HEARTBEAT_MS
from loggos.coordination.service import CoordinationService, ServiceOptions
from loggos.coordination.state_machine import CoordinationStateMachine
from loggos.coordination.zookeeper.server import ZooKeeperServer
from loggos.node.feature_levels import NEWEST_LEVEL

WALL_MS = 1_700_000_000_000


class FakeClock:
    """A clock that only the test advances."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def monotonic(self) -> float:
        return self.now_s

    def wall_ms(self) -> int:
        return WALL_MS + int(self.now_s * 1000)


class FakeEntropy:
    """Returns a counter in place of random values."""

    def __init__(self) -> None:
        self.drawn = 0

    def token(self, size_bytes: int) -> bytes:
        self.drawn += 1
        return self.drawn.to_bytes(size_bytes, "big")

    def below(self, bound: int) -> int:
        self.drawn += 1
        return self.drawn % bound


class FakeSpawner:
    """A spawner that discards background tasks, so that tests call `tick` themselves. With `live`, it runs the tasks."""

    def __init__(self, live: bool = False) -> None:
        self.live = live
        self.tasks: list[asyncio.Task[None]] = []

    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        if not self.live:
            coroutine.close()
            coroutine = _nothing()
        task = asyncio.get_running_loop().create_task(coroutine, name=name)
        self.tasks.append(task)
        return task


async def _nothing() -> None:
    return


class LoopNetwork:
    """The `Network` interface on the running loop, for tests that use real sockets."""

    async def listen(self, host: str, port: int, factory: ProtocolFactory) -> Any:
        server = await asyncio.get_running_loop().create_server(factory, host, port)
        return LoopServer(server)

    async def connect(self, host: str, port: int, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        return await asyncio.get_running_loop().create_connection(factory, host, port)  # type: ignore[return-value]


class LoopServer:
    def __init__(self, server: asyncio.Server) -> None:
        self._server = server
        self.port: int = server.sockets[0].getsockname()[1]

    def close(self) -> None:
        self._server.close()


class FakeLog:
    """One node's log, which applies the entries of a `FakeCluster` to that node's state machine."""

    def __init__(self, cluster: FakeCluster, node: NodeId) -> None:
        self.cluster, self.node = cluster, node
        self.machine = CoordinationStateMachine()
        self.follower: LogListener | None = None
        self.index = Index(0)
        self.applied = 0  # the number of entries applied
        self.held = False
        self.full = False
        self.plain = True  # Use `apply_fast` unless the listener needs every command, as the registry does.
        self.plainly = 0  # the number of entries applied by `apply_fast`
        self.barriers: list[Callable[[Index | None], None]] = []
        self.hold_barriers = False
        self.barriers_asked = 0
        self.forgotten: set[int] = set()  # the positions of the entries that were pending when `interrupt` was called

    @property
    def leader(self) -> NodeId:
        return self.cluster.leader

    @property
    def level(self) -> int:
        return NEWEST_LEVEL

    @property
    def cluster_ms(self) -> int:
        return self.cluster.cluster_ms()

    def propose(self, machine: int, command: bytes) -> None:
        if self.full:
            raise OverloadedError("full")
        self.cluster.append(self.node, command)

    def subscribe(self, machine: int, follower: LogListener) -> None:
        self.follower = follower

    def send_to_peer(self, node: NodeId, machine: int, note: bytes) -> None:
        follower = self.cluster.logs[node].follower
        assert follower is not None
        follower.on_peer_message(self.node, note)

    def read_barrier(self, done: Callable[[Index | None], None]) -> None:
        self.barriers_asked += 1
        if self.hold_barriers:
            self.barriers.append(done)
        else:
            asyncio.get_running_loop().call_soon(lambda: (self.step(), done(self.index)))

    def release_barriers(self, ok: bool = True) -> None:
        barriers, self.barriers = self.barriers, []
        for done in barriers:
            done(self.index if ok else None)

    def step(self, count: int | None = None, batch: bool = True) -> None:
        """Apply up to `count` pending entries, by default all. They form one batch, or one batch each if `batch` is false."""
        assert self.follower is not None
        end = len(self.cluster.entries) if count is None else min(self.applied + count, len(self.cluster.entries))
        if self.applied == end:
            return
        while self.applied < end:
            origin, command, stamps = self.cluster.entries[self.applied]
            mine = origin == self.node and self.applied not in self.forgotten
            self.applied += 1
            if not (self.plain and not self.follower.needs_every_command() and self._apply_plain(command, stamps, mine)):
                answer = mine and self.follower.wants_reply(command)
                outcome = self.machine.apply(Index(self.index + 1), stamps, command, answer)
                self.index = Index(self.index + len(outcome.codes))
                self.follower.applied(self.index, command, outcome)
            if not batch:
                self.follower.batch_done(self.index)
        if batch:
            self.follower.batch_done(self.index)

    def _apply_plain(self, command: bytes, stamps: Stamps, mine: bool) -> bool:
        assert self.follower is not None
        index = Index(self.index + 1)
        plain = self.machine.apply_fast(command, 0, len(command), index, stamps)
        if plain is None:
            return False
        self.plainly += 1
        self.index = index
        if mine:
            self.follower.applied_fast(index, plain)
        return True

    def interrupt(self) -> None:
        """Notify this node that the outcome of its pending proposals is unknown."""
        assert self.follower is not None
        self.forgotten.update(range(self.applied, len(self.cluster.entries)))
        self.follower.interrupted()


class FakeCluster:
    """Coordination services on nodes 1 to `count`, which share one list of log entries. Node 1 is the initial leader."""

    def __init__(
        self,
        count: int = 1,
        *,
        options: ServiceOptions | None = None,
        auto: bool = True,
        live_ticks: bool = False,
        clock: Any = None,
        service: type[CoordinationService] = CoordinationService,
    ) -> None:
        self.clock = clock or FakeClock()
        self.entries: list[tuple[NodeId, bytes, Stamps]] = []
        self.leader = NodeId(1)
        self.auto = auto
        self._scheduled = False
        self.spawner = FakeSpawner(live_ticks)
        self.entropy = FakeEntropy()
        self.logs = {NodeId(n): FakeLog(self, NodeId(n)) for n in range(1, count + 1)}
        self.services = {
            node: service(log, log.machine, self.clock, self.entropy, self.spawner, node=node, options=options)
            for node, log in self.logs.items()
        }
        self.listeners = {node: ZooKeeperServer(s) for node, s in self.services.items()}

    def start(self) -> FakeCluster:
        for service in self.services.values():
            service.start()
        self._polling = self.spawner.spawn(self._poll(), "poll")
        return self

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(HEARTBEAT_MS / 1000)
            for service in self.services.values():
                service.poll(self.clock.monotonic())

    def stop(self) -> None:
        self._polling.cancel()
        for listener in self.listeners.values():
            listener.close()
        for service in self.services.values():
            service.stop()

    def cluster_ms(self) -> int:
        return int(self.clock.monotonic() * 1000)

    def append(self, origin: NodeId, command: bytes) -> None:
        self.entries.append((origin, command, Stamps(self.clock.wall_ms(), self.cluster_ms(), NEWEST_LEVEL)))
        if self.auto and not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._apply_all)

    def _apply_all(self) -> None:
        self._scheduled = False
        for log in self.logs.values():
            if not log.held:
                log.step()

    def lead(self, node: NodeId) -> None:
        """Change the leader (0 for none), and notify every node."""
        self.leader = node
        for own, service in self.services.items():
            service.leader_changed(node, node != NO_NODE and node == own)

    def advance(self, seconds: float, step_s: float = 0.05) -> None:
        """Advance the clock in steps of `step_s`, and call every service's `tick` after each step."""
        for _ in range(round(seconds / step_s)):
            self.clock.now_s += step_s
            for service in self.services.values():
                service.tick()
