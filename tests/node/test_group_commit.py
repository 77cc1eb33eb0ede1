"""When a leader proposes the next slot: what waits behind one in flight gathers, unless it is much or the last left long ago; and
once that one is chosen, its writers are awaited for a moment."""

from __future__ import annotations

import asyncio

from loggos.node.group_commit import EARLY_SLOT_BYTES, EARLY_SLOT_MS, GROUP_COMMIT_WAIT_MS
from tests.node.kit import ClusterNode, MemberCluster, SimHosts, in_simulation
from tests.waiting import until


def hang_all_disks(cluster: MemberCluster) -> None:
    assert isinstance(cluster.site, SimHosts)
    for host in cluster.site.hosts.values():
        host.device.hang()


def heal_all_disks(cluster: MemberCluster) -> None:
    assert isinstance(cluster.site, SimHosts)
    for host in cluster.site.hosts.values():
        host.device.unhang()


async def with_one_in_flight(cluster: MemberCluster) -> ClusterNode:
    """A leader with one slot proposed that cannot be chosen, for no disk answers."""
    cluster.start()
    leader = await cluster.until_led()
    await cluster.until_equal()
    hang_all_disks(cluster)
    await cluster.propose(leader.number, b"a=1")
    await asyncio.sleep(0)
    assert leader.replica.engine.in_flight() == 1
    return leader


def test_commands_queued_behind_an_in_flight_slot_form_one_batch() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        leader = await with_one_in_flight(cluster)
        slot = leader.replica.registry.slot
        for command in (b"b=1", b"b=2", b"b=3"):
            await cluster.propose(leader.number, command)
        assert leader.replica.engine.in_flight() == 1 and len(leader.replica.outbox.queue) == 3
        heal_all_disks(cluster)
        await until(lambda: leader.ledger.totals.get("b") == 6)
        await cluster.until_equal()
        assert leader.replica.registry.slot == slot + 2

    in_simulation(scenario)


def test_a_large_batch_does_not_wait() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        leader = await with_one_in_flight(cluster)
        count = EARLY_SLOT_BYTES // 4 + 1
        await cluster.propose(leader.number, b";".join([b"c=1"] * count))
        assert leader.replica.engine.in_flight() == 2 and not leader.replica.outbox.queue
        heal_all_disks(cluster)
        await until(lambda: leader.ledger.totals.get("c") == count)

    in_simulation(scenario)


def test_slots_that_take_long_are_pipelined() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        leader = await with_one_in_flight(cluster)
        for number in range(3):
            await asyncio.sleep(2 * EARLY_SLOT_MS / 1000)
            await cluster.propose(leader.number, b"d=%d" % (number + 1))
            assert leader.replica.engine.in_flight() == 2 + number
        heal_all_disks(cluster)
        await until(lambda: leader.ledger.totals.get("d") == 6)

    in_simulation(scenario)


async def behind_a_slot_of_four(cluster: MemberCluster) -> ClusterNode:
    """A leader whose slot of four runs was chosen at this very moment."""
    cluster.start()
    leader = await cluster.until_led()
    await cluster.until_equal()
    await asyncio.sleep(1)
    await cluster.propose(leader.number, b"a=1", b"a=1", b"a=1", b"a=1")
    while leader.ledger.totals.get("a") != 4:  # noqa: ASYNC110 - finer than `until`
        await asyncio.sleep(GROUP_COMMIT_WAIT_MS / 100_000)
    return leader


def test_when_a_slot_is_chosen_its_writers_are_awaited_but_not_for_long() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        leader = await behind_a_slot_of_four(cluster)
        await cluster.propose(leader.number, b"b=1", b"b=1")
        await asyncio.sleep(GROUP_COMMIT_WAIT_MS / 4_000)
        assert leader.replica.outbox.queue_commands == 2 and not leader.replica.engine.in_flight()
        await cluster.propose(leader.number, b"b=1")
        await asyncio.sleep(0)
        assert leader.replica.engine.in_flight() == 1 and not leader.replica.outbox.queue, "most of them are there"
        await until(lambda: leader.ledger.totals.get("b") == 3)

    in_simulation(scenario)


def test_a_client_that_does_not_come_back_is_not_awaited_for_long() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        leader = await behind_a_slot_of_four(cluster)
        began = asyncio.get_running_loop().time()
        await cluster.propose(leader.number, b"b=1")
        assert leader.replica.outbox.queue_commands == 1 and not leader.replica.engine.in_flight()
        while not leader.replica.engine.in_flight():  # noqa: ASYNC110 - finer than `until`
            await asyncio.sleep(GROUP_COMMIT_WAIT_MS / 100_000)
        assert asyncio.get_running_loop().time() - began < 1.5 * GROUP_COMMIT_WAIT_MS / 1000
        await until(lambda: leader.ledger.totals.get("b") == 1)

    in_simulation(scenario)


def test_a_lone_writer_does_not_wait() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        cluster.start()
        leader = await cluster.until_led()
        await cluster.until_equal()
        for number in range(5):
            await cluster.propose(leader.number, b"a=1")
            await asyncio.sleep(0)
            assert leader.replica.engine.in_flight() == 1
            while leader.ledger.totals.get("a") != number + 1:  # noqa: ASYNC110 - finer than `until`
                await asyncio.sleep(GROUP_COMMIT_WAIT_MS / 100_000)

    in_simulation(scenario)


def test_after_waits_in_vain_fewer_slots_wait() -> None:
    """Writers that never come back within the time: of the slots that follow, ever more leave at once."""

    async def scenario(cluster: MemberCluster) -> None:
        leader = await behind_a_slot_of_four(cluster)
        waits = []
        for number in range(12):
            await cluster.propose(leader.number, b"b=1")
            waits.append(not leader.replica.engine.in_flight())
            await until(lambda number=number: leader.ledger.totals.get("b") == 5 * number + 1)  # type: ignore[misc]
            await cluster.propose(leader.number, b"b=1", b"b=1", b"b=1", b"b=1")
            while leader.ledger.totals.get("b") != 5 * number + 5:  # noqa: ASYNC110 - finer than `until`
                await asyncio.sleep(GROUP_COMMIT_WAIT_MS / 100_000)
        assert waits[0] and 2 <= sum(waits) <= 4, waits

    in_simulation(scenario)


def test_commands_that_join_a_growing_batch_cause_no_turn() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        leader = await with_one_in_flight(cluster)
        await cluster.propose(leader.number, b"b=1")
        await asyncio.sleep(0)
        turns = leader.replica.metrics.loop_turn.count
        for _ in range(5):
            await cluster.propose(leader.number, b"b=1")
            await asyncio.sleep(0)
        assert leader.replica.metrics.loop_turn.count == turns
        await asyncio.sleep(2 * EARLY_SLOT_MS / 1000)
        assert leader.replica.engine.in_flight() == 2 and not leader.replica.outbox.queue
        heal_all_disks(cluster)

    in_simulation(scenario)


def test_many_writers_gather_for_longer_but_not_without_limit() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        leader = await with_one_in_flight(cluster)
        await cluster.propose(leader.number, *[b"b=1"] * 100)
        await asyncio.sleep(3 * EARLY_SLOT_MS / 1000)
        assert leader.replica.engine.in_flight() == 1
        await asyncio.sleep(2 * EARLY_SLOT_MS / 1000)
        assert leader.replica.engine.in_flight() == 2
        heal_all_disks(cluster)

    in_simulation(scenario)
