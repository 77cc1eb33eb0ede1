"""The limits on requests about members, and the handshakes of a learner."""

from __future__ import annotations

import asyncio

import pytest

from loggos.base.errors import NotReadyError, OverloadedError, PeerError
from loggos.base.ids import NODE_ID_MAX
from loggos.base.limits import PEER_HELLO_RETRY_MS
from loggos.base.state_machine import CommandRejectedError
from loggos.node.membership.endpoints import Announcement, JoinRequest
from loggos.node.membership.manager import MEMBERS_REQUESTS_MAX
from loggos.node.membership.messages import Add, Replace, decode
from loggos.node.membership.nodes import MembershipDetails
from loggos.node.membership.planner import Planner
from loggos.node.registrations.state_machine import NodeInfo
from tests.node.membership.kit import MembershipSim, simulate
from tests.waiting import until


def test_a_learner_repeats_its_handshake_once_per_interval() -> None:
    async def scenario(site: MembershipSim) -> None:
        founder = await site.init()
        await site.join(founder, wants_vote=False)
        await asyncio.sleep(1.5)
        received = [founder.replica.mesh.hello_of(2)]
        for _ in range(60):
            await asyncio.sleep(PEER_HELLO_RETRY_MS / 20 / 1000)
            if founder.replica.mesh.hello_of(2) is not received[-1]:
                received.append(founder.replica.mesh.hello_of(2))
        assert 2 <= len(received) - 1 <= 3

    simulate(scenario)


def test_without_a_leader_a_node_describes_its_own_view_and_bounds_the_changes_that_wait() -> None:
    async def scenario(site: MembershipSim) -> None:
        founder = await site.init()
        learner = await site.join(founder, wants_vote=False)
        manager = learner.manager
        assert [member.node for member in await learner.call(manager.current)] == [1, 2]
        site.env.network.isolate(founder.host.name)
        assert [member.is_caught_up for member in await learner.call(manager.describe)] == [None, None]
        with pytest.raises(NotReadyError, match="no leader"):
            await learner.call(manager.current)
        await until(lambda: not learner.replica.leader)
        assert [member.is_caught_up for member in await learner.call(manager.describe)] == [None, None]

        async def add_too_many():
            requests = [manager.add(f"10.0.1.{number}:7000") for number in range(1, MEMBERS_REQUESTS_MAX + 2)]
            return await asyncio.gather(*requests, return_exceptions=True)

        errors = await learner.call(add_too_many)
        assert [type(error) for error in errors] == [NotReadyError] * MEMBERS_REQUESTS_MAX + [OverloadedError]

    simulate(scenario)


@pytest.mark.parametrize(
    ("members", "change", "reason"),
    [
        (2, Add("10.0.1.1:7000", True, NODE_ID_MAX + 1), "there can be no node"),
        (2, Add("10.0.1.1:7000", True, 2), "node 2 is already a member"),
        (NODE_ID_MAX, Add("10.0.1.1:7000", True, 0), "which is the limit"),
        (2, Replace(2, 0, "10.0.0.1:7001"), "node 1"),
    ],
)
def test_a_change_is_refused_if_its_id_or_address_is_not_free(members: int, change, reason: str) -> None:
    nodes = tuple(NodeInfo(node, 0, f"10.0.0.1:{7000 + node}", node == 1, True) for node in range(1, members + 1))
    with pytest.raises(CommandRejectedError, match=reason):
        Planner(MembershipDetails(nodes), 10, None).plan(change)


def test_a_malformed_message_about_members_is_the_peers_error() -> None:
    with pytest.raises(PeerError, match="cannot decode"):
        decode(b"\xc1")


def test_the_secrets_of_a_join_and_of_an_announcement_are_not_printed() -> None:
    assert "hidden" not in repr(JoinRequest(secret="hidden", claim="hidden", address="10.0.0.2:7000"))
    assert "hidden" not in repr(Announcement(secret="hidden", node=2, joined=0, cluster_id=1, recovered_from=0))
