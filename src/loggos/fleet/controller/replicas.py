"""The state of each replica of a service. It is derived from the rows at every step, and never stored.

    state      the replica                                        the controller              the next replacement
    WAITING    has no node                                        makes room for it           -
    STARTING   is on a node, and not known to be ready            gives it `start_ms`         waits
    AILING     is unready, but older than the rollout and proven  leaves it to recover        waits
    ON_TRIAL   serves, but has yet to prove itself (rules/trials.py)    awaits its agent's verdict  waits
    SERVING    is ready                                           counts it                   -
    OLD        needs a successor, and may serve until then        ends it once others count   -
    USELESS    needs a successor, and serves nobody               ends it at once             waits
    LEAVING    is draining or stopping                            waits for its end           waits
    FINISHING  is slow to stop, and in no other replica's way     gives it `stop_ms`          -
    SILENT     is leaving, on a node without an agent             declares it lost in time    -

The replicas above OLD are *good*: they are meant to stay. `why_old` has the reasons for which a replica needs a successor.
All are handled alike, so an update, a revert, a drain and a failover are one procedure (F3, F8).
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from loggos.fleet.controller.step import Step
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.state.table_rows import Task, TaskState

REPLACED: Final = "replaced by revision"  # begins the reason for which an outdated replica is stopped
FINISHING_AFTER_MS: Final = 3_000  # a replica that takes longer to stop is taken to be finishing a job


class State(Enum):
    """A row of the table above."""

    WAITING = auto()
    STARTING = auto()
    AILING = auto()
    ON_TRIAL = auto()
    SERVING = auto()
    OLD = auto()
    USELESS = auto()
    LEAVING = auto()
    FINISHING = auto()
    SILENT = auto()


_GOOD: Final = (State.WAITING, State.STARTING, State.AILING, State.ON_TRIAL, State.SERVING)
_UNSETTLED: Final = (State.STARTING, State.AILING, State.ON_TRIAL, State.USELESS, State.LEAVING)


class Replicas:
    """A service's open tasks by state. `old` is in the order in which they should end."""

    def __init__(self, step: Step) -> None:
        self._step = step
        workload, revisions = step.workload, step.machine.revisions
        current = revisions[workload.name, workload.revision]
        stable = revisions.get((workload.name, workload.stable))
        in_use = [revisions[workload.name, number] for number in {task.revision for task in step.tasks}]
        # Revisions are compared with `stands_for` and not by number, or a change of the count would replace every replica.
        self._current = {revision.number for revision in in_use if revision.stands_for(current)}
        self._proven = {revision.number for revision in in_use if stable is not None and revision.stands_for(stable)}
        self._serves_outdated = any(self.is_outdated(task) and step.is_serving(task) for task in step.tasks)
        self._needs_room = any(task.state is TaskState.PENDING for task in step.tasks)
        self.is_restoring = stable is not None and stable.stands_for(current)  # the rollout brings nothing unproven
        self.states = {task.id: self._state_of(task) for task in step.tasks}
        self.good = self.having(*_GOOD)
        self.old = sorted(self.having(State.OLD), key=self._worth)

    def having(self, *states: State) -> list[Task]:
        """Return the replicas that are in one of these states."""
        return [task for task in self._step.tasks if self.states[task.id] in states]

    @property
    def is_settled(self) -> bool:
        """Whether the next replacement may begin."""
        return not self.having(*_UNSETTLED)

    def _state_of(self, task: Task) -> State:
        step = self._step
        if not task.is_active:
            # No agent will report its end. As LEAVING, it would hold up every replacement until it is declared lost.
            if step.machine.is_unattended(task):
                return State.SILENT
            return State.FINISHING if self._is_finishing(task) else State.LEAVING
        if self.why_old(task):
            return State.OLD if self._may_serve(task) else State.USELESS
        if task.state is TaskState.PENDING:
            return State.WAITING
        if not step.is_serving(task):
            return State.AILING if self._is_ailing(task) else State.STARTING
        return State.ON_TRIAL if task.is_on_trial and task.revision not in self._proven else State.SERVING

    def why_old(self, task: Task) -> str:
        """Return why a replica needs a successor, or ""."""
        step = self._step
        if self.is_outdated(task):
            return f"{REPLACED} {step.workload.revision}"
        # The failed revision serves until this replica is ready, and nothing else would restart it if it hangs.
        is_in_the_way = self._serves_outdated and self._is_ailing(task) and not task.volumes  # it may be recovering its data
        if is_in_the_way and step.is_late(task, task.unready_ms, step.spec.timing.start_ms):
            return "it stayed unready during a revert"
        if task.renewal:
            return task.renewal
        return step.why_displaced(task) if step.is_displaced(task) or step.is_overdue(task) else ""

    def is_outdated(self, task: Task) -> bool:
        """Return whether an open task has to be replaced by one of the current revision."""
        return task.revision not in self._current

    def is_stale(self, task: Task) -> bool:
        """Return whether a task needs a successor that may run on the same node."""
        return self.is_outdated(task) or bool(task.renewal)

    def _is_finishing(self, task: Task) -> bool:
        step = self._step
        runs_alone = step.spec.is_exclusive or step.machine.spec_of(task).is_exclusive or managed_of(step.spec).has_node_port
        # A stopping replica still holds its room. If the rollout continued while a successor is pending, `make_room` could end a
        # second replica for it.
        if task.state is not TaskState.STOPPING or runs_alone or task.volumes or self._needs_room:
            return False
        return step.has_passed(task.since_ms + FINISHING_AFTER_MS)

    def _is_ailing(self, task: Task) -> bool:
        is_unready = task.state is TaskState.RUNNING and not task.is_ready
        return is_unready and self.is_restoring and task.token < self._step.workload.rollout_index

    def _may_serve(self, task: Task) -> bool:
        """An unready replica of the stable revision is worth keeping: it may recover, and the rollout may fail."""
        is_unproven = self.is_outdated(task) and task.revision not in self._proven
        is_renewed = bool(task.renewal) and not task.volumes  # one with volumes awaits its turn (F16)
        is_expendable = is_unproven or is_renewed or (self._step.is_displaced(task) and not self._step.spec.is_exclusive)
        return task.state is not TaskState.PENDING and (task.is_ready or not is_expendable)

    def _worth(self, task: Task) -> tuple[bool, ...]:
        step = self._step
        is_sound = task.revision in self._proven or not (task.is_on_trial or task.trial_failure)
        # False sorts first. `spare_count` counts every old replica, serving or not, so those that serve must end last.
        return not step.is_overdue(task), not step.must_vacate(task), step.is_serving(task), is_sound, not step.is_displaced(task)
