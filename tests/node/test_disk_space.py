"""Room on the disk, in words for people."""

from __future__ import annotations

import asyncio
import re
from typing import cast

import pytest

from loggos.base.ids import NodeId
from loggos.base.interfaces import Disk
from loggos.host.environment import HostClock
from loggos.node.disk_space import DISK_LOW_RESIGN_MS, DiskSpaceMonitor
from loggos.sim.environment.hosts import SimEnvironment


class Owner:
    def __init__(self, finds_no_room: bool) -> None:
        self._finds_no_room = finds_no_room
        self.reported = asyncio.Event()

    def space_changed(self, is_low: bool, free_bytes: int) -> None:
        self.reported.set()

    def last_write_found_no_space(self) -> bool:
        return self._finds_no_room

    def reclaim_space(self) -> None: ...

    def yield_leadership(self) -> None: ...


class Volume:
    def __init__(self, free_bytes: int) -> None:
        self._free_bytes = free_bytes

    async def free_bytes(self) -> int:
        return self._free_bytes


@pytest.mark.parametrize(
    ("free_bytes", "finds_no_room", "reported"),
    [
        (3 << 20, False, "less than 64 MiB free"),
        (3 << 20, True, "less than 64 MiB free"),
        (900 << 20, True, "900 MiB are free.*quota.*inodes"),
    ],
)
def test_the_disk_monitor_describes_the_shortage(free_bytes: int, finds_no_room: bool, reported: str) -> None:
    async def program() -> None:
        owner = Owner(finds_no_room)
        watch = DiskSpaceMonitor(cast(Disk, Volume(free_bytes)), owner, HostClock(), 64 << 20, NodeId(1), votes=True)
        looking = asyncio.ensure_future(watch.run())
        await owner.reported.wait()
        looking.cancel()
        assert watch.is_cluster_full()
        assert re.search(reported, watch.shortage)

    asyncio.run(program())


def test_a_node_that_stays_low_on_space_yields_the_leadership_once_per_interval() -> None:
    yielded_s: list[float] = []

    class Leader(Owner):
        def yield_leadership(self) -> None:
            yielded_s.append(asyncio.get_running_loop().time())

    async def main(env) -> None:
        monitor = DiskSpaceMonitor(cast(Disk, Volume(0)), Leader(False), env.clock, 64 << 20, NodeId(1), votes=True)
        monitor.update_peer(NodeId(2), has_space=True)
        await monitor.run()

    async def scenario() -> None:
        site.host("n1").start(main)
        await asyncio.sleep(2 * DISK_LOW_RESIGN_MS / 1000)

    with SimEnvironment(1) as site:
        site.run(scenario())
    assert len(yielded_s) == 2
    assert yielded_s[1] - yielded_s[0] == pytest.approx(DISK_LOW_RESIGN_MS / 1000, abs=1.1)
