"""Parts in clusters of simulated nodes: their processes register over the socket, and hang, or are cut off, or end."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from loggos.base.ids import NodeId
from loggos.base.interfaces import Environment
from loggos.base.limits import HEARTBEAT_MS
from loggos.base.state_machine import TableOutcomeCodec
from loggos.node.feature_levels import KNOWN_LEVELS
from loggos.node.registrations.failure_detector import FailureDetector
from loggos.node.registrations.messages import LeaseAck, LeaseHeartbeat, MetricsReport, concerns_process, encode
from loggos.node.registrations.registration import (
    HEARTBEATS_PER_LEASE,
    REGISTRATION_LEASE_MS,
    RegistrationManager,
    heartbeat_delay_ms,
)
from loggos.node.registrations.state_machine import (
    MEMBERS,
    Address,
    FenceReason,
    MembersStateMachine,
    Register,
    Registration,
    RegistrationState,
)
from loggos.node.remote.client import RemoteLog
from loggos.node.remote.mirror import FollowedMachine, StateMachineMirror
from loggos.node.remote.server import LogServer
from tests.node.kit import ClusterNode, Ledger, MemberCluster, in_simulation
from tests.waiting import until

LEASE_S = REGISTRATION_LEASE_MS / 1000
PERIOD_MS = REGISTRATION_LEASE_MS // HEARTBEATS_PER_LEASE
AT = (Address("trial", "somewhere:1"),)


class Parted:
    """A cluster of which each node runs a process that is a part, and what those processes think."""

    def __init__(self, cluster: MemberCluster) -> None:
        self.cluster = cluster
        self.judges: dict[int, FailureDetector] = {}
        self.registrations: dict[int, RegistrationManager] = {}
        self.confirmed: dict[int, float] = {}  # when each was last sure of itself
        cluster.machines = lambda number: [Ledger(), MembersStateMachine()]
        cluster.attach = self.attach

    def attach(self, node: ClusterNode) -> None:
        assert node.env is not None
        machine = node.machines[1]
        self.judges[node.number] = FailureDetector(node.env, node.replica, machine, NodeId(node.number))
        node.replica.ticker.hooks.append(self.judges[node.number].tick)
        log = lambda event, **fields: node.log.append((event, fields))
        node.server = LogServer(node.env, node.replica, [MEMBERS], {MEMBERS: TableOutcomeCodec()}, cluster="kit", log=log)

    async def start(self) -> None:
        self.cluster.start()
        await self.cluster.until_led()
        for number in self.cluster.nodes:
            await self.start_part(number, 1)

    async def start_part(self, number: int, life: int) -> None:
        env: Any = self.cluster.nodes[number].env

        async def program(env: Environment, given: bytes) -> None:
            await self.live(env, number, life)

        async def start() -> None:
            await env.children.start(program, b"", "data")

        await self.cluster.site.on(number, start)

    async def live(self, env: Environment, number: int, life: int) -> None:
        machine = MembersStateMachine()
        log = RemoteLog(
            env,
            "log.sock",
            {MEMBERS: FollowedMachine(TableOutcomeCodec(), StateMachineMirror(machine))},
            cluster="kit",
            node=NodeId(number),
            name="data",
            log=lambda event, **fields: None,
            fatal=self.cluster.nodes[number].fatal.append,
        )
        self.registrations[number] = registration = RegistrationManager(env, log, machine, NodeId(number), "data", life)
        await log.start()
        registration.serve(AT)
        while True:
            if registration.is_confirmed():
                self.confirmed[number] = asyncio.get_running_loop().time()
            await asyncio.sleep(0.01)

    def child(self, number: int) -> Any:
        site: Any = self.cluster.site
        return site.hosts[number].children["data"]

    def part(self, number: int) -> Registration:
        """As the leader's machine has it."""
        assert self.cluster.leader is not None
        machine: MembersStateMachine = self.cluster.leader.machines[1]
        return machine.registrations[number, "data"]

    async def until_live(self, number: int) -> Registration:
        def is_live() -> bool:
            leader = self.cluster.leader
            part = leader.machines[1].registrations.get((number, "data")) if leader is not None else None
            return part is not None and part.state is RegistrationState.LIVE and self.registrations[number].epoch == part.epoch

        await until(is_live)
        return self.part(number)


def test_parts_register_serve_and_continue_over_an_election() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        await parted.start()
        parts = [await parted.until_live(number) for number in (1, 2, 3)]
        assert len({part.epoch for part in parts}) == 3 and all(part.addresses == AT for part in parts)
        await until(lambda: all(registration.is_confirmed() for registration in parted.registrations.values()))
        await cluster.site.on(1, parted.registrations[1].drain)
        await until(lambda: parted.part(1).state is RegistrationState.DRAINING)
        parts[0] = parted.part(1)
        leader = cluster.leader
        assert leader is not None
        await cluster.stop(leader.number)
        others = [number for number in (1, 2, 3) if number != leader.number]
        await asyncio.sleep(3 * LEASE_S)
        assert [parted.part(number) for number in others] == [part for part in parts if part.node in others]
        assert all(parted.registrations[number].is_confirmed() for number in others)
        assert parted.part(leader.number).fence_reason is FenceReason.STOPPED, "it was draining when its lease expired"

    in_simulation(scenario)


@pytest.mark.parametrize("what", ["hangs", "is cut off"])
def test_an_unreachable_data_process_stops_is_fenced_and_returns_with_a_higher_epoch(what: str) -> None:
    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        await parted.start()
        assert cluster.leader is not None
        number = cluster.leader.number % 3 + 1
        before = await parted.until_live(number)
        child, loop, site = parted.child(number), asyncio.get_running_loop(), cluster.site
        await until(lambda: number in parted.confirmed)
        lost_at = loop.time()
        if what == "hangs":
            child.pause()
        else:
            site.env.network.cut(f"n{number}/data", f"n{number}")  # type: ignore[attr-defined]
            site.env.network.cut(f"n{number}", f"n{number}/data")  # type: ignore[attr-defined]
        await until(lambda: parted.part(number).state is RegistrationState.FENCED)
        assert parted.part(number).fence_reason is FenceReason.SILENT
        assert LEASE_S * 0.9 <= loop.time() - lost_at <= LEASE_S + 0.5
        assert parted.confirmed[number] <= lost_at + LEASE_S * 2 / 3 + 0.02
        if what == "hangs":
            child.resume()
        else:
            site.env.network.restore_link(f"n{number}/data", f"n{number}")  # type: ignore[attr-defined]
            site.env.network.restore_link(f"n{number}", f"n{number}/data")  # type: ignore[attr-defined]
        after = await parted.until_live(number)
        assert after.epoch > before.epoch and after.incarnation == before.incarnation

    in_simulation(scenario)


@pytest.mark.parametrize("is_inherited", [False, True])
def test_a_short_lease_expires_on_time_among_longer_ones(is_inherited: bool) -> None:
    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        await parted.start()
        for number in cluster.nodes:
            await parted.until_live(number)
        await asyncio.sleep(0.1)
        leader = cluster.leader
        detector = parted.judges[leader.number]
        detector.leader_changed(leader.number, not is_inherited)
        register = Register(1, "agent", 1, 500, 0, None, (KNOWN_LEVELS[0], KNOWN_LEVELS[-1]), 0).encoded()
        await cluster.site.on(leader.number, lambda: leader.replica.propose(MEMBERS, register))
        registrations = leader.machines[1].registrations
        await until(lambda: (1, "agent") in registrations)
        detector.leader_changed(leader.number, True)
        await asyncio.sleep(0.4)
        assert not registrations[1, "agent"].is_fenced
        await asyncio.sleep(0.35)
        assert registrations[1, "agent"].is_fenced

    in_simulation(scenario)


def test_a_pause_of_the_leader_does_not_delay_a_later_fence() -> None:
    """A heartbeat that is read before the first tick after the pause gets a lease that is too long. The next one shortens it."""

    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        await parted.start()
        heartbeat = encode(LeaseHeartbeat(1, "data", (await parted.until_live(1)).epoch, 0))
        host = cluster.site.hosts[1]
        host.pause()
        await asyncio.sleep(2 * LEASE_S)
        parted.judges[1].on_peer_message(NodeId(1), heartbeat)
        host.resume()
        await asyncio.sleep(2 * PERIOD_MS / 1000)
        parted.child(1).pause()
        await asyncio.sleep(LEASE_S + 0.5)
        assert parted.part(1).is_fenced

    in_simulation(scenario, voters=1)


def test_a_leader_that_others_have_replaced_confirms_nothing() -> None:
    """It stood still, and finds what its part said meanwhile. The next leader has not heard that, and judges by itself."""

    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        await parted.start()
        assert cluster.leader is not None
        number, site = cluster.leader.number, cluster.site
        await parted.until_live(number)
        await until(lambda: number in parted.confirmed)
        host = site.hosts[number]  # type: ignore[attr-defined]
        host.pause()
        await asyncio.sleep(0.7 * LEASE_S)
        others = [node for node in cluster.nodes.values() if node.number != number]
        for other in others:
            site.env.network.cut(f"n{number}", f"n{other.number}")  # type: ignore[attr-defined]
            site.env.network.cut(f"n{other.number}", f"n{number}")  # type: ignore[attr-defined]
        host.resume()
        await until(lambda: any(node.machines[1].registrations[number, "data"].is_fenced for node in others))
        assert parted.confirmed[number] < asyncio.get_running_loop().time() - 1, "it has stopped before"

    in_simulation(scenario)


def test_a_part_whose_process_has_ended_is_fenced_at_once() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        await parted.start()
        await parted.until_live(2)
        began = asyncio.get_running_loop().time()
        parted.child(2).kill()
        await cluster.site.on(2, lambda: parted.judges[2].process_exited("data", 1))
        await until(lambda: parted.part(2).state is RegistrationState.FENCED)
        assert parted.part(2).fence_reason is FenceReason.ENDED and asyncio.get_running_loop().time() - began < 0.5
        await parted.start_part(2, life=2)
        assert (await parted.until_live(2)).incarnation == 2

    in_simulation(scenario)


def test_a_registration_survives_a_node_restart_until_another_process_replaces_it() -> None:
    """It may be paused, and not know that its node is gone."""

    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        await parted.start()
        before = await parted.until_live(2)
        parted.child(2).pause()
        await cluster.stop(2)
        cluster.start(2)
        await cluster.until_led()
        await asyncio.sleep(LEASE_S / 2)
        assert parted.part(2) == before
        await parted.start_part(2, life=2)
        await until(lambda: parted.part(2).incarnation == 2)
        assert (await parted.until_live(2)).epoch > before.epoch

    in_simulation(scenario)


def test_the_next_heartbeat_is_due_within_a_period_whatever_the_wall_clock_shows() -> None:
    assert all(HEARTBEAT_MS <= heartbeat_delay_ms(wall_ms, PERIOD_MS) <= PERIOD_MS for wall_ms in range(-1_000, 1_000))


def test_the_heartbeats_of_processes_that_started_apart_share_a_read_barrier() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        parted = Parted(cluster)
        cluster.start()
        leader = await cluster.until_led()
        for number in cluster.nodes:
            await parted.start_part(number, 1)
            await asyncio.sleep(PERIOD_MS / 3 / 1000)
        await asyncio.sleep(1)
        before = leader.replica.engine.round_number
        await asyncio.sleep(40 * PERIOD_MS / 1000)
        assert 39 <= leader.replica.engine.round_number - before <= 81, "a tick of the detector can split each group in two"

    in_simulation(scenario)


def test_a_message_is_relayed_only_to_the_process_that_reads_it() -> None:
    messages = [LeaseHeartbeat(1, "data", 1, 0), LeaseAck(1, "data", 1, 0), MetricsReport(1, "data", 1, 0, ())]
    readers = [[kind for kind in ("data", "agent") if concerns_process(encode(message), kind)] for message in messages]
    assert readers == [[], ["data"], ["agent"]]


def test_a_process_registers_its_oldest_and_newest_feature_level():
    async def scenario(cluster):
        parted = Parted(cluster)
        await parted.start()
        assert (await parted.until_live(1)).levels == (min(KNOWN_LEVELS), max(KNOWN_LEVELS))

    in_simulation(scenario)
