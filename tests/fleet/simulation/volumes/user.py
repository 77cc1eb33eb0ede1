"""Two simulated services with volumes, and the user who changes them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from loggos.fleet.specs.workloads import Resources, VolumeSpec
from loggos.fleet.state.commands import DeleteVolumes, Restart, Revert, Scale, Stop
from loggos.sim.environment.trace import RandomStream
from tests.fleet.simulation.node import SimMachine
from tests.fleet.simulation.runner import CRASH, MISSING, STAY_UNREADY
from tests.fleet.simulation.user import API, TIMING, User

# Each node has room for a second task of each, so that only the rules for volumes keep those apart.
STORE: Final = replace(API, name="store", count=3, resources=Resources(100, 10, 10), volumes=(VolumeSpec("data"),))
CACHE: Final = replace(
    STORE, name="cache", count=1, timing=replace(TIMING, healthy_ms=1_000), volumes=(VolumeSpec("data"), VolumeSpec("journal"))
)


class Operator(User):
    """`given_up` has the directories of the volumes that it has asked to delete."""

    def __init__(self, sites: Sequence[SimMachine], draws: RandomStream) -> None:
        super().__init__(sites, draws)
        self.given_up: set[str] = set()

    async def change_something(self) -> None:
        draws = self._draws
        service = draws.choice((STORE, CACHE))
        site = draws.choice(self._sites)
        node = site.ledger.machine.nodes[site.node]
        match draws.randrange(11):
            case 0 | 1:
                await self.apply(service)
            case 2:
                await self.apply(service, program=draws.choice((CRASH, STAY_UNREADY, MISSING)))
            case 3:
                await self.apply(replace(service, volumes=service.volumes[:-1]))
            case 4:
                await self.propose(Scale(service.name, draws.randint(0, len(self._sites))))
            case 5:
                await self.propose(Stop(service.name, is_removed=draws.chance(0.5)))
                await asyncio.sleep(draws.uniform(0, 3))
                await self.apply(service)
            case 6:
                await self.propose(draws.choice((Revert(service.name), Restart((service.name,)))))
            case 7:
                await self.set_maintenance(site, not node.is_in_maintenance)
            case 8:
                await self.set_draining(site, not node.is_draining)
            case _:
                volumes = [each for each in site.ledger.machine.volumes_on(site.node) if draws.chance(0.7)]
                self.given_up.update(each.directory for each in volumes)
                await self.propose(DeleteVolumes(tuple(each.id for each in volumes), starts_empty=True))
