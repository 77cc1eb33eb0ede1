"""The plan function of the fleet's controller (node/controller.py).

    Controller(env, log, FLEET, machine.tables, FleetPlanner(machine).plan)

It keeps no state, so a leader continues wherever its predecessor stopped. It looks only at the workloads that a change concerns.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

from loggos.base.state_machine import Command
from loggos.fleet.controller.previews import plan_expiries
from loggos.fleet.controller.rebalancing import plan_move
from loggos.fleet.controller.releases import plan_application
from loggos.fleet.controller.runs import RunPlanner, latest_attempts
from loggos.fleet.controller.services import MAINTENANCE_BUILD_MS, ServicePlanner
from loggos.fleet.controller.step import RECHECK_MS, Step
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.managed.registry import built_in
from loggos.fleet.rules.dependencies import leaving_users
from loggos.fleet.rules.early_installs import is_early_install, outlives_release
from loggos.fleet.specs.bounds import COMMAND_ROWS_MAX, OPEN_TASKS_MAX
from loggos.fleet.specs.workloads import Kind
from loggos.fleet.state.applications import scope_of
from loggos.fleet.state.controller_commands import CreateTasks, Doubt, EndDrain, Halt, Prune
from loggos.fleet.state.table_rows import FleetNode, Run, RunState, Task, TaskState

ADOPT_MS_MAX: Final = 30_000  # for a live agent to adopt a task that was placed on its node; it normally takes one commit
WATCHERS_MOVE_MS: Final = 3_000  # for the pools that followed the agent of a node that has shut down to call another one
ENDED_TASKS_KEPT: Final = 20  # of one workload, so that `logs` and `why` can show them; at least one run's worth
ENDED_RUNS_KEPT: Final = 20  # of one workload, and as many skipped ones
TEMPORARY_KEPT_MS: Final = 3_600_000  # after its end, so that its submitter can come back for the result
SESSION_KEPT_MS: Final = 30_000  # the same for a command of `fleet exec`, whose client normally removes it
TEMPORARY_KEPT: Final = 200  # that have ended, so that a loop of `loggos run` cannot fill the table of workloads


class FleetPlanner(ServicePlanner, RunPlanner):
    """Decides which tasks to create and to end. Each method is one decision."""

    def __init__(self, machine: FleetStateMachine) -> None:
        self.machine = machine

    def plan(self, changed: Sequence[Collection[Any]], now_ms: int) -> tuple[list[Command], int | None]:
        """Return the commands to propose, and when to plan again. `changed` has the changed keys of each of the tables."""
        if self.machine.is_rehearsal:
            return [], None
        concerned = self.concerned_workloads(changed)
        applications = {*changed[self.machine.tables.index(self.machine.applications)], *map(scope_of, concerned)}
        applications.update(row.name for row in self.machine.applications if row.pending)  # it may await another's service
        # These come first, so that no replica is created for a revision that its release is about to leave.
        commands = self.plan_applications(applications)
        expiries, wakes_ms = plan_expiries(self.machine, now_ms)
        may_rebalance = bool(changed[self.machine.tables.index(self.machine.nodes)])
        for name in sorted(concerned):
            if (workload := self.machine.workloads.get(name)) is not None:
                step = Step(self.machine, workload, now_ms)
                self.plan_workload(step)
                commands += step.commands
                wakes_ms += [] if step.wake_ms is None else [step.wake_ms]
                may_rebalance |= step.spec.kind is Kind.SERVICE
        if may_rebalance:
            move, wake_ms = plan_move(self.machine, now_ms)
            commands += [] if move is None else [move]
            wakes_ms += [] if wake_ms is None else [wake_ms]
        created = sum(len(command.tasks) for command in commands if isinstance(command, CreateTasks))
        if self.machine.open_task_count() + created > OPEN_TASKS_MAX:
            wakes_ms.append(now_ms + RECHECK_MS)  # a rejected command changes no row, so nothing else would repeat it
        commands += [*expiries, *self.remove_oldest_temporary()]
        return commands, min(wakes_ms, default=None)

    def plan_applications(self, names: Collection[str]) -> list[Command]:
        """Return the next step of each of these applications that exists."""
        rows = filter(None, map(self.machine.applications.get, sorted(names)))
        return [command for row in rows if (command := plan_application(self.machine, row))]

    def concerned_workloads(self, changed: Sequence[Collection[Any]]) -> set[str]:
        """Return the names of the workloads whose next step may depend on the changed rows."""
        machine = self.machine
        keys = dict(zip(machine.tables, changed, strict=True))
        tasks = [task for task in map(machine.tasks.get, keys[machine.tasks]) if task is not None]
        runs = [run for run in map(machine.runs.get, keys[machine.runs]) if run is not None]
        parents = {*keys[machine.workloads], *(run.workload for run in runs)}
        revisions = [key for parent in parents for key in machine.revisions_by_parent.of(parent)]
        if keys[machine.nodes]:
            tasks += [task for node in keys[machine.nodes] for task in machine.tasks_on(node)]
            tasks += machine.tasks_in(TaskState.PENDING) + machine.tasks_in(TaskState.DRAINING)
            revisions += machine.revisions_on_every_node.of(True)
            parents |= {volume.workload for node in keys[machine.nodes] for volume in machine.volumes_on(node)}
        volumes = filter(None, map(machine.volumes.get, keys[machine.volumes]))
        tasks += [task for volume in volumes for task in machine.guests_of(volume)]
        has_proxy_changed = any(built_in(task.workload).serves_routes for task in tasks)
        if keys[machine.nodes] or keys[machine.standings] or has_proxy_changed:
            revisions += machine.revisions_following_proxy.of(True)
        used = {name for task in tasks if task.state is TaskState.ENDED for name in machine.spec_of(task).uses}
        rows = (row for application in keys[machine.applications] for row in machine.workloads_of(application))
        installs = {row.name for row in rows if is_early_install(machine.spec_of(row))}
        return parents | used | installs | {task.workload for task in tasks} | {name for name, _ in revisions}

    def plan_workload(self, step: Step) -> None:
        """Decide the next step for one workload."""
        for task in step.tasks:
            self.watch_silence(step, task)
            if task.shared_volumes and self.machine.lacks_volume(task):
                step.end(task, "a volume that it mounts was deleted, restored or lost")
            if task.state is TaskState.DRAINING and self.is_drained(step, task) and not self.awaits_users(step, task):
                step.commands.append(EndDrain(task.id, task.term))
        workload = step.workload
        parent = step.spec.parent
        kept_ms = SESSION_KEPT_MS if step.spec.session else TEMPORARY_KEPT_MS
        if workload.idle_ms and not workload.is_removed and step.has_passed(workload.idle_ms + kept_ms):
            step.change_workload(Halt(workload.name, workload.term, "it was temporary", is_removed=True))
        if workload.is_stopped and not self.machine.active_runs_of(workload.name):
            for task in step.tasks:
                step.end(task, f"{workload.name} was stopped")
        elif parent and not workload.idle_ms and not self.machine.active_runs_of(parent):
            step.change_workload(Halt(workload.name, workload.term, f"its parent {parent} has ended"))
        elif not workload.idle_ms and outlives_release(self.machine, step.spec):
            step.change_workload(Halt(workload.name, workload.term, "its release has ended"))
        elif step.spec.kind is Kind.SERVICE and self.machine.is_paused(step.spec):
            for task in step.tasks:
                step.end(task, "this cluster has yielded to another one")
        elif step.spec.kind is Kind.SERVICE:
            self.plan_service(step)
        else:
            self.plan_runs(step)
        self.prune(step)

    # --- tasks on their way out ----------------------------------------------------------------------------------------------

    def watch_silence(self, step: Step, task: Task) -> None:
        """Put a task in doubt when its agent is fenced, and declare it lost when that has lasted long enough (F5)."""
        if not task.holds_room:
            return
        if not task.epoch:
            # No agent has adopted the task, so there is no lease to wait for.
            if task.is_orphaned or not self.machine.is_visible(task) or step.has_passed(task.since_ms + ADOPT_MS_MAX):
                step.lose(task)
        elif not task.doubted_ms:
            # The wait counts from `Doubt`. The time of the fence is too early, because a later heartbeat may still have been
            # confirmed, and a singleton's successor would then start within its lease.
            if self.machine.is_unattended(task):
                step.commands.append(Doubt(task.id, task.epoch))
        elif step.is_overdue(task) and not self.stays_until_replaced(task):
            step.lose(task)

    def stays_until_replaced(self, task: Task) -> bool:
        """Return whether an overdue task stays valid until its successor is ready, as an ordinary replica does (F3)."""
        return task.is_active and not task.run and not task.is_orphaned and not self.machine.spec_of(task).is_exclusive

    def is_drained(self, step: Step, task: Task) -> bool:
        """Return whether all proxies have let go of a replica, or have had their time (F8).

        A proxy outlives its agent, so a node whose agent is restarting is waited for too.
        """
        timing = self.machine.spec_of(task).timing
        holding = (node for node in self.machine.nodes if node.node not in task.released_by)
        is_held = any(self.may_have_watchers(step, node, timing.replace_ms) for node in holding)
        return not is_held or step.has_passed(task.since_ms + timing.drain_ms)

    def awaits_users(self, step: Step, task: Task) -> bool:
        """Return whether a replica must outlast users that are stopping too. Revisions can form a cycle, so this is bounded."""
        timings = [self.machine.spec_of(user).timing for user in leaving_users(self.machine, task)]
        needed_ms = max((each.start_ms + each.drain_ms + each.stop_ms for each in timings), default=0)
        return bool(timings) and not step.has_passed(task.since_ms + MAINTENANCE_BUILD_MS + needed_ms)

    def may_have_watchers(self, step: Step, node: FleetNode, replace_ms: int) -> bool:
        """Return whether a drain waits for a node. One that ended all its tasks before it went down has no proxy."""
        has_shut_down = node.is_unavailable and not self.machine.holders_by_node.count(node.node)
        return node.is_live or not step.has_passed(node.down_ms + (WATCHERS_MOVE_MS if has_shut_down else replace_ms))

    # --- dropping rows -------------------------------------------------------------------------------------------------------

    def prune(self, step: Step) -> None:
        """Drop a workload's oldest ended tasks and runs, or all its rows once it is removed and its tasks have ended (F10)."""
        machine = self.machine
        name = step.workload.name
        is_gone = step.workload.is_removed and not step.tasks
        busy = {task.run for task in step.tasks}
        runs = [run.id for run in _oldest_runs(machine.runs_of(name), 0 if is_gone else ENDED_RUNS_KEPT) if run.id not in busy]
        task_count = step.spec.count if step.spec.kind is Kind.TASK else 0
        kept = 0 if is_gone else max(ENDED_TASKS_KEPT, task_count)
        tasks = {task for run in runs for task in machine.tasks_by_run.of(run)}
        if machine.tasks_by_workload.count(name) - len(step.tasks) > kept:
            needed = {task.id for run in machine.active_runs_of(name) for task in latest_attempts(machine, run).values()}
            ended = [task for task in machine.tasks_of(name) if task.state is TaskState.ENDED and task.id not in needed]
            ended.sort(key=lambda task: task.term, reverse=True)
            tasks.update(task.id for task in ended[kept:])
        if tasks or runs or is_gone:
            first = sorted(tasks)[:COMMAND_ROWS_MAX]
            step.commands.append(Prune(name, tuple(first), tuple(runs[: COMMAND_ROWS_MAX - len(first)])))

    def remove_oldest_temporary(self) -> Iterator[Command]:
        """Remove ended temporary workloads before their time, if there are too many."""
        machine = self.machine
        if machine.idle_workloads.count(True) > TEMPORARY_KEPT:
            idle = sorted(map(machine.workloads.__getitem__, machine.idle_workloads.of(True)), key=lambda each: each.idle_ms)
            for workload in idle[:-TEMPORARY_KEPT]:
                yield Halt(workload.name, workload.term, "it was temporary", is_removed=True)


def _oldest_runs(runs: Sequence[Run], kept: int) -> Iterator[Run]:
    """Yield all ended runs but the `kept` that ended last. Skipped runs count apart, or they would displace the real ones."""
    for states in (RunState.SKIPPED,), (RunState.SUCCEEDED, RunState.FAILED, RunState.STOPPED):
        yield from sorted((run for run in runs if run.state in states), key=lambda run: (-run.ended_wall_ms, -run.id))[kept:]
