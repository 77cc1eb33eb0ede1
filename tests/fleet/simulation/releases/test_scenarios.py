"""Faults at moments of a release that few seeds hit."""

from __future__ import annotations

from abc import abstractmethod

import pytest

from loggos.fleet.state.table_rows import Task
from tests.fleet.simulation.faults import isolate, lose_host
from tests.fleet.simulation.releases.checker import replicas_of
from tests.fleet.simulation.releases.run import ReleaseRun
from tests.fleet.simulation.releases.user import COMMAND, WEB, File
from tests.fleet.simulation.runner import MIGRATE_SLOWLY, RETURN_500, SERVE, STAY_UNREADY, Process


class Scenario(ReleaseRun):
    """The application has no visitors."""

    async def _play(self) -> None:
        self.begin()
        await self._settle("starting")
        self._stop_proxies()
        await self._act()
        self._stop_proxies()

    @abstractmethod
    async def _act(self) -> None:
        """Make the releases, and inject the fault."""


class PowerCutBeforeTheCommandIsReported(Scenario):
    """Neither the log nor the runner's files show that the command has begun."""

    async def _act(self) -> None:
        await self.user.deploy(File("v1", MIGRATE_SLOWLY))
        await self._expect("the power cut", [])

    def _on_process_step(self, step: str, process: Process) -> None:
        super()._on_process_step(step, process)
        if (step, process.launch.name) == ("executed", COMMAND.name):
            site = self.sites[process.node]
            self._inject(lose_host, site, 0.5)
            site.runner.crash(loses_files=True)


class EndlessCommandOnAnIsolatedNode(Scenario):
    """Only its lease ends it before the next release's command starts."""

    async def _act(self) -> None:
        await self.user.deploy(File("v1", STAY_UNREADY))
        await self.until(lambda: any(each.status.pid for each in self.checker.alive()), "no command runs")
        self._inject(isolate, self.sites[self.checker.alive()[0].node], 25)
        await self.user.deploy(File("v2"))
        await self._expect("the partition", replicas_of(File("v2").specs(), ""))


class OldReplicaDiesDuringTheTrial(Scenario):
    """That an old replica does not answer is no excuse for a front page that returns 500."""

    async def _act(self) -> None:
        await self.user.deploy(File("v1"))
        await self._settle("the first release")
        before = self.checker.running()
        await self.user.deploy(File("v2", web=RETURN_500))
        await self._expect("the bad release", before)

    def _on_task_step(self, step: str, task: Task) -> None:
        super()._on_task_step(step, task)
        if (step, task.workload, task.revision) == ("ready", WEB.name, 2):
            for old in self.checker.alive():
                if (old.launch.name, old.program) == (WEB.name, SERVE):
                    self.sites[old.node].runner.fail(old)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", Scenario.__subclasses__())
def test_a_release_keeps_its_promises(scenario: type[Scenario]) -> None:
    run = scenario(0).execute()
    assert run.violations == [], "\n".join(run.story)
