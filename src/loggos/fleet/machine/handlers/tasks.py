"""The handlers that move a task through its states.

    PENDING --Place--> PLACED --ReportTask--> RUNNING --Retire--> DRAINING --EndDrain--> STOPPING --ReportTask--> ENDED

An agent adopts a task before it starts it. So a task that was never adopted has no process, and may end at once. Any other task
ends when its agent reports that, or by `Lose` after a `Doubt` that no `Adopt` has cancelled (F5).
"""

from __future__ import annotations

from msgspec.structs import replace

from loggos.base.events import TaskEnded
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.machine.handlers.volumes import VolumeHandlers
from loggos.fleet.rules.constraints import ignores_low_disk
from loggos.fleet.rules.room import Room
from loggos.fleet.rules.start_failures import failed_nodes, is_node_failure
from loggos.fleet.rules.takeovers import new_takeovers
from loggos.fleet.rules.trials import CRASHED, can_fail_release, needs_trial
from loggos.fleet.rules.volumes import replicas_down
from loggos.fleet.specs.bounds import COMMAND_ROWS_MAX, OPEN_TASKS_MAX, backoff_ms, clipped
from loggos.fleet.specs.levels import KEPT_CRASH_LEVEL, OVERLAP_LEVEL
from loggos.fleet.specs.workloads import Kind
from loggos.fleet.state.artifacts import has_failed_build
from loggos.fleet.state.commands import (
    CONDITIONS_LEVEL,
    Adopt,
    AllowOverlap,
    Assignment,
    EndTrial,
    Evict,
    Explain,
    Place,
    PortsReport,
    Release,
    Renew,
    ReportTask,
    StopHung,
)
from loggos.fleet.state.controller_commands import CreateTasks, Doubt, EndDrain, Lose, Prune, Retire, RetireInTurn
from loggos.fleet.state.table_rows import HUNG, Cause, Exit, RolloutState, RunState, Task, TaskState


def _entered(task: Task, state: TaskState, index: Index, stamps: Stamps) -> Task:
    return replace(task, state=state, term=int(index), since_ms=stamps.cluster_ms, is_promised=False)


class TaskHandlers(VolumeHandlers):
    """Every task ends in `end_task`."""

    def end_task(self, task: Task, exit: Exit, index: Index, stamps: Stamps) -> None:
        """End a task, which frees its room, fences its writes and lets a successor start."""
        exit = replace(exit, detail=clipped(exit.detail), wall_ms=exit.wall_ms or stamps.wall_ms)
        ended = _entered(task, TaskState.ENDED, index, stamps)
        self.tasks.put(replace(ended, exit=exit, is_ready=False, is_primary=False, doubted_ms=0, released_by=()))
        self._drop_unreachable(task.volumes + task.shared_volumes)
        if task.epoch:  # or it was never admitted
            self.emit(TaskEnded(task.id))

    # --- creating and placing ------------------------------------------------------------------------------------------------

    def _create_tasks(self, command: CreateTasks, index: Index, stamps: Stamps) -> int:
        workload = self._require_workload(command.name, command.term)
        count = len(command.tasks)
        if not 0 < count <= COMMAND_ROWS_MAX or self.open_task_count() + count > OPEN_TASKS_MAX:
            raise CommandRejectedError(f"{count} tasks cannot be created: the fleet can hold {OPEN_TASKS_MAX}")
        run_id = command.tasks[0].run
        run = next((each for each in self.active_runs_of(workload.name) if each.id == run_id), None)
        spec = self.spec_of(run or workload)
        is_wanted = run is not None if spec.kind is Kind.TASK else not run_id and not workload.is_stopped
        if not is_wanted or any(new.run != run_id for new in command.tasks):
            raise CommandRejectedError(f"{workload.name} is stopped, or these tasks are not of one of its active runs")
        if self.rival_of(workload.name, spec, run_id) or (spec.is_exclusive and run is None and count > 1):
            raise CommandRejectedError(f"{workload.name} would have an exclusive task beside another one")
        if spec.volumes and len({new.number for new in command.tasks} - self.numbers_taken(workload.name)) < count:
            raise CommandRejectedError(f"{workload.name} would have two tasks on one volume")

        replaced = [self.tasks.get(new.replaces) for new in command.tasks]
        failed = [task for task in replaced if task and task.is_node_failure]
        is_on_trial = stamps.level >= CONDITIONS_LEVEL and needs_trial(self, workload)
        for new in command.tasks:
            predecessors = (task for task in failed if spec.is_gang or task.id == new.replaces)
            failed_on = failed_nodes(predecessors) if run else workload.failed_on
            task = Task(
                self._next_id("task"),
                workload.name,
                (run or workload).revision,
                int(index),
                run=new.run,
                number=new.number,
                attempt=new.attempt,
                failures=new.failures,
                replaces=new.replaces,
                wanted_node=new.wanted_node,
                since_ms=stamps.cluster_ms,
                created_wall_ms=stamps.wall_ms,
                failed_on=() if new.wanted_node else failed_on,
                is_on_trial=is_on_trial,
            )
            self.tasks.put(task)
        self.workloads.put(replace(workload, term=int(index)))
        return count

    def _place(self, command: Place, index: Index, stamps: Stamps) -> int:
        self._require_agent(command.node, command.epoch)
        assignments = command.assignments
        if len(assignments) > COMMAND_ROWS_MAX or len({each.task for each in assignments}) < len(assignments):
            raise CommandRejectedError(f"a placement may name at most {COMMAND_ROWS_MAX} tasks, each of them once")
        room = Room(self)
        for assignment in assignments:
            self.reserve(assignment, room, stamps.level)
        if sum(bool(self.spec_of(self.tasks[each.task]).mounts) for each in assignments) > 1:
            raise CommandRejectedError("a placement may name only one task with volumes")
        for each in assignments:
            placed = _entered(self.tasks[each.task], TaskState.PLACED, index, stamps)
            placed = replace(placed, volumes=self.attach_volumes(placed, each.node, stamps))
            placed = replace(placed, shared_volumes=self.attach_shared_volumes(placed, each.node, stamps))
            self.tasks.put(replace(placed, node=each.node, devices=each.devices, token=int(index), reason=clipped(each.reason)))
        return int(index)

    def reserve(self, assignment: Assignment, room: Room, level: int) -> None:
        """Take the room for an assignment. Raises CommandRejectedError if it is out of date or does not fit."""
        task = self._require_pending(assignment.task, assignment.term)
        node = self._require_agent(assignment.node, assignment.node_epoch)
        spec = self.spec_of(task)
        is_home = self.home_of(task) == node.node
        if not (node.is_usable if is_home or ignores_low_disk(spec, level) else node.is_open):
            obstacle = f"node {node.node} is {node.why_closed}"
        elif task.wanted_node not in (0, node.node):
            obstacle = f"it may run only on node {task.wanted_node}"
        else:
            obstacle = room.obstacle(spec, node, assignment.devices) or (self.volume_obstacle(task, node) if spec.mounts else "")
        if obstacle:
            raise CommandRejectedError(f"task {task.id} cannot be placed: {obstacle}")
        room.take(spec, node, assignment.devices)

    def _explain(self, command: Explain, index: Index, stamps: Stamps) -> int:
        self._require_agent(command.node, command.epoch)
        task = self._require_pending(command.task, command.term)
        self._update(replace(task, reason=clipped(command.reason), is_promised=command.is_promised))
        return 0

    def _require_pending(self, number: int, term: int) -> Task:
        task = self._require_task(number, term)
        if task.state is not TaskState.PENDING:
            raise CommandRejectedError(f"task {number} is not pending")
        return task

    def _update(self, task: Task) -> None:
        """Store a task's row if it differs, so that a repeated command wakes nobody."""
        if task != self.tasks[task.id]:
            self.tasks.put(task)

    # --- what agents say -----------------------------------------------------------------------------------------------------

    def _require_own_task(self, command: Adopt | AllowOverlap | EndTrial | Renew | ReportTask | StopHung) -> Task:
        self._require_agent(command.node, command.epoch)
        task = self._require_task(command.task)
        if task.node != command.node or task.is_orphaned:
            raise CommandRejectedError(f"task {task.id} is not on node {command.node}")
        return task

    def _adopt(self, command: Adopt, index: Index, stamps: Stamps) -> int:
        task = self._require_own_task(command)
        # While it was unattended nobody could report it as ready, so that time does not count against a rollout.
        unready_ms = stamps.cluster_ms if task.unready_ms and task.epoch != command.epoch else task.unready_ms
        self._update(replace(task, epoch=command.epoch, doubted_ms=0, unready_ms=unready_ms))
        return task.token

    def _report(self, command: ReportTask, index: Index, stamps: Stamps) -> int:
        old = self._require_own_task(command)
        if old.epoch != command.epoch and not command.has_ended:
            raise CommandRejectedError(f"task {old.id} has not been adopted by the epoch {command.epoch}")
        task = replace(
            old,
            pid=command.pid,
            port=command.port or old.port,
            ports=command.ports if isinstance(command, PortsReport) else old.ports,
            is_ready=command.is_ready,
            is_primary=isinstance(command, PortsReport) and command.is_primary,
            health=old.health if old.stop_reason else clipped(command.health),
            restarts=max(command.restarts, old.restarts),
            oom_kills=max(command.oom_kills, old.oom_kills),
            exit=replace(command.exit, detail=clipped(command.exit.detail)) if command.exit else old.exit,
        )
        if command.has_ended:
            self._report_end(task, command.exit, index, stamps)
            return 0
        if task.state is TaskState.PLACED and (task.pid or task.restarts):
            task = replace(_entered(task, TaskState.RUNNING, index, stamps), started_wall_ms=stamps.wall_ms)
        if self._has_crashed(old, task):
            task = replace(task, trial_failure=task.trial_failure or CRASHED)
        is_unready = task.state is TaskState.RUNNING and not task.is_ready
        self._update(replace(task, unready_ms=(task.unready_ms or stamps.cluster_ms) if is_unready else 0))
        for what, inputs in new_takeovers(self, old, task):
            self._record(task.workload, stamps, what, inputs=inputs)
        workload = self.workloads[task.workload]
        if task.is_published and not old.is_published and (workload.setbacks or workload.failed_on):
            self.workloads.put(replace(workload, term=int(index), setbacks=0, retry_ms=0, failed_on=()))
        return 0

    def _has_crashed(self, old: Task, task: Task) -> bool:
        """Return whether a report shows that a ready replica has exited during a trial of its revision, or its release."""
        if not old.is_published or task.exit is None or task.exit == old.exit or self.nodes[task.node].is_unavailable:
            return False
        is_tried = any(each.is_on_trial and each.revision == task.revision for each in self.open_tasks_of(task.workload))
        is_rolling = self.workloads[task.workload].rollout is RolloutState.ROLLING
        is_watched = (is_tried and is_rolling) or can_fail_release(self, task)
        return is_watched and task.exit.cause in (Cause.EXITED, Cause.OUT_OF_MEMORY)

    def _report_end(self, task: Task, exit: Exit | None, index: Index, stamps: Stamps) -> None:
        exit = exit or Exit(Cause.STOPPED if task.stop_reason else Cause.LOST)
        if exit.cause is Cause.STOPPED and task.stop_reason:
            exit = replace(exit, cause=Cause.EVICTED if task.is_evicted else Cause.STOPPED, detail=task.stop_reason)
        is_interrupted = False
        if stamps.level >= CONDITIONS_LEVEL:
            may_move = is_node_failure(self, task, exit) and not has_failed_build(self, task, stamps.wall_ms)
            has_run_statements = exit.cause is Cause.EXITED and ignores_low_disk(self.spec_of(task), stamps.level)
            task = replace(task, is_node_failure=may_move and not has_run_statements)
            # A reboot ends all of a node's replicas at once, which must not add up to a long backoff.
            was_working = self.tasks[task.id].is_published or self.nodes[task.node].is_vacating
            is_interrupted = exit.cause is Cause.STOPPED or (exit.cause is Cause.LOST and was_working)
        self.end_task(task, exit, index, stamps)
        workload = replace(self.workloads[task.workload], term=int(index))
        if task.run or task.stop_reason or is_interrupted or task.revision != workload.revision:
            return
        if task.is_node_failure:
            self.workloads.put(replace(workload, failed_on=tuple(sorted({*workload.failed_on, *failed_nodes([task])}))))
        else:
            retry_ms = stamps.cluster_ms + backoff_ms(workload.setbacks)
            self.workloads.put(replace(workload, setbacks=workload.setbacks + 1, retry_ms=retry_ms, failed_on=()))

    def _renew(self, command: Renew, index: Index, stamps: Stamps) -> int:
        self._require_conditions_level(stamps)
        task = self._require_own_task(command)
        if task.run:
            raise CommandRejectedError(f"task {task.id} is not a replica of a service")
        self._update(replace(task, renewal=task.renewal or clipped(command.reason)))
        return 0

    def _end_trial(self, command: EndTrial, index: Index, stamps: Stamps) -> int:
        self._require_conditions_level(stamps)
        task = self._require_own_task(command)
        is_decided = bool(task.trial_failure) and self.workloads[task.workload].rollout is RolloutState.ROLLING
        if not task.is_on_trial or not task.is_active or is_decided or task.restarts != command.restarts:
            raise CommandRejectedError(f"this start of task {task.id} is not on trial")
        if not command.failure and not task.is_ready:
            raise CommandRejectedError(f"task {task.id} is not ready")
        self._update(replace(task, is_on_trial=bool(command.failure), trial_failure=clipped(command.failure)))
        return 0

    def _allow_overlap(self, command: AllowOverlap, index: Index, stamps: Stamps) -> int:
        if stamps.level < OVERLAP_LEVEL:
            raise CommandRejectedError(f"this needs feature level {OVERLAP_LEVEL}: upgrade all nodes")
        self._update(replace(self._require_own_task(command), overlap=command.replicas))
        return 0

    def _stop_hung(self, command: StopHung, index: Index, stamps: Stamps) -> int:
        self._require_conditions_level(stamps)
        task = self._require_own_task(command)
        if task.run or task.state is not TaskState.RUNNING:
            raise CommandRejectedError(f"task {task.id} is not a running replica")
        task = replace(task, stop_reason=clipped(HUNG + command.problem))
        self.tasks.put(_entered(task, TaskState.STOPPING, index, stamps))  # its requests would not finish in a drain
        self._record(task.workload, stamps, f"stopped task {task.id}: {task.stop_reason}")
        return 0

    def _release(self, command: Release, index: Index, stamps: Stamps) -> int:
        self._require_agent(command.node, command.epoch)
        task = self._require_task(command.task)
        if task.state is not TaskState.DRAINING:
            raise CommandRejectedError(f"task {task.id} is not draining")
        nodes = set(task.released_by) - {command.node} if command.is_withdrawn else {*task.released_by, command.node}
        self._update(replace(task, released_by=tuple(sorted(nodes))))
        return 0

    # --- stopping ------------------------------------------------------------------------------------------------------------

    def _evict(self, command: Evict, index: Index, stamps: Stamps) -> int:
        self._require_agent(command.node, command.epoch)
        if not self._require_task(command.task, command.term).holds_room:
            raise CommandRejectedError(f"task {command.task} is not on a node")
        return self._retire(Retire(command.task, command.term, command.reason, is_evicted=True), index, stamps)

    def _retire(self, command: Retire, index: Index, stamps: Stamps) -> int:
        task = self._require_task(command.task, command.term)
        if not task.is_active:
            raise CommandRejectedError(f"task {task.id} is already being stopped")
        if isinstance(command, RetireInTurn) and task.is_published and replicas_down(self, self.workloads[task.workload]):
            raise CommandRejectedError(f"task {task.id} must keep running while another replica is down")
        task = replace(task, stop_reason=clipped(command.reason) or "stopped", is_evicted=command.is_evicted)
        has_crashed = task.trial_failure == CRASHED and stamps.level >= KEPT_CRASH_LEVEL
        task = replace(task, exit_before_stop=task.exit if has_crashed or not task.is_ready else None)
        if not task.epoch:
            self.end_task(task, Exit(Cause.EVICTED if task.is_evicted else Cause.STOPPED, detail=task.stop_reason), index, stamps)
        else:
            may_have_requests = task.state is TaskState.RUNNING and not task.run
            self.tasks.put(_entered(task, TaskState.DRAINING if may_have_requests else TaskState.STOPPING, index, stamps))
        workload = self.workloads[task.workload]
        if task.state is TaskState.PENDING and task.failed_on and workload.failed_on:  # its successor may try all nodes again
            self.workloads.put(replace(workload, failed_on=()))
        if task.is_evicted:
            self._record(task.workload, stamps, f"evicted task {task.id}: {task.stop_reason}")
        return 0

    def _end_drain(self, command: EndDrain, index: Index, stamps: Stamps) -> int:
        task = self._require_task(command.task, command.term)
        if task.state is not TaskState.DRAINING:
            raise CommandRejectedError(f"task {task.id} is not draining")
        self.tasks.put(_entered(task, TaskState.STOPPING, index, stamps))
        return 0

    # --- silence -------------------------------------------------------------------------------------------------------------

    def _doubt(self, command: Doubt, index: Index, stamps: Stamps) -> int:
        task = self._require_task(command.task)
        if task.epoch != command.epoch or task.doubted_ms or not self.is_unattended(task):
            raise CommandRejectedError(f"task {task.id} has a live agent, or is already in doubt")
        self.tasks.put(replace(task, doubted_ms=max(stamps.cluster_ms, 1)))
        return 0

    def _lose(self, command: Lose, index: Index, stamps: Stamps) -> int:
        task = self._require_task(command.task)
        if task.epoch != command.epoch or not self.may_be_lost(task, stamps.cluster_ms):
            raise CommandRejectedError(f"task {task.id} may still be running")
        if task.is_orphaned:
            detail = f"node {task.node} was removed or replaced"
        else:
            detail = f"node {task.node} was silent" if task.epoch else f"node {task.node} did not take it over"
        self.end_task(task, Exit(Cause.LOST, detail=detail), index, stamps)
        self._record(task.workload, stamps, f"lost task {task.id}: {detail}")
        return 0

    def may_be_lost(self, task: Task, now_ms: int) -> bool:
        """Return whether a task may end without a report: it never started, or has been in doubt for long enough (F5)."""
        if not task.epoch:
            return task.holds_room
        return task.doubted_ms != 0 and not self.is_irreplaceable(task) and now_ms >= task.doubted_ms + self.patience_ms(task)

    # --- dropping rows -------------------------------------------------------------------------------------------------------

    def _prune(self, command: Prune, index: Index, stamps: Stamps) -> int:
        name = self._require_workload(command.name).name
        if len(command.tasks) + len(command.runs) > COMMAND_ROWS_MAX:
            raise CommandRejectedError(f"at most {COMMAND_ROWS_MAX} rows can be dropped at once")
        for task in map(self.tasks.get, command.tasks):
            if task is not None and task.workload == name and task.state is TaskState.ENDED:
                self.tasks.drop(task.id)
        for run in map(self.runs.get, command.runs):
            if run and run.workload == name and run.state is not RunState.ACTIVE and not self.tasks_by_run.count(run.id):
                self.runs.drop(run.id)
        workload = self.workloads[name]
        if workload.is_removed and not self.tasks_by_workload.count(name) and not self.runs_by_workload.count(name):
            released = self.released_revisions(name)
            dropped = [self.revisions.drop(key) for key in self.revisions_by_workload.of(name) if key[1] not in released]
            self._disown(name)
            self._drop_temporary_secrets({secret.name for revision in dropped for secret in revision.spec.secrets})
            for change in self.changes_by_workload.of(name):
                self.changes.drop(change)
            if name in self.measurements:
                self.measurements.drop(name)
            self.workloads.drop(name)
        else:
            self._trim_revisions(name)
            self.workloads.put(workload)  # so that the controller looks at it again: the keys of dropped rows do not name it
        return 0

    def _drop_temporary_secrets(self, names: set[str]) -> None:
        """Drop those of the named secrets that are temporary, and that no revision receives."""
        keys = [key for name in sorted(names) for key in self.secrets_by_name.of(name) if self.secrets[key].is_temporary]
        received = {secret.name for revision in self.revisions for secret in revision.spec.secrets} if keys else set()
        for key in keys:
            if key[0] not in received:
                self.secrets.drop(key)
