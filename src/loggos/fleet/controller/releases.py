"""The controller's decisions about the releases of an application.

    state      when                                               next       effect (machine/handlers/releases.py)
    WAITING    its command uses members that do not run           WAITING    these get its revisions, once
    WAITING    a service that it waits for is stopped or failed   FAILED     none
    WAITING    it has no release command, or need not run it      ROLLING    all workloads get its revisions
    WAITING    no earlier release command can still be running    PREPARING  its release command starts
    PREPARING  the command has succeeded                          ROLLING    all workloads get its revisions
    PREPARING  the command has ended in any other way             FAILED     none
    ROLLING    all services are rolled out                        DONE       the workloads that it lacks are removed
    ROLLING    a service has failed, and another release is good  REVERTING  all workloads get the good revisions
    ROLLING    a service has failed, and no release is good       FAILED     none
    REVERTING  no service is rolling                              FAILED     none
    FAILED     no release is good, and all services are ready     DONE       as above

A release stays WAITING for the services that rules/dependencies.py names.

At most one release is *pending* (WAITING or PREPARING), and a later one makes it SUPERSEDED. At most one is *current*. That one
continues while the pending one's command runs, and is SUPERSEDED only when the pending one rolls. So a command that fails changes
nothing, even during a rollout. Stopping the application makes both STOPPED.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from loggos.base.state_machine import Command
from loggos.fleet.controller.step import describe_exit
from loggos.fleet.rules.dependencies import awaited_services, members_to_start
from loggos.fleet.rules.releases import due_command, is_command_busy
from loggos.fleet.rules.trials import CRASHED, can_fail_release
from loggos.fleet.specs.workloads import RELEASE, scoped
from loggos.fleet.state.applications import AdvanceRelease, Application, AppRelease, DropApplication, ReleaseState
from loggos.fleet.state.table_rows import RolloutState, RunState, Workload
from loggos.fleet.state.tables import FleetTables


class Transition(NamedTuple):
    """The next state of a release, and what has failed, if anything."""

    state: ReleaseState
    failure: str = ""
    workload: str = ""


def plan_application(tables: FleetTables, application: Application) -> Command | None:
    """Return the next step of an application. It needs no clock: the runs and rollouts have the deadlines."""
    name = application.name
    if application.is_stopped:
        return DropApplication(name, application.term) if application.is_removed and not tables.workloads_of(name) else None
    # The current release goes first: if it has finished, it must become the good one before the pending one supersedes it.
    for number in filter(None, (application.current, application.pending)):
        release = tables.releases[name, number]
        decide = _DECISIONS.get(release.state)
        transition = decide(tables, release) if decide else None
        if transition:
            return AdvanceRelease(name, application.term, number, *transition)
    return None


def _waiting(tables: FleetTables, release: AppRelease) -> Transition | None:
    if not release.started and members_to_start(tables, release):
        return Transition(ReleaseState.WAITING)
    if awaited := awaited_services(tables, release):
        return _failed_wait(tables, release, awaited)
    if due_command(tables, release) is None:
        return Transition(ReleaseState.ROLLING)
    # A superseded release's command may still run, and two migrations must never overlap.
    return None if is_command_busy(tables, release.application) else Transition(ReleaseState.PREPARING)


def _failed_wait(tables: FleetTables, release: AppRelease, awaited: dict[str, str]) -> Transition | None:
    for name, why in awaited.items():
        row = tables.workloads.get(name)
        if row is None or row.is_stopped:
            return Transition(ReleaseState.FAILED, f"the release command uses {name}, which {why}: apply it first")
        # Another failure is that of an earlier update, and says nothing about the revision that was restored.
        if row.failed == row.revision or (row.failed and name in release.started):
            return Transition(ReleaseState.FAILED, f"{name} failed: {row.failure}", name)
    return None


def _preparing(tables: FleetTables, release: AppRelease) -> Transition | None:
    run = tables.runs.get(release.run)
    if run is not None and run.state is RunState.ACTIVE:
        return None
    if run is not None and run.state is RunState.SUCCEEDED:
        return Transition(ReleaseState.ROLLING)
    what = f"failed: {run.failure}" if run and run.failure else "was stopped"
    return Transition(ReleaseState.FAILED, f"the release command {what}", scoped(release.application, RELEASE))


def _rolling(tables: FleetTables, release: AppRelease) -> Transition | None:
    unfinished = unfinished_services(tables, release)
    if failed := next((each for each in unfinished if each.failed), None):
        state = ReleaseState.REVERTING if tables.applications[release.application].good else ReleaseState.FAILED
        return Transition(state, f"{failed.name} failed: {failed.failure}", failed.name)
    # A service that is rolled out has no rollout left to fail.
    finished = dict(release.members).keys() - {each.name for each in unfinished}
    for task in (task for name in sorted(finished) for task in tables.open_tasks_of(name)):
        if task.trial_failure == CRASHED and can_fail_release(tables, task):
            failure = f"{task.workload} failed: task {task.id} {CRASHED}: it {describe_exit(task)}"
            return Transition(ReleaseState.REVERTING, failure, task.workload)
    return None if unfinished else Transition(ReleaseState.DONE)


def _reverting(tables: FleetTables, release: AppRelease) -> Transition | None:
    unfinished = unfinished_services(tables, tables.releases[release.application, release.fallback])
    # A service whose revert has failed too is not waited for, because nothing is left to fall back to.
    return Transition(ReleaseState.FAILED) if all(each.rollout is RolloutState.FAILED for each in unfinished) else None


def _failed(tables: FleetTables, release: AppRelease) -> Transition | None:
    failed = tables.workloads.get(release.failed_workload)
    has_recovered = failed is not None and failed.rollout is RolloutState.DONE and not unfinished_services(tables, release)
    # After a revert, the services run the good release's revisions, so their health says nothing about this one.
    return Transition(ReleaseState.DONE) if has_recovered and not release.fallback else None


def unfinished_services(tables: FleetTables, release: AppRelease) -> list[Workload]:
    """Return the services of a release whose rollout is not done, except those that a user has stopped."""
    rows = (tables.workloads.get(name) for name, _ in release.members)
    return [row for row in rows if row and not row.is_stopped and row.rollout is not RolloutState.DONE]


_DECISIONS: Final = {
    ReleaseState.WAITING: _waiting,
    ReleaseState.PREPARING: _preparing,
    ReleaseState.ROLLING: _rolling,
    ReleaseState.REVERTING: _reverting,
    ReleaseState.FAILED: _failed,
}
