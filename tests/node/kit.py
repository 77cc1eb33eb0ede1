"""A harness for tests of the replicated log, in a real or simulated environment.

It provides two small state machines (`Ledger` and `Echo`), a log listener that records its callbacks (`Watcher`), and a cluster
whose nodes run no client-facing services (`MemberCluster`).
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Protocol

from loggos.base.events import Event, EventType
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import Environment, Log
from loggos.base.steps import DigestSteps, Steps
from loggos.host.environment import HostEnvironment
from loggos.host.loop import run as run_loop
from loggos.node.batch import parse_runs
from loggos.node.config import NodeConfig, Ports
from loggos.node.feature_levels import NEWEST_LEVEL
from loggos.node.remote.client import RemoteLog
from loggos.node.remote.mirror import FollowedMachine, StateMachineMirror
from loggos.node.remote.server import LogServer
from loggos.node.replica import Replica
from loggos.node.startup import ClusterMember, MemberComponents
from loggos.node.state_machine_registry import StateMachineRegistry
from loggos.node.storage_sizes import StorageSizes
from loggos.sim.environment.hosts import SimEnvironment, SimHost
from loggos.storage.journal import Journal
from tests.reserved_ports import free_ports
from tests.waiting import until

LEDGER, ECHO = 7, 8
PEER_PORT = 2185
CONSENSUS = os.environ.get("LOGGOS_TEST_CONSENSUS", "paxos")  # test_on_raft.py sets it
SMALL = StorageSizes(segment_bytes=64 << 10, snapshot_journal_bytes=32 << 10, log_tail_bytes=16 << 10)


class OlderJournal(Journal):
    """The journal of releases that kept no copy of the node's identity in it."""

    def __init__(self, *args: Any, owner: bytes = b"", **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)


class ThisRegistry(StateMachineRegistry):
    """A registry that knows only the newest feature level, so its clusters start at that level."""

    levels = range(NEWEST_LEVEL, NEWEST_LEVEL + 1)


@dataclass(slots=True)
class Outcome:
    """The result of a ledger command, with a code and a total per operation. `replies` is None unless they were requested."""

    codes: list[int]
    totals: list[int]
    replies: list[str] | None = None
    left: list[int] | None = None

    @property
    def marks(self) -> list[int]:
        return self.codes if self.left is None else self.left


class OutcomeJson:
    """Encodes and decodes the outcomes of `Ledger` and `Echo` as JSON."""

    def encode(self, outcome: Any, replies: bool) -> bytes:
        return json.dumps([outcome.codes, outcome.totals, outcome.replies if replies else None]).encode()

    def decode(self, data: bytes) -> Outcome:
        return Outcome(*json.loads(data))


class Booked(Event, frozen=True):
    """The event that a ledger emits for a command. It holds the total after each of the command's operations."""

    totals: list[int]


class Ledger:
    """A state machine that keeps a running total for each name.

    A command consists of `name=amount` operations, separated by ';'. A negative amount is rejected with code -1.
    """

    ID = LEDGER
    EMITS: tuple[EventType, ...] = (Booked,)
    slice_items = 50

    def __init__(self) -> None:
        self.totals: dict[str, int] = {}
        self.applied: list[bytes] = []  # the commands applied since the start or the last restore
        self.last_cluster_ms = 0

    def apply(self, first_index: Index, stamps: Any, command: bytes, answer: bool) -> Outcome:
        self.applied.append(command)
        self.last_cluster_ms = stamps.cluster_ms
        outcome = Outcome([], [], [] if answer else None)
        for number, operation in enumerate(command.split(b";")):
            name, _, amount = operation.partition(b"=")
            change = self.change_of(int(amount.strip(b".")))
            key = name.decode()
            if change >= 0:
                self.totals[key] = self.totals.get(key, 0) + change
            outcome.codes.append(0 if change >= 0 else -1)
            outcome.totals.append(self.totals.get(key, 0))
            if outcome.replies is not None:
                outcome.replies.append(f"{first_index + number}:{key}={outcome.totals[-1]}")
        return outcome

    def change_of(self, amount: int) -> int:
        return amount

    def events(self, outcome: Outcome, kinds: Collection[EventType]) -> list[Event]:
        assert list(kinds) == [Booked], "it is asked for what someone hears"
        return [Booked(outcome.totals)]

    def snapshot(self) -> Iterator[bytes]:
        items = list(self.totals.items())
        for start in range(0, len(items), self.slice_items):
            yield json.dumps(items[start : start + self.slice_items]).encode()

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        totals: dict[str, int] = {}
        for chunk in chunks:
            totals.update(json.loads(chunk))
            yield

        def replace() -> None:
            self.totals, self.applied = totals, []

        return replace

    def item_count(self) -> int:
        return len(self.totals)

    def digest_steps(self) -> DigestSteps:
        copy = Ledger()
        copy.totals = dict(self.totals)
        yield
        return copy.digest()

    def digest(self) -> int:
        return sum(total * (1 + sum(name.encode())) for name, total in self.totals.items()) & 0xFFFFFFFF


class Echo(Ledger):
    """A second ledger, which also consumes the events of the first."""

    ID = ECHO
    EMITS = ()
    CONSUMES: tuple[EventType, ...] = (Booked,)

    def __init__(self) -> None:
        super().__init__()
        self.received: list[tuple[int, Event]] = []

    def handle_event(self, index: Index, stamps: Any, event: Event) -> bool:
        self.received.append((index, event))
        return True


class Watcher:
    """A log listener that records its notifications in `events`, in order, and expired commands in `lapses`."""

    def __init__(self, log: Log | None = None) -> None:
        self.log = log
        self.events: list[tuple[Any, ...]] = []
        self.asked: list[bytes] = []
        self.answers = True
        self.lapses: list[bytes] = []

    def on_expired(self, command: bytes) -> None:
        self.lapses.append(command)

    def wants_reply(self, command: bytes) -> bool:
        self.asked.append(command)
        return self.answers

    def has_waiters(self) -> bool:
        return True

    def needs_every_command(self) -> bool:
        return True

    def applied_fast(self, index: Index, result: Any) -> None:
        raise AssertionError("it needs to be notified of everything")

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        if self.log is not None:
            assert self.log.index == index
        self.events.append(("applied", int(index), command, outcome.codes, outcome.totals, outcome.replies))

    def batch_done(self, index: Index) -> None:
        self.events.append(("batch_done", int(index)))

    def interrupted(self) -> None:
        self.events.append(("interrupted",))

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        self.events.append(("leader_changed", int(leader), is_self))

    def restored(self) -> None:
        self.events.append(("restored",))

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        self.events.append(("peer_note", int(sender), message))

    def of(self, kind: str) -> list[tuple[Any, ...]]:
        return [event for event in self.events if event[0] == kind]

    @property
    def commands(self) -> list[bytes]:
        return [event[2] for event in self.of("applied")]


def commands_of(data: bytes, offset: int = 0) -> list[tuple[int, NodeId, int, bytes]]:
    """Parse a batch, and return (state machine id, origin node, epoch, command) for each command in it."""
    return [(machine, origin, epoch, data[at:end]) for machine, origin, epoch, at, end in parse_runs(data, offset)]


class NodeHosts(Protocol):
    """The real or simulated hosts that run a cluster's nodes."""

    def address(self, number: int) -> str: ...

    def begin(self, node: ClusterNode, main: Callable[[Environment], Coroutine[Any, Any, None]]) -> None: ...

    async def on(self, number: int, work: Callable[[], Any]) -> Any:
        """Call `work` on the host of node `number`, and return its result. A coroutine is awaited."""
        ...

    async def end(self, node: ClusterNode) -> None: ...

    def socket(self, number: int) -> str: ...


@dataclass(eq=False)
class ClusterNode:
    """One node, with its state machines, log records and fatal errors."""

    cluster: MemberCluster
    number: int
    env: Environment | None = None
    member: ClusterMember | None = None
    server: LogServer | None = None
    machines: list[Any] = field(default_factory=list)
    log: list[tuple[str, dict[str, Any]]] = field(default_factory=list)
    fatal: list[BaseException] = field(default_factory=list)

    @property
    def replica(self) -> Replica:
        assert self.member is not None and self.member.replica is not None
        return self.member.replica

    @property
    def runs(self) -> bool:
        return self.member is not None and self.member.replica is not None and not self.member.replica.stopped

    @property
    def ledger(self) -> Any:
        return self.machines[0]

    def logged(self, event: str) -> list[dict[str, Any]]:
        return [fields for name, fields in self.log if name == event]


class MemberCluster:
    """A cluster whose nodes replicate the log but do not listen for clients.

    To customise the nodes, set `parts`, `machines` or `serves` before calling `start`.
    """

    def __init__(self, site: NodeHosts, voters: int = 3, learners: int = 0) -> None:
        self.site, self.voters, self.learners = site, voters, learners
        self.nodes = {number: ClusterNode(self, number) for number in range(1, voters + learners + 1)}
        self.up: dict[int, None] = {}
        self.consensus = CONSENSUS
        self.settings: dict[str, Any] = {}  # further keys of the configuration
        self.parts = MemberComponents(sizes=SMALL, registry=ThisRegistry)
        self.parts_of: dict[int, MemberComponents] = {}
        self.machines: Callable[[int], list[Any]] = lambda number: [Ledger()]
        self.serves: list[int] = []  # the ids of the state machines that other processes can follow through a `LogServer`
        self.codecs: dict[int, Any] = {}  # outcome codecs by state machine id; the default is `OutcomeJson`
        self.server_kind: type[LogServer] = SteppingServer
        self.server_options: dict[str, Any] = {}
        self.attach: Callable[[ClusterNode], None] = lambda node: None

    def config(self, number: int) -> NodeConfig:
        addresses = {str(i): self.site.address(i) for i in self.nodes}
        peer = int(addresses[str(number)].rpartition(":")[2])
        return NodeConfig(
            id=number,
            voters={name: address for name, address in addresses.items() if int(name) <= self.voters},
            learners={name: address for name, address in addresses.items() if int(name) > self.voters},
            data="/",
            cluster="kit",
            consensus=self.consensus,
            host=addresses[str(number)].rpartition(":")[0],
            ports=Ports(peer=peer),
            insecure=True,
            **self.settings,
        )

    def start(self, *numbers: int) -> None:
        for number in numbers or self.nodes:
            node = self.nodes[number]
            self.up[number] = None
            node.member = node.server = None
            self.site.begin(node, lambda env, node=node: self._main(node, env))  # type: ignore[misc]

    async def _main(self, node: ClusterNode, env: Environment) -> None:
        node.env, node.machines = env, self.machines(node.number)
        parts = self.parts_of.get(node.number, self.parts)
        node.member = ClusterMember(
            self.config(node.number),
            env,
            lambda: node.machines,
            lambda event, **fields: node.log.append((event, fields)),
            node.fatal.append,
            parts,
        )
        await node.member.start(lambda replica: self._attach(node, replica))
        if node.server is not None:
            await node.server.start(self.site.socket(node.number))

    def _attach(self, node: ClusterNode, replica: Replica) -> None:
        if self.serves:
            assert node.env is not None
            codecs = {machine.ID: OutcomeJson() for machine in node.machines} | self.codecs
            log = lambda event, **fields: node.log.append((event, fields))
            options = {"cluster": "kit", "log": log, **self.server_options}
            node.server = self.server_kind(node.env, replica, self.serves, codecs, **options)
        node.member.replica = replica  # type: ignore[union-attr]
        self.attach(node)

    async def stop(self, *numbers: int) -> None:
        for number in numbers or self.nodes:
            self.up.pop(number, None)
            await self.site.end(self.nodes[number])

    def running(self) -> list[ClusterNode]:
        return [node for node in self.nodes.values() if node.runs]

    @property
    def leader(self) -> ClusterNode | None:
        for node in self.running():
            if node.replica.leader == node.number:
                return node
        return None

    async def until_led(self) -> ClusterNode:
        await until(lambda: self.leader is not None and all(node.replica.leader == self.leader.number for node in self.running()))
        assert self.leader is not None
        return self.leader

    async def propose(self, number: int, *commands: bytes, machine: int = LEDGER) -> None:
        def propose_all() -> None:
            for command in commands:
                self.nodes[number].replica.propose(machine, command)

        await self.site.on(number, propose_all)

    async def until_equal(self, *numbers: int) -> None:
        """Wait until these nodes have applied every chosen slot. The default is all nodes that are up."""
        nodes = [self.nodes[number] for number in numbers or self.up]
        await until(
            lambda: (
                all(node.runs for node in nodes)
                and len({(n.replica.registry.slot, n.replica.registry.rolling_digest) for n in nodes}) == 1
                and all(n.replica.engine.status().chosen == n.replica.registry.slot for n in nodes)
            )
        )


class SimHosts:
    """Runs each node on its own simulated host. The hosts are named n1, n2 and so on."""

    def __init__(self, env: SimEnvironment, nodes: int) -> None:
        self.env = env
        self.hosts: dict[int, SimHost] = {number: env.host(f"n{number}") for number in range(1, nodes + 1)}

    def address(self, number: int) -> str:
        return f"{self.hosts[number].address}:{PEER_PORT}"

    def socket(self, number: int) -> str:
        return "log.sock"

    def begin(self, node: ClusterNode, main: Callable[[Environment], Coroutine[Any, Any, None]]) -> None:
        self.hosts[node.number].start(main, "node")

    async def on(self, number: int, work: Callable[[], Any]) -> Any:
        results: list[Any] = []

        async def main(env: Environment) -> None:
            try:
                result = work()
                results.append(await result if asyncio.iscoroutine(result) else result)
            except Exception as error:  # handed to the test, which runs outside of the host
                results.append(error)

        await asyncio.wait([self.hosts[number].start(main, "work")])
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    async def end(self, node: ClusterNode) -> None:
        if self.hosts[node.number].is_running:
            self.hosts[node.number].crash()
        node.member = node.server = None

    def crash(self, node: ClusterNode, **how: Any) -> None:
        self.hosts[node.number].crash(**how)
        node.member = node.server = None


class RealHosts:
    """Runs all nodes in the test's process, with real sockets and files."""

    def __init__(self, directory: Path, nodes: int) -> None:
        self.directory = directory
        self.ports = free_ports(nodes)
        self.worlds: dict[int, HostEnvironment] = {}

    def address(self, number: int) -> str:
        return f"127.0.0.1:{self.ports[number - 1]}"

    def socket(self, number: int) -> str:
        return str(self.directory / f"{number}.sock")

    def begin(self, node: ClusterNode, main: Callable[[Environment], Coroutine[Any, Any, None]]) -> None:
        env = HostEnvironment(self.directory / str(node.number), lambda name, error: node.fatal.append(error))
        self.worlds[node.number] = env
        env.spawner.spawn(main(env), "node")

    async def on(self, number: int, work: Callable[[], Any]) -> Any:
        result = work()
        return await result if asyncio.iscoroutine(result) else result

    async def end(self, node: ClusterNode) -> None:
        env = self.worlds.pop(node.number, None)
        if env is not None:
            if node.server is not None:
                node.server.stop()
            if node.member is not None:
                node.member.stop()
            await env.close()
        node.member = node.server = None


Scenario = Callable[[MemberCluster], Coroutine[Any, Any, None]]


def in_simulation(scenario: Scenario, voters: int = 3, learners: int = 0, seed: int = 1, limit_s: float = 300.0) -> str:
    """Run a scenario in the simulator, and return the hash of its trace."""
    with SimEnvironment(seed) as env:
        env.run(scenario(MemberCluster(SimHosts(env, voters + learners), voters, learners)), limit_s)
        return env.digest()


def on_host(scenario: Scenario, directory: Path, voters: int = 3) -> None:
    """Run a scenario on real sockets and files."""

    async def main() -> None:
        cluster = MemberCluster(RealHosts(directory, voters), voters)
        try:
            async with asyncio.timeout(60):
                await scenario(cluster)
        finally:
            await cluster.stop()

    run_loop(main, prefer_uvloop=False)


class SteppingLog(RemoteLog):
    """Restores its state one step per loop iteration, although simulated iterations take no time."""

    state_turn_ms = 0


class SteppingServer(LogServer):
    state_turn_ms = 0


async def connect(node: ClusterNode, machine: Any = None, **options: Any) -> tuple[RemoteLog, Any, Watcher]:
    """Follow one state machine, by default a `Ledger`, through the node's log socket, as another process would.

    Return the remote log, the local copy of the state machine, and its `Watcher`.
    """
    copy = machine if machine is not None else Ledger()
    log, watchers = await connect_all(node, copy, **options)
    return log, copy, watchers[copy.ID]


async def connect_all(
    node: ClusterNode,
    *copies: Any,
    name: str = "test",
    replies: bool = True,
    has_state: bool = True,
    kind: type[SteppingLog] = SteppingLog,
    **options: Any,
) -> tuple[RemoteLog, dict[int, Watcher]]:
    """Follow several state machines through the node's log socket. Return the remote log, and a `Watcher` by machine id."""
    watchers: dict[int, Watcher] = {}

    async def start() -> RemoteLog:
        assert node.env is not None
        log = kind(
            node.env,
            node.cluster.site.socket(node.number),
            {
                copy.ID: FollowedMachine(OutcomeJson(), StateMachineMirror(copy) if has_state else None, replies)
                for copy in copies
            },
            cluster=options.pop("cluster", "kit"),
            node=options.pop("node_id", NodeId(node.number)),
            name=name,
            log=lambda event, **fields: node.log.append((event, fields)),
            fatal=node.fatal.append,
        )
        for copy in copies:
            watchers[copy.ID] = Watcher(log)
            log.subscribe(copy.ID, watchers[copy.ID])
        await log.start()
        return log

    return await node.cluster.site.on(node.number, start), watchers


def with_sizes(parts: MemberComponents, **sizes: int) -> MemberComponents:
    return replace(parts, sizes=replace(parts.sizes, **sizes))
