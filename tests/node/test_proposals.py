"""A coroutine proposes a command, and gets its result, its rejection, or the news that its outcome is unknown."""

from __future__ import annotations

import asyncio

import pytest

from loggos.base.errors import NotReadyError
from loggos.base.state_machine import CommandRejectedError
from loggos.node.proposals import OUTCOME_TIMEOUT_S, OutcomeUnknownError, Proposer
from tests.node.kit import MemberCluster, in_simulation
from tests.node.test_controller import WORK, Add, Finish, Work
from tests.waiting import until


def test_a_rejected_command_raises_the_state_machines_reason() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        cluster.machines = lambda number: [Work()]
        cluster.start()
        proposer = Proposer((await cluster.until_led()).replica, WORK)
        await cluster.site.on(1, lambda: proposer.propose(Add(1, 1, 0)))
        assert await cluster.site.on(1, lambda: proposer.propose(Finish(1))) == 0
        with pytest.raises(CommandRejectedError, match="it is done"):
            await cluster.site.on(1, lambda: proposer.propose(Finish(1)))

    in_simulation(scenario, voters=1)


def test_losing_the_leader_ends_the_wait_at_once_and_later_commands_are_not_proposed() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        cluster.machines = lambda number: [Work()]
        cluster.start()
        leader = await cluster.until_led()
        follower = cluster.nodes[3 - leader.number]
        proposer = Proposer(follower.replica, WORK)
        cluster.site.hosts[leader.number].device.hang()  # type: ignore[attr-defined]
        proposing = asyncio.ensure_future(cluster.site.on(follower.number, lambda: proposer.propose(Add(1, 1, 0))))
        await until(proposer.has_waiters)
        await cluster.stop(leader.number)
        with pytest.raises(OutcomeUnknownError):
            await asyncio.wait_for(proposing, OUTCOME_TIMEOUT_S / 2)
        await until(lambda: not follower.replica.leader)
        with pytest.raises(NotReadyError, match="has no leader"):
            await cluster.site.on(follower.number, lambda: proposer.propose(Add(2, 1, 0)))
        assert not proposer.has_waiters()

    in_simulation(scenario, voters=2)
