"""Slow disks make writes slow, and nothing else: no change of leader, unless the disks of others answer sooner."""

from __future__ import annotations

import asyncio

import pytest

from loggos.base.ids import Index
from loggos.consensus.types import Role
from loggos.node.pause_aware_clock import PauseAwareClock
from tests.node.kit import Cell, CellNode, SimSite, Watcher, in_simulation, until
from tests.node.test_replica import host_of, watched

WRITES = 12


def slow(cell: Cell, seconds: float, *numbers: int) -> None:
    """Every synced write of these nodes (default: all) takes so much longer."""
    assert isinstance(cell.site, SimSite)
    for number in numbers or cell.nodes:
        cell.site.hosts[number].device.faults.sync_s = seconds


async def write(cell: Cell, node: CellNode, count: int, patience_s: float) -> None:
    """One after another, each within that time."""
    for number in range(count):
        before = node.replica.index
        await cell.propose(node.number, b"%d=1" % number)
        await until(lambda before=before: node.replica.index > before, limit_s=patience_s)  # type: ignore[misc]


def interruptions(watchers: dict[int, Watcher]) -> dict[int, int]:
    return {number: len(watcher.of("interrupted")) for number, watcher in watchers.items()}


@pytest.mark.parametrize("sync_s", [0.45, 1.0, 3.0])
def test_where_all_disks_are_equally_slow_the_leader_stays_and_writes_are_slow(sync_s: float) -> None:
    async def scenario(cell: Cell) -> None:
        watchers = watched(cell)
        cell.start()
        leader = await cell.until_led()
        ballot, before = leader.replica.status.ballot, interruptions(watchers)
        slow(cell, sync_s)
        for node in cell.running():
            await write(cell, node, WRITES, patience_s=3 * sync_s)
        assert leader.replica.status.ballot == ballot and interruptions(watchers) == before

    in_simulation(scenario)


def test_barriers_wait_for_slow_disks() -> None:
    """Each covers what the leader's disk has, which the others' may not have yet."""

    async def scenario(cell: Cell) -> None:
        cell.start()
        await cell.until_led()
        slow(cell, 3.0)
        answers: list[Index | None] = []
        for _ in range(40):
            for node in cell.running():
                await cell.propose(node.number, b"a=1")
                await cell.site.on(node.number, lambda node=node: node.replica.read_barrier(answers.append))  # type: ignore[misc]
            await asyncio.sleep(0.37)
        await until(lambda: len(answers) == 40 * len(cell.nodes))
        assert None not in answers

    in_simulation(scenario)


@pytest.mark.parametrize("sync_s", [0.45, 3.0])
def test_a_cell_with_slow_disks_starts_and_replaces_a_leader_that_is_lost(sync_s: float) -> None:
    """Three writes stand between two leaders: two promises, one after another, and the first entry of the term."""

    async def scenario(cell: Cell) -> None:
        slow(cell, sync_s)
        cell.start()
        await until(lambda: len(cell.running()) == 3, limit_s=60 * sync_s)
        leader = await cell.until_led()
        await write(cell, leader, 2, patience_s=3 * sync_s)
        await cell.stop(leader.number)
        await until(lambda: cell.leader is not None, limit_s=2 + 8 * sync_s)
        assert cell.leader is not None
        ballot = cell.leader.replica.status.ballot
        await write(cell, cell.leader, WRITES, patience_s=3 * sync_s)
        assert cell.leader.replica.status.ballot == ballot

    in_simulation(scenario)


@pytest.mark.parametrize("seed", range(6))
def test_candidates_do_not_outbid_each_other_while_their_disks_are_at_it(seed: int) -> None:
    """At a first start all stand at once. Each new ballot is one more write for everybody, and the end of the one before it."""

    async def scenario(cell: Cell) -> None:
        slow(cell, 1.0)
        cell.start()
        await until(lambda: len(cell.running()) == 3)
        leader = await cell.until_led()
        assert leader.replica.status.ballot >> 8 <= 3

    in_simulation(scenario, seed=seed)


@pytest.mark.parametrize("sync_s", [1.0, 3.0])
def test_a_leader_whose_disk_alone_is_slow_makes_way(sync_s: float) -> None:
    async def scenario(cell: Cell) -> None:
        cell.start()
        leader = await cell.until_led()
        slow(cell, sync_s, leader.number)
        await write(cell, leader, 1, patience_s=1)
        await until(lambda: leader.logged("steps down"), limit_s=sync_s)
        await until(lambda: cell.leader is not None and cell.leader is not leader)
        assert cell.leader is not None
        await write(cell, cell.leader, WRITES, patience_s=1)
        assert leader.replica.status.role is not Role.LEADER

    in_simulation(scenario)


def test_values_of_a_megabyte_change_no_leader() -> None:
    """At 5 MB/s one takes a fifth of a second, and what gathers behind it a second and more."""

    async def scenario(cell: Cell) -> None:
        watchers = watched(cell)
        cell.start()
        leader = await cell.until_led()
        ballot, before = leader.replica.status.ballot, interruptions(watchers)
        for node in cell.running():
            host_of(cell, node).device.faults.bytes_per_s = 5e6
        for _ in range(5):
            for node in cell.running():
                await cell.propose(node.number, *[b"a=1" + b"." * 900_000] * 4)
            await until(lambda: not any(node.replica.outbox.has_sent for node in cell.running()))
        assert leader.ledger.totals == {"a": 60}
        assert leader.replica.status.ballot == ballot and interruptions(watchers) == before

    in_simulation(scenario)


def test_a_node_alone_leads_on_however_slow_its_disk_is() -> None:
    async def scenario(cell: Cell) -> None:
        watchers = watched(cell)
        cell.start()
        leader = await cell.until_led()
        ballot, before = leader.replica.status.ballot, interruptions(watchers)
        slow(cell, 3.0)
        await write(cell, leader, WRITES, patience_s=7)
        assert leader.replica.status.ballot == ballot and interruptions(watchers) == before

    in_simulation(scenario, voters=1)


def test_a_node_that_stood_still_accuses_nobody() -> None:
    """Its disk and its leader have answered meanwhile: it looks first."""

    async def scenario(cell: Cell) -> None:
        watchers = watched(cell)
        cell.start()
        leader = await cell.until_led()
        follower = next(node for node in cell.running() if node is not leader)
        ballot, before = leader.replica.status.ballot, interruptions(watchers)
        for node, pause_s in ((follower, 3.0), (leader, 0.45)):
            await cell.propose(node.number, b"a=1")
            host_of(cell, node).pause()
            await asyncio.sleep(pause_s)
            host_of(cell, node).resume()
            await asyncio.sleep(1)
        assert leader.replica.status.ballot == ballot and interruptions(watchers) == before

    in_simulation(scenario)


def test_running_time_counts_a_standstill_as_a_moment() -> None:
    class Clock:
        now_s = 5.0

        def monotonic(self) -> float:
            return self.now_s

        def wall_ms(self) -> int:
            return 7

    clock = Clock()
    running = PauseAwareClock(clock)
    seen = []
    for step_s in (0.01, 0.09, 30.0, 0.01):
        clock.now_s += step_s
        running.advance()
        seen.append(round(running.monotonic(), 3))
    assert seen == [5.01, 5.1, 5.2, 5.21] and running.wall_ms() == 7
