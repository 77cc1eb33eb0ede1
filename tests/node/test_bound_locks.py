"""A service in a process of its own ties its work to a lock, without a copy of the tree: it asks, and hears when that is gone."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from loggos.base.events import Event, EventType, LockBound, LockReleased
from loggos.base.ids import Index, NodeId, SessionId
from loggos.base.interfaces import Priority
from loggos.coordination.commands import MACHINE_ID, encode_attach, encode_bind, encode_requests
from loggos.coordination.lock_binding import ResultCodesCodec
from loggos.coordination.state_machine import CoordinationStateMachine
from loggos.coordination.zookeeper.codec import encode_request
from loggos.node.remote.mirror import FollowedMachine, StateMachineMirror
from tests.coordination.kit import create, delete, set_data
from tests.node.kit import LEDGER, ClusterNode, Ledger, MemberCluster, OutcomeJson, SteppingLog, Watcher, in_simulation
from tests.waiting import until


class Producers(Ledger):
    """Who holds which lock, by what it hears."""

    EMITS = ()
    CONSUMES: Collection[EventType] = (LockBound, LockReleased)

    def handle_event(self, index: Index, stamps: Any, event: Event) -> bool:
        if isinstance(event, LockBound):
            self.totals[event.holder.decode()] = event.czxid
            return True
        assert isinstance(event, LockReleased)
        held = [name for name, token in self.totals.items() if token == event.czxid]
        for name in held:
            del self.totals[name]
        return bool(held)


class Binding(Watcher):
    """What became of what this process asked of coordination."""

    def __init__(self) -> None:
        super().__init__()
        self.codes: list[list[int]] = []

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        self.codes.append(outcome.codes)


class Clients:
    """Writes of a client of this node."""

    def __init__(self, cluster: MemberCluster) -> None:
        self.cluster = cluster
        self.sequence = 0

    async def begin(self) -> None:
        attach = encode_attach(SessionId(0), NodeId(1), 1, 600_000, bytes(16), "10.0.0.1")
        await self.cluster.propose(1, attach, machine=MACHINE_ID)
        await until(lambda: self.tree.sessions)
        (self.session,) = self.tree.sessions

    @property
    def tree(self) -> CoordinationStateMachine:
        machine: CoordinationStateMachine = self.cluster.nodes[1].machines[0]
        return machine

    async def run(self, request: tuple[int, bytes]) -> None:
        self.sequence += 1
        index = self.cluster.nodes[1].replica.index
        command = encode_requests(self.session, 1, self.sequence, [encode_request(7, *request)])
        await self.cluster.propose(1, command, machine=MACHINE_ID)
        await until(lambda: self.cluster.nodes[1].replica.index > index)


async def start(cluster: MemberCluster) -> ClusterNode:
    cluster.machines = lambda number: [CoordinationStateMachine(), Producers()]
    cluster.serves, cluster.codecs = [MACHINE_ID, LEDGER], {MACHINE_ID: ResultCodesCodec()}
    cluster.start()
    return await cluster.until_led()


def follow(node: ClusterNode, producers: Producers) -> SteppingLog:
    """Of the process, before it starts."""
    assert node.env is not None
    machines = {
        LEDGER: FollowedMachine(OutcomeJson(), StateMachineMirror(producers)),
        MACHINE_ID: FollowedMachine(ResultCodesCodec(), None),
    }
    silent = lambda event, **fields: None
    options: dict[str, Any] = {"cluster": "kit", "node": NodeId(1), "name": "data"}
    return SteppingLog(node.env, "log.sock", machines, log=silent, fatal=node.fatal.append, **options)


def test_a_process_bound_to_a_lock_is_notified_of_its_release() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        node, clients = await start(cluster), Clients(cluster)
        await clients.begin()
        await clients.run(create(b"/lock"))
        token = clients.tree.tree.nodes[b"/lock"].czxid
        producers = Producers()
        reported: list[tuple[int, Event]] = []

        class Service(Watcher):
            def on_event(self, index: Index, event: Event) -> None:
                reported.append((index, event))

        async def begin() -> tuple[SteppingLog, Watcher]:
            log, binding = follow(node, producers), Binding()
            log.subscribe(MACHINE_ID, binding)
            log.subscribe(LEDGER, Service())
            await log.start()
            return log, binding

        log, binding = await cluster.site.on(1, begin)
        for czxid in (token, token + 1):
            await cluster.site.on(1, lambda at=czxid: log.propose(MACHINE_ID, encode_bind(b"/lock", at, b"producer %d" % at)))
        await clients.run(set_data(b"/lock", b"others' writes"))
        await until(lambda: len(binding.codes) == 2)
        assert binding.codes == [[0], [-101]] and producers.totals == {f"producer {token}": token}
        await clients.run(delete(b"/lock"))
        await until(lambda: not producers.totals)
        assert [event for _, event in reported] == [
            LockBound(b"/lock", token, b"producer %d" % token),
            LockReleased(b"/lock", token),
        ]
        assert binding.codes == [[0], [-101]], "what others did is no news for it"
        assert node.machines[1].totals == {} and log.index == node.replica.index and not node.fatal

    in_simulation(scenario, voters=1)


def test_only_what_processes_ask_of_coordination_itself_takes_its_short_way_from_it() -> None:
    """A streams service always has something out."""

    async def scenario(cluster: MemberCluster) -> None:
        node = await start(cluster)

        async def begin() -> None:
            await follow(node, Producers()).start()

        await cluster.site.on(1, begin)
        assert node.server is not None
        (connection,) = node.server.subscribers.values()
        has_short_way = lambda: node.replica.registry.fast_path(MACHINE_ID) is not None
        connection.record_proposal(LEDGER, Priority.OFFSETS, 10)
        assert has_short_way()
        connection.record_proposal(MACHINE_ID, Priority.METADATA, 10)
        assert not has_short_way()
        connection.record_outcome(MACHINE_ID, Priority.METADATA, 10)
        assert has_short_way()

    in_simulation(scenario, voters=1)
