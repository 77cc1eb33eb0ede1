"""One simulated seed of services with volumes.

It places them and updates one, each with a fault at one step. Then random faults meet random changes, and heal. Last, one is
removed. Both are applied again, and must have all the data that the user has not given up.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

from loggos.fleet.state.commands import Stop
from tests.fleet.simulation import faults
from tests.fleet.simulation.node import SimMachine
from tests.fleet.simulation.run import ENDING, STARTING, Aim, Run
from tests.fleet.simulation.volumes.checker import VolumeChecker
from tests.fleet.simulation.volumes.user import CACHE, STORE, Operator

# Seeds take these and the faults in turn. Their numbers have no common divisor, so every pair comes up.
FIRST_STEPS: Final = (*STARTING, "executed")
STEPS: Final = (*FIRST_STEPS, *ENDING)


def boot_without_volumes(run: Run, site: SimMachine, for_s: float) -> None:
    """The machine restarts, and the volumes that hold data appear only some time after it is back."""
    faults.lose_host(run, site, 0.1)
    site.runner.unmount()
    run.undo_after(for_s + 3, site.runner.mount)


@dataclass
class VolumeRun(Run):
    FAULTS = {**faults.FAULTS, boot_without_volumes: 2}
    GAP_S = 3.0
    AIMED_LASTING_SHARE = 0.6

    chaos_s: float = 20.0

    def begin(self) -> None:
        super().begin()
        self.user: Operator = Operator(list(self.sites.values()), self.env.rng("operator"))
        self.checker: VolumeChecker = VolumeChecker(self.ledger, self.sites, self.proxies, self.user.given_up)
        self._target = self.draws.choice((STORE, CACHE))

    async def _play(self) -> None:
        self.begin()
        await self._settle("starting")
        for part in self._place, self._update, self._chaos, self._finish:
            if not self.violations:
                await part()
        self._stop_proxies()

    def _take_aim(self, part: str) -> None:
        steps = FIRST_STEPS if part == "placing" else STEPS
        self._aim = Aim(part, steps[self.seed % len(steps)], list(self.FAULTS)[self.seed % len(self.FAULTS)])

    async def _place(self) -> None:
        self._take_aim("placing")
        await self.user.apply(STORE, CACHE)
        await self._settle("placing")

    async def _chaos(self) -> None:
        self._aim = None
        end_s = self.env.loop.time() + self.chaos_s
        await asyncio.gather(self._keep_changing(end_s), self._keep_injecting(end_s))
        await self._heal()
        await self._settle("healing")

    async def _finish(self) -> None:
        await self.user.propose(Stop(self._target.name, is_removed=True))
        await self._settle("a removal")
        await self.user.apply(STORE, CACHE)
        await self._settle("the last update", self.checker.leftovers)
        await self.end()
        self.cluster.compare_states()
