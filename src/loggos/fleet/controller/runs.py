"""The controller's decisions about batch tasks: which attempts to create, and when a run has succeeded or failed.

A run has `count` numbers. Each has a series of attempts, of which only the latest matters. The next attempt is created only after
the previous one has ended.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from loggos.fleet.controller.step import Step, describe_exit
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.rules.room import can_restart_gang
from loggos.fleet.specs.bounds import backoff_ms
from loggos.fleet.state.applications import is_release_command
from loggos.fleet.state.controller_commands import EndRun, NewTask, SupersedeRun
from loggos.fleet.state.table_rows import Cause, Run, Task, TaskState

SESSION_PENDING_MS_MAX: Final = 30_000
# The other causes are the fleet's doing, so they use up no retry.
_OWN_CAUSES: Final = (Cause.EXITED, Cause.OUT_OF_MEMORY, Cause.NOT_STARTED, Cause.TIMED_OUT)
# The fields of a specification that decide whether a run finds room.
_NEEDS: Final = attrgetter("resources", "count", "is_gang", "port", "constraints", "tolerates", "queue", "priority")


def latest_attempts(machine: FleetStateMachine, run: Run) -> dict[int, Task]:
    """Return the latest attempt at each of a run's tasks, by number."""
    return {task.number: task for task in map(machine.tasks.__getitem__, machine.tasks_by_run.of(run.id))}


def has_succeeded(task: Task) -> bool:
    """Return whether a task has ended with the exit code 0."""
    return task.state is TaskState.ENDED and task.exit is not None and task.exit.cause is Cause.EXITED and task.exit.code == 0


def _failures(task: Task) -> int:
    """Return the number of failed attempts up to and including this one."""
    is_own_end = task.state is TaskState.ENDED and task.exit is not None and task.exit.cause in _OWN_CAUSES
    return task.failures + (is_own_end and not has_succeeded(task) and not task.stop_reason and not task.is_node_failure)


class RunPlanner:
    """Each method is one decision."""

    def plan_runs(self, step: Step) -> None:
        """Decide the next step for a batch task that is not stopped."""
        runs = step.machine.active_runs_of(step.workload.name)
        active = {run.id for run in runs}
        for task in step.tasks:
            if task.run not in active:
                step.end(task, "its run has ended")
        displaced = [task for task in step.tasks if task.is_active and step.is_displaced(task)]
        for position, run in enumerate(runs):
            self.evict_displaced(step, run, [task for task in displaced if task.run == run.id])
            self.plan_run(step, run, runs[:position])

    def evict_displaced(self, step: Step, run: Run, tasks: Sequence[Task]) -> None:
        """Evict the tasks. On a node that is only draining, one whose next attempt or gang fits nowhere may finish."""
        spec = step.machine.spec_of(run)
        is_gang_movable = bool(tasks) and spec.is_gang and can_restart_gang(step.machine, run)
        for task in tasks:
            is_movable = is_gang_movable if spec.is_gang else step.fits(spec, step.open_nodes(spec), without=task)
            if (is_movable and not is_release_command(spec)) or step.must_vacate(task):
                step.end(task, step.why_displaced(task), is_evicted=True)
            else:
                step.recheck()

    def plan_run(self, step: Step, run: Run, earlier: Sequence[Run]) -> None:
        """End a run, or create the attempts that it lacks."""
        spec = step.machine.spec_of(run)
        latest = latest_attempts(step.machine, run)
        if failed := next((task for task in latest.values() if _failures(task) > spec.retries), None):
            step.commands.append(EndRun(run.id, f"task {failed.id} {describe_exit(failed)}"))
            return
        if sum(map(has_succeeded, latest.values())) == spec.count:
            step.commands.append(EndRun(run.id))
            return
        if spec.session is not None and latest:
            self.plan_session(step, run, latest[0])
            return
        if is_release_command(spec):
            failure = self.release_failure(step, latest[0]) if latest else ""
            if failure:
                step.commands.append(EndRun(run.id, failure))
                return
        elif self.is_superseded(step, run, list(latest.values())):
            step.change_workload(SupersedeRun(run.workload, step.workload.term, run.id))
            return
        new = [NewTask(run.id, number) for number in range(spec.count) if number not in latest]
        new += self.restart_gang(step, list(latest.values())) if spec.is_gang else self.retries(step, list(latest.values()))
        if not new or not self.may_run(step, run, earlier):
            return
        stray = step.stray_task() if spec.is_exclusive else None
        if stray:
            problem = f"it must not overlap, but task {stray.id} may still run on the silent node {stray.node}"
            step.commands.append(EndRun(run.id, f"{problem}: start or remove that node"))
        else:
            step.create(new)

    def plan_session(self, step: Step, run: Run, task: Task) -> None:
        """A command of `fleet exec` is never repeated, and does not start long after its client may have gone."""
        if task.state is TaskState.ENDED:
            step.commands.append(EndRun(run.id, f"task {task.id} {describe_exit(task)}"))
        elif task.state is TaskState.PENDING and step.has_passed(task.since_ms + SESSION_PENDING_MS_MAX):
            step.end(task, "no node had room for it")

    def release_failure(self, step: Step, task: Task) -> str:
        """Return why a release command is given up where another task would be repeated, or would wait, or "" (F13)."""
        if task.state is TaskState.PENDING:
            is_late = bool(task.reason) and step.has_passed(task.since_ms + step.spec.timing.start_ms)
            return f"task {task.id} was not placed: {task.reason}" if is_late and not step.awaits_node() else ""
        if task.state is not TaskState.ENDED or _failures(task) > task.failures:  # `retries` has asked for another attempt
            return ""
        if not task.epoch or (task.exit is not None and task.exit.cause is Cause.NOT_STARTED):
            return ""
        return f"task {task.id} {describe_exit(task)}. It may have done part of its work: check that, and apply again"

    def is_superseded(self, step: Step, run: Run, latest: Sequence[Task]) -> bool:
        """Return whether a whole run keeps waiting for what the current revision does not need. It could block all later runs."""
        if not latest or _NEEDS(step.machine.spec_of(run)) == _NEEDS(step.spec):
            return False
        start_ms = step.spec.timing.start_ms
        return all(task.state is TaskState.PENDING and step.has_passed(task.since_ms + start_ms) for task in latest)

    def may_run(self, step: Step, run: Run, earlier: Sequence[Run]) -> bool:
        """Return whether a run may have tasks. If it or an earlier one is exclusive, it waits for the end of that one."""
        machine = step.machine
        must_wait = bool(earlier) and any(machine.spec_of(each).is_exclusive for each in (run, *earlier))
        return not must_wait and machine.rival_of(run.workload, machine.spec_of(run), run.id) is None

    def retries(self, step: Step, latest: Sequence[Task]) -> list[NewTask]:
        """Return the next attempts at the tasks that have ended without success, once their backoff has passed."""
        ended = [task for task in latest if task.state is TaskState.ENDED and not has_succeeded(task)]
        return [_next_attempt(task, _failures(task)) for task in ended if step.has_passed(_retry_ms(task))]

    def restart_gang(self, step: Step, latest: Sequence[Task]) -> list[NewTask]:
        """If a gang has lost a member, stop the others. Return the next attempts of all, once all have ended."""
        broken = [task for task in latest if not task.is_active and not has_succeeded(task)]
        if not broken:
            return []
        for task in latest:
            if task.is_active:
                step.end(task, f"its gang lost task {broken[0].id}")
        if any(task.state is not TaskState.ENDED for task in latest) or not step.has_passed(max(map(_retry_ms, broken))):
            return []
        failures = max(map(_failures, latest))
        return [_next_attempt(task, failures) for task in latest]


def _retry_ms(task: Task) -> int:
    """Return when a task may be retried. The first loss or eviction costs no delay, but a series of them does."""
    if task.is_node_failure:
        return task.since_ms
    failures = _failures(task)
    return task.since_ms + backoff_ms(failures if failures > task.failures else task.attempt - failures)


def _next_attempt(task: Task, failures: int) -> NewTask:
    return NewTask(task.run, task.number, task.attempt + 1, failures, replaces=task.id)
