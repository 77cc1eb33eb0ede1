"""The fleet files of a simulated application, and the developer who releases them."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.fleet.rules.releases import revert_targets
from loggos.fleet.specs.workloads import Kind, Resources, WorkloadSpec, scoped
from loggos.fleet.state.applications import ChangeSecrets, Deploy, RevertApplication, StopApplication
from loggos.fleet.state.commands import Restart, Stop
from loggos.sim.environment.trace import RandomStream
from tests.fleet.simulation import runner
from tests.fleet.simulation.node import SimMachine
from tests.fleet.simulation.user import API, TIMING, User

SHOP: Final = "shop"
_TIMING: Final = replace(TIMING, healthy_ms=3_000)  # longer than CRASHING_S
_BASE: Final = replace(API, application=SHOP, inherits_secrets=True, timing=_TIMING, count=1, ready="")
COMMAND: Final = replace(_BASE, name="shop.release", kind=Kind.TASK)
_WEB_TIMING: Final = replace(_TIMING, start_ms=10_000)  # so that the other services can finish before it fails
WEB: Final = replace(_BASE, name="shop.web", timing=_WEB_TIMING, count=2, ready=API.ready, routes=("shop.example.org",))
WORKER: Final = replace(_BASE, name="shop.worker", timing=replace(_TIMING, stop_ms=8_000))
BEAT: Final = replace(_BASE, name="shop.beat", is_exclusive=True, resources=Resources(100, 10, 10))
DIGEST: Final = replace(BEAT, name="shop.digest", kind=Kind.TASK, cron="*/10 * * * * *")
DEFECTS: Final = (
    {"command": runner.FAIL_MIGRATION},
    {"web": runner.CRASH_LATER},
    {"worker": runner.CRASH_LATER},
    {"web": runner.STAY_UNREADY},
    {"worker": runner.MISSING},
    {"web": runner.CRASH},
    {"web": runner.RETURN_500},
)


class File(NamedTuple):
    """A version of the code, and the program of each workload, or "" to leave it out."""

    code: str
    command: str = runner.MIGRATE
    web: str = runner.SERVE
    worker: str = runner.FINISH_JOBS
    beat: str = ""
    digest: str = ""

    def specs(self) -> tuple[WorkloadSpec, ...]:
        programs = zip((COMMAND, WEB, WORKER, BEAT, DIGEST), self[1:], strict=True)
        return tuple(replace(spec, command=(program, self.code)) for spec, program in programs if program)


class Developer(User):
    """`requests` has the code or the secret of each encoded command that may run a release command."""

    def __init__(self, sites: Sequence[SimMachine], draws: RandomStream) -> None:
        super().__init__(sites, draws)
        self.files: list[File] = []
        self.requests: dict[bytes, str] = {}
        self.has_removed = False

    def next_file(self, **programs: str) -> File:
        """Return a file with other code. It works unless `programs` has a defect."""
        self._version += 1
        command = self._draws.choice((runner.MIGRATE, runner.MIGRATE, runner.MIGRATE_SLOWLY, runner.MIGRATE_SLOWLY, ""))
        beat = self._draws.choice((runner.SERVE, ""))
        digest = self._draws.choice((runner.WORK, "", ""))
        return File(f"v{self._version}", command, beat=beat, digest=digest)._replace(**programs)

    async def deploy(self, file: File) -> None:
        command = Deploy(file.specs())
        self.files.append(file)
        self.requests[command.encoded()] = file.code
        await self.propose(command)

    async def set_secret(self, start: str) -> None:
        """Give the secret a value that it has not had, or remove it if `start` is empty."""
        self._version += 1
        name = scoped(SHOP, runner.SECRET)
        value = start and f"{start}-{self._version}"
        command = ChangeSecrets(SHOP, ((name, value.encode()),)) if value else ChangeSecrets(SHOP, removed=(name,))
        self.requests[command.encoded()] = value
        await self.propose(command)

    async def change_something(self) -> None:
        draws = self._draws
        site = draws.choice(self._sites)
        machine = site.ledger.machine
        match draws.randrange(17):
            case 0 | 1 | 2:
                await self.deploy(self.next_file())
            case 3 | 4 | 5:
                await self._deploy_defect()
            case 6:  # the same code, so its command may be skipped
                file = draws.choice(self.files[-3:])
                await self.deploy(file._replace(web=runner.SERVE, beat=draws.choice((runner.SERVE, ""))))
            case 7 | 8 | 9:
                await self.set_secret(draws.choice(("right", "right", runner.WRONG, "")))
            case 10 | 11 if SHOP in machine.applications:
                targets = revert_targets(machine, machine.applications[SHOP])
                await self.propose(RevertApplication(SHOP, targets[0] if targets else 0))
            case 12:
                await self.propose(Restart((WEB.name, WORKER.name)))
            case 13 | 14:
                await self._stop(is_removed=draws.chance(0.4))
            case 15:
                await self.propose(Stop(COMMAND.name, is_removed=draws.chance(0.5)))
            case _:
                await draws.choice((self.set_draining, self.set_maintenance))(site, True)

    async def _deploy_defect(self) -> None:
        # A first release may return 500, because there is nothing to compare it with.
        await self.deploy(self.next_file(**self._draws.choice(DEFECTS[:-1] if self.has_removed else DEFECTS)))

    async def _stop(self, is_removed: bool) -> None:
        self.has_removed |= is_removed
        await self.propose(StopApplication(SHOP, is_removed))
        await asyncio.sleep(self._draws.uniform(0, 10 if is_removed else 2))
        if self._draws.chance(0.8):
            await (self._deploy_defect() if self._draws.chance(0.5) else self.deploy(self.next_file()))
