"""Planted bugs in releases, which the seeds must find."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command
from loggos.fleet.controller.plan import FleetPlanner
from loggos.fleet.controller.step import Step
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.applications import AdvanceRelease, AppRelease, ReleaseState, is_release_command
from loggos.fleet.state.table_rows import RolloutState, Task, TaskState
from tests.fleet.simulation.node import SimFleet


class RetriesLostCommands(SimFleet):
    """A release command that was lost or evicted gets another attempt, like any other task."""

    class Broken(FleetPlanner):
        def release_failure(self, step: Step, task: Task) -> str:
            return "" if task.state is TaskState.ENDED else super().release_failure(step, task)

    PLANNER = Broken
    RULES = ("repeated",)


class OverlapsCommands(SimFleet):
    """A release command is an ordinary task, and a release does not wait for that of the release that it supersedes."""

    class Planner(FleetPlanner):
        def plan_applications(self, names: Collection[str]) -> list[Command]:
            machine = self.machine
            return super().plan_applications(names) or [
                AdvanceRelease(each.name, each.term, each.pending, ReleaseState.PREPARING)
                for each in machine.applications
                if each.pending and machine.releases[each.name, each.pending].state is ReleaseState.WAITING
            ]

    class Broken(FleetStateMachine):
        def _completed(self, spec: WorkloadSpec) -> WorkloadSpec:
            return replace(super()._completed(spec), is_exclusive=spec.is_exclusive)

    MACHINE = Broken
    PLANNER = Planner
    RULES = ("twice",)


class SwitchesSchedulesEarly(SimFleet):
    """All tasks get their revisions when the release command starts, so a schedule runs before the migration has ended."""

    class Broken(FleetStateMachine):
        def _start_command(self, release: AppRelease, index: Index, stamps: Stamps) -> AppRelease:
            for name, number in release.members:
                spec = self.revisions[name, number].spec
                if spec.kind is Kind.TASK and not is_release_command(spec):
                    self._switch(name, number, release, index, stamps, resumes=True)
            return super()._start_command(release, index, stamps)

    MACHINE = Broken
    RULES = ("early",)


class RevertsOnlyUnfinished(SimFleet):
    """A service that had rolled out stays at the failed release."""

    class Broken(FleetStateMachine):
        def _switch(self, name: str, number: int, release: AppRelease, index: Index, stamps: Stamps, *, resumes: bool) -> None:
            if not release.failure or self.workloads[name].rollout is not RolloutState.DONE:
                super()._switch(name, number, release, index, stamps, resumes=resumes)

    MACHINE = Broken
    RULES = ("progress",)


class KeepsAddedServices(SimFleet):
    """A service that a failed release has added keeps running."""

    class Broken(FleetStateMachine):
        def _stop_others(self, release: AppRelease, kept: Iterable[str], index: Index, stamps: Stamps) -> None:
            if not release.failure:
                super()._stop_others(release, kept, index, stamps)

    MACHINE = Broken
    RULES = ("progress",)


class ForgetsOvertakenReleases(SimFleet):
    """A release never ends if another takes its place while it rolls."""

    class Broken(FleetStateMachine):
        def _abandon(self, name: str, number: int, state: ReleaseState, stamps: Stamps) -> None:
            if state is ReleaseState.STOPPED or number == self.applications[name].pending:
                super()._abandon(name, number, state, stamps)

    MACHINE = Broken
    RULES = ("progress",)


PLANTED: Final = {bug.__name__: bug for bug in SimFleet.__subclasses__() if bug.__module__ == __name__}
