"""A node starts from its older snapshot only if its own journal leads from there to the damaged one."""

from __future__ import annotations

import asyncio

import pytest

from loggos.storage.snapshots import snapshot_path
from tests.node.kit import MemberCluster, in_simulation
from tests.waiting import until


@pytest.mark.parametrize("consensus", ["paxos", "raft"])
def test_entries_that_a_peers_snapshot_replaced_are_never_applied(consensus) -> None:
    async def scenario(cluster: MemberCluster) -> None:
        cluster.consensus = consensus
        cluster.start()
        old = await cluster.until_led()
        await cluster.site.on(old.number, old.replica.snapshots.creator.request)
        await until(lambda: old.logged("snapshot"))
        network = cluster.site.env.network
        network.isolate(cluster.site.hosts[old.number].name)
        for _ in range(8):
            await cluster.propose(old.number, b"lost=1")
            await asyncio.sleep(0.03)
        stale_end = old.replica.status.last
        await until(lambda: cluster.leader not in (None, old))
        await cluster.stop(old.number)
        await cluster.propose(cluster.leader.number, b"kept=1" + b"." * 40_000)
        await until(lambda: cluster.leader.ledger.totals.get("kept"))
        await asyncio.sleep(10)  # the connections time out, with what they have not delivered
        network.heal()
        cluster.start(old.number)
        await until(lambda: old.logged("snapshot installed"))
        slot = old.logged("snapshot installed")[0]["slot"]
        assert slot <= stale_end
        await asyncio.sleep(0.2)
        await cluster.stop(old.number)
        cluster.site.hosts[old.number].device.rot_at(snapshot_path(slot), 50)
        cluster.start(old.number)
        await until(lambda: old.runs and old.ledger.totals)
        assert old.ledger.totals == {"kept": 1}
        assert old.logged("damaged data set aside")

    in_simulation(scenario)
