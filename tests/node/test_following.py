"""Processes that follow several machines: their copies stand at one index, never go back, come in bounded pieces."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator

import pytest

from loggos.base.events import Event
from loggos.base.ids import Index
from loggos.base.steps import Steps
from loggos.node.remote.codec import POSITION, RemoteFrameType
from loggos.node.remote.server import LogServer
from tests.node.kit import (
    ECHO,
    LEDGER,
    Booked,
    ClusterNode,
    Echo,
    Ledger,
    MemberCluster,
    SteppingServer,
    Watcher,
    connect,
    connect_all,
    in_simulation,
)
from tests.node.test_remote import Raw, opened, said
from tests.waiting import until


async def two_machines(cluster: MemberCluster) -> ClusterNode:
    cluster.machines = lambda number: [Ledger(), Echo()]
    cluster.serves = [LEDGER, ECHO]
    cluster.start()
    await cluster.until_led()
    return cluster.nodes[1]


def server_of(node: ClusterNode) -> LogServer:
    assert node.server is not None
    return node.server


async def filled(cluster: MemberCluster, count: int) -> None:
    """So many names in each machine."""
    names = b";".join(b"%d=1" % number for number in range(count))
    await cluster.propose(1, names)
    await cluster.propose(1, names, machine=ECHO)
    await until(lambda: all(len(machine.totals) == count for machine in cluster.nodes[1].machines))


def test_processes_that_follow_different_machines_all_get_their_state() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        node = await two_machines(cluster)
        await filled(cluster, 1000)
        joined = await asyncio.gather(*[connect(node, kind()) for kind in (Ledger, Echo) * 3])
        for _, copy, _ in joined:
            assert copy.totals == node.ledger.totals

    in_simulation(scenario, voters=1)


def test_the_copies_of_one_process_stand_at_one_index() -> None:
    """Whenever its followers are notified, each copy holds all up to that index, and nothing of what comes after."""

    async def scenario(cluster: MemberCluster) -> None:
        node = await two_machines(cluster)
        await filled(cluster, 200)
        ledger, echo = Ledger(), Echo()
        seen: list[tuple[str, int, int, int]] = []

        class Beside(Watcher):
            def on_event(self, index: Index, event: Event) -> None:
                assert isinstance(event, Booked)
                seen.append(("received", index, ledger.totals.get("a", 0), echo.totals.get("a", 0)))

            def batch_done(self, index: Index) -> None:
                seen.append(("done", index, ledger.totals.get("a", 0), echo.totals.get("a", 0)))

        log, _ = await connect_all(node, ledger, echo)

        def propose_both() -> None:
            for machine in (LEDGER, ECHO):
                log.propose(machine, b"a=1")

        log.subscribe(ECHO, Beside(log))
        began = int(log.index)
        for _ in range(20):
            await cluster.site.on(1, propose_both)
        await until(lambda: log.index == began + 40)
        delivered = [entry for entry in seen if entry[0] == "received"]
        assert [entry[1] for entry in delivered] == list(range(began + 1, began + 40, 2)), "each at its own index"
        for kind, index, in_ledger, in_echo in seen:
            assert (in_ledger, in_echo) == ((index - began + 1) // 2, (index - began) // 2), (kind, index)

    in_simulation(scenario, voters=1)


def test_a_barrier_is_met_once_the_processs_own_copy_has_come_as_far() -> None:
    """The cluster has answered it, while the state that it speaks of is still to come."""

    async def scenario(cluster: MemberCluster) -> None:
        cluster.serves = [LEDGER]
        cluster.start()
        await cluster.until_led()
        node = cluster.nodes[1]
        log, copy, _ = await connect(node)
        server = server_of(node)
        (connection,) = server.subscribers.values()
        server.closed(connection)  # it hears nothing until its state comes, as after a snapshot was installed
        await cluster.propose(1, b"a=1")
        await until(lambda: node.replica.index == 1)
        answers: list[tuple[Index | None, dict[str, int]]] = []
        await cluster.site.on(1, lambda: log.read_barrier(lambda index: answers.append((index, dict(copy.totals)))))
        await until(lambda: not log._barriers_in_flight and not log._barriers.waiting)
        assert not answers and log.index == 0, "the cluster's answer is here, the state is not"
        await cluster.site.on(1, lambda: server.sync(connection))
        await until(lambda: answers)
        assert answers == [(1, {"a": 1})]

    in_simulation(scenario, voters=1)


def test_a_process_that_has_seen_more_than_its_cluster_waits_until_that_has_caught_up() -> None:
    """The cluster came back from an older snapshot, and has yet to learn what came after it."""

    async def scenario(cluster: MemberCluster) -> None:
        cluster.serves = [LEDGER]
        cluster.start()
        await cluster.until_led()
        await cluster.propose(1, b"a=1", b"a=1")
        await until(lambda: cluster.nodes[1].replica.index == 2)
        raw = Raw()

        async def send_request() -> None:
            env = cluster.nodes[1].env
            assert env is not None
            transport, _ = await env.network.connect_local("log.sock", lambda: raw)
            transport.write(opened(seen=4))

        await cluster.site.on(1, send_request)
        _, copy, _ = await connect(cluster.nodes[1])
        assert copy.totals == {"a": 2}, "others do not wait for it"
        await cluster.propose(1, b"a=1")
        await until(lambda: cluster.nodes[1].replica.index == 3)
        await asyncio.sleep(1)
        registry = cluster.nodes[1].replica.registry
        assert said(RemoteFrameType.END) not in raw.received
        await cluster.propose(1, b"a=1")
        await until(lambda: said(RemoteFrameType.END) in raw.received)
        assert said(RemoteFrameType.BEGIN, POSITION.pack(4, *registry.stamps)) in raw.received

    in_simulation(scenario, voters=1)


class Turns:
    """Which turn of the loop is this? Counted only where someone asks."""

    def __init__(self) -> None:
        self.count, self._is_asked = 0, False

    def now(self) -> int:
        if not self._is_asked:
            self._is_asked = True
            asyncio.get_running_loop().call_soon(self._end)
        return self.count

    def _end(self) -> None:
        self.count += 1
        self._is_asked = False


class Counting(Ledger):
    """Notes in which turn each slice left or was restored, and what was to be read meanwhile."""

    slice_items = 1

    def __init__(self) -> None:
        super().__init__()
        self.turns = Turns()
        self.slices: Counter[int] = Counter()
        self.meanwhile: list[dict[str, int]] = []

    def snapshot(self) -> Iterator[bytes]:
        for piece in super().snapshot():
            self.slices[self.turns.now()] += 1
            yield piece + b" " * 10_000

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        steps = super().restore_steps(chunks)
        while True:
            try:
                next(steps)
            except StopIteration as stop:
                return stop.value  # type: ignore[no-any-return]
            self.slices[self.turns.now()] += 1
            self.meanwhile.append(dict(self.totals))
            yield


@pytest.mark.parametrize(("kind", "least", "most"), [(LogServer, 20, 100), (SteppingServer, 1, 1)])
def test_state_leaves_in_as_many_slices_a_turn_as_may_and_is_restored_in_steps_beside_the_old(
    kind: type[LogServer], least: int, most: int
) -> None:
    """A simulated turn takes no time: what bounds it is what the socket holds, or else the test."""

    async def scenario(cluster: MemberCluster) -> None:
        cluster.machines = lambda number: [Counting()]
        cluster.serves, cluster.server_kind = [LEDGER], kind
        cluster.start()
        await cluster.until_led()
        node = cluster.nodes[1]
        await cluster.propose(1, b"a=1")
        await until(lambda: node.ledger.totals)
        _, copy, watcher = await connect(node, Counting())
        server = server_of(node)
        (connection,) = server.subscribers.values()
        server.closed(connection)
        await cluster.propose(1, b";".join(b"%d=1" % number for number in range(500)))
        await until(lambda: len(node.ledger.totals) == 501)
        node.ledger.slices.clear()
        copy.slices.clear()
        copy.meanwhile.clear()
        await cluster.site.on(1, lambda: server.sync(connection))
        await until(lambda: len(watcher.of("restored")) == 2)
        assert node.ledger.slices.total() == 501 and least <= max(node.ledger.slices.values()) <= most
        assert set(copy.slices.values()) == {1} and copy.slices.total() == 501
        assert all(state == {"a": 1} for state in copy.meanwhile), "the old state is read until the other is whole"
        assert copy.totals == node.ledger.totals

    in_simulation(scenario, voters=1)
