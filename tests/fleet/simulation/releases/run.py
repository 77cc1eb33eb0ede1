"""One simulated seed of an application's releases.

After a good release comes a second one, mostly bad, with a fault at one of its steps. Then random faults meet random changes,
and heal. Last, a good release must succeed. After each part all releases must end, with the whole last good one running.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Final

from loggos.fleet.state.applications import ReleaseState
from loggos.sim.checkers.history import Violation
from tests.fleet.simulation.faults import FAULTS
from tests.fleet.simulation.releases.checker import ReleaseChecker, Replicas, replicas_of
from tests.fleet.simulation.releases.user import COMMAND, DEFECTS, SHOP, WEB, Developer
from tests.fleet.simulation.run import Aim, Run
from tests.fleet.simulation.runner import MIGRATE, MIGRATE_SLOWLY

# Seeds take these and the faults in turn. Their numbers have no common divisor, so every pair comes up.
STEPS: Final = (
    *((COMMAND, step) for step in ("executed", "running", "exited", "placed", "adopted")),
    *((WEB, step) for step in ("started", "ready")),
    *((COMMAND, state.name) for state in (ReleaseState.ROLLING, ReleaseState.REVERTING)),
)


@dataclass
class ReleaseRun(Run):
    GAP_S = 4.0
    AIMED_LASTING_SHARE = 0.6

    chaos_s: float = 20.0
    _states: dict[int, ReleaseState] = field(default_factory=dict)  # by release

    def begin(self) -> None:
        super().begin()
        self.user: Developer = Developer(list(self.sites.values()), self.env.rng("developer"))
        self.checker: ReleaseChecker = ReleaseChecker(self.ledger, self.sites, self.proxies, self.user)
        self.ledger.on_change = self._watch_releases

    async def _play(self) -> None:
        self.begin()
        await self._settle("starting")
        for part in self._release, self._release_with_fault, self._chaos, self._release, self.end:
            if not self.violations:
                await part()
        if not self.violations:
            self.cluster.compare_states()
        self._stop_proxies()

    async def _release(self) -> None:
        file = self.user.next_file(command=MIGRATE)
        await self.user.set_secret("")
        await self.user.deploy(file)
        await self._expect("a good release", replicas_of(file.specs(), ""))

    async def _release_with_fault(self) -> None:
        self._target, step = STEPS[self.seed % len(STEPS)]
        self._aim = Aim("releasing", step, list(FAULTS)[self.seed % len(FAULTS)])
        defect = self.draws.choice((*DEFECTS, {}, {}))
        file = self.user.next_file(**{"command": self.draws.choice((MIGRATE, MIGRATE_SLOWLY)), **defect})
        allowed = [self.checker.running()] if defect else [self.checker.running(), replicas_of(file.specs(), "")]
        await self.user.deploy(file)
        await self._expect(f"the release of {file}", *allowed)

    async def _chaos(self) -> None:
        end_s = self.env.loop.time() + self.chaos_s
        await asyncio.gather(self._keep_changing(end_s), self._keep_injecting(end_s))
        self._aim = None
        await self._heal()
        await self._settle("healing")

    async def _expect(self, after: str, *allowed: Replicas) -> None:
        await self._settle(after)
        if not self.violations and self.checker.running() not in allowed:
            self._note([Violation("outcome", f"after {after}, the replicas are {self.checker.running()}")])

    def _watch_releases(self) -> None:
        releases = self.ledger.machine.releases_of(SHOP)
        for release in releases:
            if self._states.get(release.number) is release.state:
                continue
            self._log_step(f"release {release.number} ({release.reason}): {release.state.name} {release.failure}")
            if release.state is ReleaseState.DONE:
                self._note(self.checker.check_done(release))
            if self._aim is not None and self._aim.step == release.state.name:
                self.env.loop.call_soon(self._hit, self._aim, 0, context=self.env.context)
                self._aim = None
        self._states = {release.number: release.state for release in releases}
