"""In a burst of other nodes' commands, a child process is woken seldom, but nothing that it may wait for is delayed."""

import asyncio

import pytest

from loggos.base.limits import HEARTBEAT_MS
from loggos.node.remote.burst import BURST_DEFER_MS, BURST_ENTRIES_MIN, BURST_GAP_MS_MAX, Burst
from tests.node.kit import ECHO, LEDGER, Echo, Ledger, connect_all, in_simulation
from tests.node.test_attended import attended, idle_followers

WRITES = 70
GAP_S = 0.002
SOON_S = 0.012


class Lagging(Echo):
    MIRRORS_MAY_LAG = True


@pytest.mark.parametrize("ending", [(0, True, False), (0, False, True), (2 * BURST_GAP_MS_MAX / 1000, False, False)])
def test_an_urgent_entry_an_own_one_or_a_pause_ends_the_standing_by(ending):
    burst = Burst()
    for _ in range(BURST_ENTRIES_MIN + 1):
        assert not burst.bystander_until_s
        burst.record(1, is_urgent=False, is_own=False)
    assert burst.bystander_until_s > 1
    pause_s, is_urgent, is_own = ending
    burst.record(1 + pause_s, is_urgent, is_own)
    assert not burst.bystander_until_s and burst.peers_lag_until_s > 1 + pause_s


@pytest.mark.slow
def test_a_bystander_gathers_entries_until_one_is_needed():
    async def scenario(cluster):
        idle_followers(cluster)
        cluster.serves = [LEDGER, ECHO]
        cluster.machines = lambda number: [Ledger(), Lagging()]
        cluster.start()
        leader = await cluster.until_led()
        follower = next(node for node in cluster.running() if node is not leader)
        writer, _ = await connect_all(leader, Ledger(), Lagging())
        log, _ = await connect_all(follower, Ledger(), Lagging())
        answers = []

        async def burst():
            seen = set()
            for _ in range(WRITES):
                await cluster.site.on(leader.number, lambda: writer.propose(ECHO, b"x=1"))
                await asyncio.sleep(GAP_S)
                seen.add(log.index)
                assert follower.replica.index - log.index <= BURST_DEFER_MS / 1000 / GAP_S + 3
            assert len(seen) < WRITES / 2 and not attended(leader, follower)

        for node, request in (
            (leader, lambda: leader.replica.propose(LEDGER, b"a=1")),
            (follower, lambda: log.propose(ECHO, b"y=1", answers.append)),
            (follower, lambda: log.read_barrier(answers.append)),
        ):
            await burst()
            before = leader.replica.index
            await cluster.site.on(node.number, request)
            await asyncio.sleep(SOON_S)
            assert log.index == leader.replica.index >= before
            await asyncio.sleep(HEARTBEAT_MS / 1000)
        assert len(answers) == 2 and None not in answers

    in_simulation(scenario)
