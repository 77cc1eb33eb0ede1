"""Gathers the rows of one workload from the state machine's tables, and answers simple questions about them."""

from __future__ import annotations

import difflib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from loggos.fleet.agent.calls import allows
from loggos.fleet.choices.rules import choices_of, what_to_start
from loggos.fleet.rules.constraints import is_open_to
from loggos.fleet.rules.dependencies import leaving_users, why_unavailable
from loggos.fleet.rules.outdated_secrets import Outdated, outdated_secrets
from loggos.fleet.rules.overlap import held_back
from loggos.fleet.rules.trials import trial_ms
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.applications import is_release_command
from loggos.fleet.state.choices import Choice
from loggos.fleet.state.table_rows import Change, FleetNode, Revision, Run, RunState, Task, TaskState, Workload
from loggos.node.api import ApiError, Call
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.fleet.machine.state_machine import FleetStateMachine


@dataclass(frozen=True, slots=True)
class WorkloadRows:
    """A workload at one moment. The oldest of each kind of row is first."""

    workload: Workload
    revisions: Mapping[int, Revision]
    tasks: tuple[Task, ...] = ()
    runs: tuple[Run, ...] = ()
    changes: tuple[Change, ...] = ()
    nodes: tuple[FleetNode, ...] = ()
    is_rehearsal: bool = False
    unavailable: tuple[tuple[str, str], ...] = ()  # the services that it uses in vain, each with the reason
    outlasting: tuple[int, ...] = ()  # its draining replicas that wait for their users to stop
    choices: tuple[Choice, ...] = ()
    started_as: str = ""  # if it is stopped: the argument of `loggos fleet start` that starts it, if there is one
    outdated: tuple[Outdated, ...] = ()
    is_paused: bool = False  # because the cluster has yielded to another one
    trials_ms: Mapping[int, int] = field(default_factory=dict)  # for how long each task on trial must stay ready
    held_back: frozenset[int] = frozenset()  # the tasks on trial that get no requests yet

    @property
    def name(self) -> str:
        """The workload's name."""
        return self.workload.name

    @property
    def spec(self) -> WorkloadSpec:
        """The specification of the current revision."""
        return self.revisions[self.workload.revision].spec

    @property
    def is_service(self) -> bool:
        """Whether the workload is a service, and not a batch task."""
        return self.spec.kind is Kind.SERVICE

    @property
    def live_tasks(self) -> list[Task]:
        """The tasks that have not ended."""
        return [task for task in self.tasks if task.state is not TaskState.ENDED]

    @property
    def last_run(self) -> Run | None:
        """The latest run that was not skipped. The failure of a release command counts only until another release rolls."""
        runs = [run for run in self.runs if run.state is not RunState.SKIPPED]
        if is_release_command(self.spec):
            sound = (RunState.ACTIVE, RunState.SUCCEEDED)
            runs = [run for run in runs if run.state in sound or run.revision == self.workload.revision] or runs
        return runs[-1] if runs else None

    @property
    def interruption(self) -> str:
        """What to do to end a run that hangs, and to continue. `apply` leaves an application's schedule stopped."""
        then = f"then `loggos fleet start {self.name}`" if self.spec.application and self.spec.cron else "apply again"
        return f"run `loggos fleet stop {self.name}` and {then}"

    def spec_of(self, task: Task) -> WorkloadSpec:
        """Return a task's specification."""
        return self.revisions[task.revision].spec

    def current_replicas(self) -> list[Task]:
        """Return the active replicas that the current revision does not replace."""
        current = self.revisions[self.workload.revision]
        numbers = {number for number, revision in self.revisions.items() if revision.stands_for(current)}
        return [task for task in self.tasks if task.is_active and task.revision in numbers]

    def last_attempts(self, run: Run) -> list[Task]:
        """Return the latest attempt at each task of a run."""
        return list({task.number: task for task in self.tasks if task.run == run.id}.values())

    def node(self, number: int) -> FleetNode | None:
        """Return the row of a node, unless it has been removed."""
        return next((node for node in self.nodes if node.node == number), None)

    def open_nodes(self) -> set[int]:
        """Return the nodes that take tasks of the current revision, if they have room."""
        return {node.node for node in self.nodes if is_open_to(node, self.spec)}

    def is_cut_off(self, task: Task) -> bool:
        """Return whether a task is on a node whose agent or runner does not respond, so that its row may be outdated."""
        node = self.node(task.node)
        return task.holds_room and (task.is_orphaned or node is None or not node.sees_tasks)


def rows_of(machine: FleetStateMachine, workload: Workload) -> WorkloadRows:
    """Return the present rows of a workload."""
    name = workload.name
    draining = (task for task in machine.open_tasks_of(name) if task.state is TaskState.DRAINING)
    return WorkloadRows(
        workload,
        {revision.number: revision for revision in machine.revisions_of(name)},
        tuple(machine.tasks_of(name)),
        tuple(machine.runs_of(name)),
        tuple(machine.changes_of(name)),
        tuple(machine.nodes),
        machine.is_rehearsal,
        unavailable=tuple((used, why) for used in machine.spec_of(workload).uses if (why := why_unavailable(machine, used))),
        choices=tuple(choices_of(machine, workload)),
        is_paused=machine.is_paused(machine.spec_of(workload)),
        started_as=what_to_start(machine, workload) if workload.is_stopped else "",
        outlasting=tuple(task.id for task in draining if leaving_users(machine, task)),
        outdated=tuple(outdated_secrets(machine, workload)),
        trials_ms={task.id: trial_ms(machine, task) for task in machine.open_tasks_of(name) if task.is_on_trial},
        held_back=frozenset(held_back(machine, name)),
    )


def find_rows(machine: FleetStateMachine, call: Call, name: str) -> WorkloadRows:
    """Return the rows of the named workload. Raises ApiError, with a similar name that the caller may see."""
    workload = machine.workloads.get(name)
    if workload is not None:
        return rows_of(machine, workload)
    visible = [each.name for each in machine.workloads if allows(call.principal, FleetRight.VIEW, each.name)]
    raise ApiError(f"there is no service or batch job {name[:80]!r}: {name_hint(name, visible)}", 404)


def name_hint(name: str, visible: list[str]) -> str:
    """Return what to type instead of a name that is none of the `visible` workloads."""
    if parts := sorted(each for each in visible if each.startswith(f"{name}.")):
        return f"that is an application, so name one of {', '.join(parts)}"
    scoped = sorted(each for each in visible if each.partition(".")[2] == name)  # "notes.web" for "web"
    near = scoped[:3] or difflib.get_close_matches(name[:80], {*visible, *(each.partition(".")[0] for each in visible)}, 1)
    return f"did you mean {' or '.join(near)}?" if near else "list what exists with `loggos fleet ls --all`"


def named_application(machine: FleetStateMachine, call: Call, name: str) -> str:
    """Return the application that a name stands for, or "". If the caller sees a workload of that name, only "NAME." does."""
    is_workload = name in machine.workloads and allows(call.principal, FleetRight.VIEW, name)
    application = name.removesuffix(".")
    return application if application in machine.applications and not is_workload else ""
