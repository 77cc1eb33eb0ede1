"""A node where nobody waits hears a little later of what is chosen; from when someone asks for something it hears at once."""

from __future__ import annotations

import asyncio
from typing import Any

from loggos.base.ids import Incarnation, NodeId
from loggos.base.limits import HEARTBEAT_MS
from loggos.node.ticker import TICK_MS
from loggos.node.wire import FrameType
from tests.node.kit import ECHO, LEDGER, ClusterNode, Echo, Ledger, MemberCluster, Watcher, connect, in_simulation
from tests.waiting import until


class Idle(Watcher):
    """Says whether anybody waits here as the test has it."""

    waits = False

    def has_waiters(self) -> bool:
        return self.waits


def idle_followers(cluster: MemberCluster) -> dict[int, Idle]:
    watchers: dict[int, Idle] = {}

    def attach(node: ClusterNode) -> None:
        watchers[node.number] = Idle(node.replica)
        node.replica.subscribe(LEDGER, watchers[node.number])

    cluster.attach = attach
    return watchers


def attended(leader: ClusterNode, node: ClusterNode) -> bool:
    engine: Any = leader.replica.engine
    return bool(engine.lead.peers[node.number].has_waiters)


def test_a_follower_without_waiting_clients_learns_of_commits_from_heartbeats() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        watchers = idle_followers(cluster)
        cluster.start()
        leader = await cluster.until_led()
        idle, busy = [node for node in cluster.running() if node is not leader]
        watchers[busy.number].waits = True
        await asyncio.sleep(1)
        assert not attended(leader, idle) and attended(leader, busy)
        loop = asyncio.get_running_loop()
        took: list[float] = []
        for number in range(10):
            await asyncio.sleep(0.0137)
            began = loop.time()
            await cluster.propose(leader.number, b"a=1")
            while busy.ledger.totals.get("a") != number + 1:  # noqa: ASYNC110 - finer than `until`
                await asyncio.sleep(0.0002)
            while idle.ledger.totals.get("a") != number + 1:  # noqa: ASYNC110
                await asyncio.sleep(0.0002)
            took.append((loop.time() - began) * 1000)
        assert max(took) > TICK_MS, "nobody hurries"
        assert max(took) < HEARTBEAT_MS + 2 * TICK_MS, "but it does not take for ever"

    in_simulation(scenario)


def test_the_first_write_at_an_idle_follower_does_not_wait_for_a_heartbeat() -> None:
    """Whatever the heartbeats that are on their way say of it: an answer of before it asked must not come behind its question."""

    async def scenario(cluster: MemberCluster) -> None:
        watchers = idle_followers(cluster)
        cluster.start()
        leader = await cluster.until_led()
        idle = next(node for node in cluster.running() if node is not leader)
        loop = asyncio.get_running_loop()
        for number in range(60):
            watchers[idle.number].waits = False
            await asyncio.sleep(0.15 + 0.00137 * number)  # at any time between two heartbeats
            assert not attended(leader, idle)
            began = loop.time()
            watchers[idle.number].waits = True
            await cluster.propose(idle.number, b"a=1")
            await until(lambda number=number: idle.ledger.totals.get("a") == number + 1)  # type: ignore[misc]
            assert (loop.time() - began) * 1000 < HEARTBEAT_MS / 2, f"the {number}th waited for a heartbeat"

    in_simulation(scenario)


def test_an_answer_of_the_same_turn_does_not_come_behind_the_question() -> None:
    """A heartbeat and a client's bytes are read in one turn of the loop: the answer is made before, and leaves after."""

    async def scenario(cluster: MemberCluster) -> None:
        watchers = idle_followers(cluster)
        cluster.start()
        leader = await cluster.until_led()
        idle = next(node for node in cluster.running() if node is not leader)
        replica, loop = idle.replica, asyncio.get_running_loop()
        step = replica._handlers[FrameType.MESSAGE]
        asked_at: list[float] = []

        def step_and_request(sender: NodeId, incarnation: Incarnation, body: bytes) -> None:
            step(sender, incarnation, body)
            if not asked_at and type(replica.engine.codec.decode(body)).__name__ == "Heartbeat":
                asked_at.append(loop.time())
                watchers[idle.number].waits = True
                replica.propose(LEDGER, b"a=1")

        for number in range(3):
            watchers[idle.number].waits = False
            await asyncio.sleep(0.3)
            assert not attended(leader, idle)
            replica._handlers[FrameType.MESSAGE] = step_and_request
            await until(lambda number=number: idle.ledger.totals.get("a") == number + 1)  # type: ignore[misc]
            assert (loop.time() - asked_at.pop()) * 1000 < HEARTBEAT_MS / 2 and attended(leader, idle)
            replica._handlers[FrameType.MESSAGE] = step

    in_simulation(scenario)


def test_commands_forwarded_to_an_unsettled_leader_are_proposed_as_soon_as_it_settles() -> None:
    """Not at its next tick: clients that were held wait for it after every fail-over."""

    class Hasty(Watcher):
        """Proposes as soon as another node is heard to lead, as a service does for clients that it held."""

        def leader_changed(self, leader: NodeId, is_self: bool) -> None:
            if armed and leader and not is_self:
                armed.clear()
                assert self.log is not None
                self.log.propose(LEDGER, b"late=1")

    armed: list[bool] = []
    took_ms: list[float] = []

    async def scenario(cluster: MemberCluster) -> None:
        loop = asyncio.get_running_loop()
        settled_at: list[float] = []

        def attach(node: ClusterNode) -> None:
            node.replica.subscribe(LEDGER, Hasty(node.replica))
            begin_term = node.replica.leader_tracker.begin_term

            def begin() -> None:
                settled_at.append(loop.time())
                begin_term()

            node.replica.leader_tracker.begin_term = begin  # type: ignore[method-assign]

        cluster.attach = attach
        cluster.start()
        leader = await cluster.until_led()
        await asyncio.sleep(1)
        armed.append(True)
        await cluster.stop(leader.number)
        while not any(node.ledger.totals.get("late") for node in cluster.running()):  # noqa: ASYNC110 - finer than `until`
            await asyncio.sleep(0.0002)
        took_ms.append((loop.time() - settled_at[-1]) * 1000)

    for seed in range(1, 9):
        in_simulation(scenario, seed=seed)
    assert max(took_ms) < TICK_MS / 2, took_ms


def test_a_stream_of_unrelated_writes_causes_no_commit_notices_and_wakes_no_child_process() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        idle_followers(cluster)
        cluster.serves = [LEDGER, ECHO]
        cluster.machines = lambda number: [Ledger(), Echo()]
        cluster.start()
        leader = await cluster.until_led()
        follower = next(node for node in cluster.running() if node is not leader)
        _, remote_copy, _ = await connect(follower)
        unconcerned, _, unconcerned_watcher = await connect(leader)
        _, _, concerned_watcher = await connect(leader, Echo())
        await until(lambda: attended(leader, follower))
        for _ in range(200):
            await cluster.site.on(leader.number, lambda: leader.replica.propose(ECHO, b"x=1"))
            await asyncio.sleep(0.002)
        assert not attended(leader, follower)
        assert len(unconcerned_watcher.of("batch_done")) < 5 and len(concerned_watcher.of("batch_done")) > 100
        await until(lambda: unconcerned.index == leader.replica.index and attended(leader, follower))
        await cluster.propose(leader.number, b"a=1")
        await until(lambda: remote_copy.totals.get("a") == 1)

    in_simulation(scenario)
