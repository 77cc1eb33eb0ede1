"""An idle second of three simulated nodes that run twelve services. test_idle_site.py covers what needs real processes."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from loggos.fleet.specs.workloads import Resources
from tests.fleet.simulation.run import Run
from tests.fleet.simulation.user import API
from tests.work.meter import Meter

SERVICES: Final = 12
SETTLE_S: Final = 30
SECONDS: Final = 30


@dataclass
class _IdleRun(Run):
    async def _play(self) -> None:
        self.begin()
        await self._settle("starting")
        small = replace(API, resources=Resources(10, 10, 10), count=1, ready="/", live="/")
        await self.user.apply(*(replace(small, name=f"web{number}") for number in range(SERVICES)))
        await self._settle("placing")
        self._stop_proxies()
        await asyncio.sleep(SETTLE_S)
        self.meter = Meter({host.name for host in self.cluster.hosts}, self.env.loop.time)
        with self.meter.counting():
            await asyncio.sleep(SECONDS)


def count_idle_fleet() -> tuple[Meter, int]:
    """Return the work, and the seconds that it took."""
    run = _IdleRun(0).execute()
    assert not run.violations, run.violations
    return run.meter, SECONDS
