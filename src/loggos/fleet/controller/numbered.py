"""Creates and ends the numbered replicas of a service with volumes (docs/decisions/fleet.md).

A replica cannot move, and its next task is created only after the last one has ended (F14). So every replacement is an outage of
that replica, and a ready one is stopped only while all others are ready, and if its successor fits (F16). A replica on a silent
node is left alone.
"""

from __future__ import annotations

from typing import Final

from loggos.fleet.controller.replicas import Replicas, State
from loggos.fleet.controller.step import Step
from loggos.fleet.rules.constraints import admits
from loggos.fleet.rules.room import Room
from loggos.fleet.rules.volumes import VolumeLayout, replicas_down, why_waiting
from loggos.fleet.state.controller_commands import NewTask
from loggos.fleet.state.table_rows import Condition, Task

MAINTENANCE_WAIT_MS: Final = 120_000  # for another replica to get ready, as after the previous node's maintenance
_SURPLUS: Final = "the service has more replicas than it needs"


class NumberedPlanner:
    """Each method is one decision."""

    def plan_numbered(self, step: Step, replicas: Replicas) -> None:
        """Keep one task for each replica's number."""
        for task in step.tasks:
            if reason := self.why_ended_at_once(step, replicas, task):
                step.end(task, reason)
        if missing := self.missing_numbers(step):
            if step.machine.rival_of(step.workload.name, step.spec) is None and step.has_passed(step.workload.retry_ms):
                last = {task.number: task.id for task in step.machine.tasks_of(step.workload.name)}
                step.create([NewTask(number=number, replaces=last.get(number, 0)) for number in missing])
        elif not step.commands and not replicas.having(State.LEAVING):
            self.end_next(step, replicas)

    def missing_numbers(self, step: Step) -> list[int]:
        """Return the wanted replicas that have no open task."""
        taken = step.machine.numbers_taken(step.workload.name)
        return [number for number in range(step.workload.replicas) if number not in taken]

    def why_ended_at_once(self, step: Step, replicas: Replicas, task: Task) -> str:
        """Return why a task ends without waiting for its turn, or ""."""
        machine = step.machine
        if not machine.spec_of(task).volumes or step.is_overdue(task):
            return replicas.why_old(task)
        if machine.lacks_volume(task):
            return "its volume was lost" if task.is_orphaned else "its volume was deleted"
        if task.number >= step.workload.replicas and not step.is_serving(task):
            return _SURPLUS
        must_stop = step.must_vacate(task) and machine.is_visible(task) and not self.awaits_others(step, task)
        return step.why_displaced(task) if must_stop else ""

    def awaits_others(self, step: Step, task: Task) -> bool:
        """Return whether a replica on a node in maintenance keeps serving, because another one is on its way back."""
        node = step.machine.nodes[task.node]
        is_returning = len(replicas_down(step.machine, step.workload)) > len(why_waiting(step.machine, step.workload))
        may_wait = task.is_published and node.condition is not Condition.STOPPING
        return may_wait and is_returning and not step.has_passed(node.changed_ms + MAINTENANCE_WAIT_MS)

    def end_next(self, step: Step, replicas: Replicas) -> None:
        """Stop one replica that is not wanted any more, or else one that needs a successor."""
        surplus = [task for task in step.tasks if task.is_active and task.number >= step.workload.replicas]
        # A remaining replica that is down could not take over from the primary, and may need it to catch up.
        if surplus and not (step.spec.primary and replicas_down(step.machine, step.workload)):
            step.end(min(surplus, key=_turn), _SURPLUS)
        elif (task := next_to_update(step, replicas)) is not None:
            if self.may_update(step, replicas, task):
                step.end(task, replicas.why_old(task), is_in_turn=True)
            else:
                step.recheck()

    def may_update(self, step: Step, replicas: Replicas, task: Task) -> bool:
        """Return whether a replica may stop for its successor."""
        is_trying = any(map(step.machine.is_visible, replicas.having(State.STARTING, State.ON_TRIAL)))
        # Replicas that are all down may need each other to get ready, so none waits for another.
        is_turn = not is_trying or not any(map(step.is_serving, step.tasks))
        is_turn &= all(each.reason for each in replicas.having(State.WAITING))  # or it is about to start
        return is_turn and not update_obstacle(step, task)


def _turn(task: Task) -> tuple[int, ...]:
    """The primary goes last, so that its role moves only once."""
    return task.is_ready, task.is_primary, -task.number


def next_to_update(step: Step, replicas: Replicas) -> Task | None:
    """Return the replica that is replaced next, among those whose agents could stop them."""
    stale = (task for task in replicas.old if replicas.is_stale(task) and step.machine.is_visible(task))
    return min(stale, key=_turn, default=None)


def update_obstacle(step: Step, task: Task) -> str:
    """Return why a replica must not stop for a successor, or ""."""
    machine = step.machine
    down = replicas_down(machine, step.workload) if task.is_published else None
    if down:
        waits = why_waiting(machine, step.workload)
        return ". ".join([f"replica {task.number} is not stopped while replica {down[0]} is down", *waits[:1]]).removesuffix(".")
    node = machine.nodes[task.node]
    if not node.is_live or node.is_unavailable:
        obstacle = f"the node is {node.why_closed}"
    elif not admits(node, step.spec):
        obstacle = "its constraints, or a taint, exclude that node"
    else:
        layout = VolumeLayout(machine.volumes, machine.tasks_on(node.node))
        obstacle = Room(machine, [task]).obstacle(step.spec, node) or layout.obstacle(step.spec, task.number, node)
    return obstacle and f"replica {task.number} could not start again on node {node.node}, which has its volume: {obstacle}"
