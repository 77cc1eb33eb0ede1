"""What services are notified of a change of leadership, and when: a term begins on what its predecessors left; a node that the
leader does not hear is leaderless."""

from __future__ import annotations

import asyncio
from typing import Any

from loggos.base.ids import NodeId
from loggos.base.limits import ELECTION_TIMEOUT_MS
from loggos.node.group_commit import EARLY_SLOT_MS
from tests.node.kit import LEDGER, ClusterNode, MemberCluster, SimHosts, Watcher, in_simulation
from tests.waiting import until


class Clocked(Watcher):
    """Notes the cluster's clock when its node begins to lead."""

    def __init__(self, log: Any) -> None:
        super().__init__(log)
        self.began_at: list[int] = []

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        super().leader_changed(leader, is_self)
        assert self.log is not None
        if is_self:
            self.began_at.append(self.log.cluster_ms)


def clocked(cluster: MemberCluster) -> dict[int, Clocked]:
    watchers: dict[int, Clocked] = {}

    def attach(node: ClusterNode) -> None:
        watchers[node.number] = Clocked(node.replica)
        node.replica.subscribe(LEDGER, watchers[node.number])

    cluster.attach = attach
    return watchers


def site_of(cluster: MemberCluster) -> SimHosts:
    assert isinstance(cluster.site, SimHosts)
    return cluster.site


def test_a_new_leaders_clock_continues_from_what_it_adopted() -> None:
    """Its predecessor's last batch is chosen only by the new leader, together with its own first entry. Leases that it grants at
    that moment must count from the time of that batch."""

    async def scenario(cluster: MemberCluster) -> None:
        watchers = clocked(cluster)
        cluster.start()
        leader = await cluster.until_led()
        await cluster.propose(leader.number, b"a=1")
        await cluster.until_equal()
        await asyncio.sleep(21)
        network = site_of(cluster).env.network
        others = [number for number in cluster.nodes if number != leader.number]
        for number in others:  # its Accept arrives, their votes do not
            network.cut(f"n{number}", f"n{leader.number}")
        await cluster.propose(leader.number, b"a=2")
        await asyncio.sleep(0.1)
        assert leader.ledger.totals == {"a": 1}
        await cluster.stop(leader.number)
        await until(lambda: cluster.leader is not None)
        new = cluster.leader
        assert new is not None and new.number in others
        await until(lambda: new.ledger.totals == {"a": 3})
        began_at = watchers[new.number].began_at
        assert new.ledger.last_cluster_ms > 20_000 and began_at and began_at[-1] >= new.ledger.last_cluster_ms

    in_simulation(scenario)


def test_a_follower_that_cannot_reach_the_leader_interrupts_proposals_and_reports_no_leader() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        watchers = clocked(cluster)
        cluster.start()
        leader = await cluster.until_led()
        victim = next(node for node in cluster.running() if node is not leader)
        await asyncio.sleep(1)
        ballot = leader.replica.status.ballot
        watcher, network, loop = watchers[victim.number], site_of(cluster).env.network, asyncio.get_running_loop()
        watcher.events.clear()
        network.cut(f"n{victim.number}", f"n{leader.number}")
        await cluster.propose(victim.number, b"lost=1")
        began = loop.time()
        await until(lambda: watcher.of("interrupted"), 2)
        assert ELECTION_TIMEOUT_MS / 1000 < loop.time() - began < 1
        assert watcher.of("leader_changed") == [("leader_changed", 0, False)]
        assert not victim.replica.leader and victim.replica.status.leader == leader.number
        assert victim.logged("cannot reach the leader")
        await cluster.propose(leader.number, b"meanwhile=1")
        await until(lambda: victim.ledger.totals.get("meanwhile") == 1)
        await cluster.propose(victim.number, b"waits=1")  # never sent while it is not heard: it goes when it is
        network.heal()
        await until(lambda: victim.ledger.totals.get("waits") == 1)
        assert watcher.of("leader_changed")[-1] == ("leader_changed", leader.number, False)
        assert leader.replica.leader == leader.number and leader.replica.status.ballot == ballot, "the cluster was not disturbed"

    in_simulation(scenario)


def test_in_flight_proposals_are_not_interrupted_until_another_leader_is_known() -> None:
    """A leader that steps down and leads again at once has chosen what it had proposed: nobody is interrupted meanwhile."""

    async def scenario(cluster: MemberCluster) -> None:
        watchers = clocked(cluster)
        cluster.start()
        leader = await cluster.until_led()
        await cluster.until_equal()
        network = site_of(cluster).env.network
        others = [number for number in cluster.nodes if number != leader.number]
        for number in others:
            network.cut(f"n{leader.number}", f"n{number}")
            network.cut(f"n{number}", f"n{leader.number}")
        watcher = watchers[leader.number]
        await cluster.propose(leader.number, b"a=1")
        await until(lambda: leader.replica.leader == 0)
        assert watcher.of("leader_changed")[-1][1] == 0 and not watcher.of("interrupted")
        await until(lambda: any(cluster.nodes[number].replica.leader in others for number in others))
        assert not watcher.of("interrupted")
        network.heal()
        await until(lambda: leader.replica.leader in others)
        assert watcher.of("interrupted")

    in_simulation(scenario)


def test_what_a_leader_queued_is_not_forwarded_to_the_next_one() -> None:
    """It judged by its own clock (rule 13): another leader must not carry it out."""

    async def scenario(cluster: MemberCluster) -> None:
        watchers = clocked(cluster)
        cluster.start()
        leader = await cluster.until_led()
        other = next(node for node in cluster.running() if node is not leader)
        await cluster.propose(other.number, b"a=1")
        await until(lambda: all(node.ledger.totals for node in cluster.running()))
        hosts = site_of(cluster).hosts.values()
        for host in hosts:
            host.device.hang()
        await cluster.propose(other.number, b"a=1")
        while not leader.replica.engine.in_flight():  # noqa: ASYNC110 - simulated time, finer than `until`
            await asyncio.sleep(EARLY_SLOT_MS / 10_000)
        await cluster.propose(leader.number, b"judged=1")
        assert leader.replica.outbox.queue and not leader.replica.outbox.has_sent
        leader.replica.resign("the test says so")
        for host in hosts:
            host.device.unhang()
        await until(lambda: watchers[leader.number].of("interrupted"))
        await cluster.until_equal()
        assert all("judged" not in node.ledger.totals for node in cluster.running())

    in_simulation(scenario)
