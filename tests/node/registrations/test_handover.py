"""Planned changes of the leader, in a simulated cluster."""

from __future__ import annotations

import asyncio

from loggos.base.stopping import QUIESCE_S
from loggos.consensus.types import Role
from loggos.node.registrations.handover import RESIGN_PAUSE_S, SUCCESSOR_CHECK_S, LeaderHandover
from loggos.node.registrations.state_machine import (
    MAINTENANCE_LEVEL,
    MEMBERS,
    MembersStateMachine,
    PreferZone,
    SetMaintenance,
    SetZone,
)
from loggos.node.registrations.zone_preference import STEADY_S
from tests.node.kit import ClusterNode, Ledger, MemberCluster, in_simulation
from tests.waiting import until


class LossyHandover(LeaderHandover):
    loses_messages = False

    def on_peer_message(self, sender, message) -> None:
        if not self.loses_messages:
            super().on_peer_message(sender, message)


class Handovers:
    """Gives each node of a cluster a `LeaderHandover`."""

    def __init__(self, cluster: MemberCluster) -> None:
        self.cluster = cluster
        self.of: dict[int, LossyHandover] = {}
        cluster.machines = lambda number: [Ledger(), MembersStateMachine()]
        cluster.attach = self.attach

    def attach(self, node: ClusterNode) -> None:
        self.of[node.number] = LossyHandover(node.replica, node.machines[1], lambda: None)

    async def start(self) -> ClusterNode:
        self.cluster.start()
        leader = await self.cluster.until_led()
        await asyncio.sleep(0.3)  # for the peers to report their feature levels
        await self.cluster.propose(leader.number, b"w=1")  # a feature level becomes active with a write
        await until(lambda: all(node.replica.level >= MAINTENANCE_LEVEL for node in self.cluster.running()))
        return leader

    async def commit(self, *commands) -> None:
        leader = await self.cluster.until_led()
        for command in commands:
            await self.cluster.site.on(leader.number, lambda command=command: leader.replica.propose(MEMBERS, command.encoded()))
        await asyncio.sleep(0.1)

    async def resign(self, node: ClusterNode) -> None:
        await self.cluster.site.on(node.number, self.of[node.number].resign_before_stop)

    async def return_leadership(self, node: ClusterNode) -> None:
        await self.commit(SetZone(node.number, "a"), PreferZone("a"))
        await self.resign(await self.cluster.until_led())
        assert await self.cluster.until_led() is node


def reasons(node: ClusterNode) -> list[str]:
    return [fields["why"] for event, fields in node.log if event == "handing over the leadership"]


def now_s() -> float:
    return asyncio.get_running_loop().time()


def test_a_leader_in_maintenance_hands_over_and_pauses_before_its_next_attempt() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        handovers = Handovers(cluster)
        first = await handovers.start()
        began_s = now_s()
        await handovers.commit(SetMaintenance(first.number, True))
        await until(lambda: cluster.leader not in (None, first))
        assert reasons(first) == ["maintenance"]
        await handovers.commit(SetMaintenance(first.number, False))
        await handovers.return_leadership(first)
        await handovers.commit(SetMaintenance(first.number, True))
        await until(lambda: reasons(first) == ["maintenance"] * 2)
        assert RESIGN_PAUSE_S <= now_s() - began_s < RESIGN_PAUSE_S + 2

    in_simulation(scenario)


def test_the_leadership_moves_to_a_steady_voter_of_the_preferred_zone() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        handovers = Handovers(cluster)
        first = await handovers.start()
        preferred = max(number for number in cluster.nodes if number != first.number)
        began_s = now_s()
        await handovers.commit(SetZone(preferred, "a"), PreferZone("a"))
        await until(lambda: cluster.leader not in (None, first))
        assert cluster.leader.number == preferred
        assert reasons(first) == ["preferred zone"]
        assert STEADY_S <= now_s() - began_s < STEADY_S + 2 * SUCCESSOR_CHECK_S

    in_simulation(scenario)


def test_the_replies_to_an_earlier_handover_do_not_shorten_the_wait_for_the_followers() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        async def seconds_to_step_down() -> float:
            began_s = now_s()
            resigning = asyncio.ensure_future(handovers.resign(first))
            await until(lambda: first.replica.status.role is not Role.LEADER)
            waited_s = now_s() - began_s
            await resigning
            return waited_s

        handovers = Handovers(cluster)
        first = await handovers.start()
        assert await seconds_to_step_down() < QUIESCE_S / 2
        await until(lambda: cluster.leader not in (None, first))
        await handovers.return_leadership(first)
        await asyncio.sleep(0.3)  # for the followers to catch up
        handovers.of[first.number].loses_messages = True
        assert QUIESCE_S <= await seconds_to_step_down() < 2 * QUIESCE_S

    in_simulation(scenario)
