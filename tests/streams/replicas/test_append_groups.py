"""When a leader's batches are written and replicated."""

from __future__ import annotations

import asyncio

import pytest

from loggos.sim.environment.hosts import SimEnvironment
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.replicas.append_groups import GROUP_HOLD_BATCHES, GROUP_HOLD_MS, AppendGroups
from loggos.streams.replicas.partition import LocalReplica
from loggos.streams.topics.table_rows import Replica
from tests.streams.replicas.kit import Node

HOLD_S = GROUP_HOLD_MS / 1000
MOMENT_S = HOLD_S / 100


class Leader(Node):
    """`requested` is the log end offset at which the disk was last asked to write."""

    def __init__(self) -> None:
        super().__init__()
        self._groups = AppendGroups(asyncio.get_running_loop())
        self.requested = 0
        self.partition = LocalReplica(self, self.partition.row, PartitionLog("kept", None, self._wake), 2)
        self.set_in_sync(1, 2, 3)

    def _wake(self, log: PartitionLog) -> None:
        self.requested = log.end

    def feed_soon(self, partition: LocalReplica) -> None:
        self._groups.add(partition)

    async def holds(self, batches: int) -> bool:
        """Produce batches, and return whether any is held back."""
        for _ in range(batches):
            self.produce()
        await asyncio.sleep(MOMENT_S)
        return self.requested < self.partition.log.end

    def commit(self, end: int) -> None:
        self.flush()
        self.partition.log.submitted = end
        for node in (2, 3):
            self.partition.on_follower_ack(Replica(node, 10 * node), end)


async def few_producers_never_wait(leader: Leader) -> None:
    assert not any([await leader.holds(1) for _ in range(GROUP_HOLD_BATCHES)])
    leader.commit(GROUP_HOLD_BATCHES)
    assert not await leader.holds(1)


async def many_wait_for_the_group_before(leader: Leader) -> None:
    assert not await leader.holds(GROUP_HOLD_BATCHES)
    assert await leader.holds(1)
    leader.commit(GROUP_HOLD_BATCHES)
    assert not await leader.holds(0)


async def groups_overlap_on_a_distant_link(leader: Leader) -> None:
    for _ in range(10):
        await leader.holds(GROUP_HOLD_BATCHES)
        await asyncio.sleep(HOLD_S)
        assert not await leader.holds(0)


async def an_election_ends_the_hold(leader: Leader) -> None:
    await leader.holds(GROUP_HOLD_BATCHES)
    assert await leader.holds(1)
    leader.set_in_sync(1, 2, 3, leader=2, epoch=2)
    assert not await leader.holds(0)


@pytest.mark.parametrize(
    "case",
    [few_producers_never_wait, many_wait_for_the_group_before, groups_overlap_on_a_distant_link, an_election_ends_the_hold],
)
def test_grouping(case) -> None:
    async def main() -> None:
        await case(Leader())

    with SimEnvironment(7) as env:
        env.run(main())
