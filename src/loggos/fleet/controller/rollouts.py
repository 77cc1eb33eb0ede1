"""When a service's rollout ends. Applying a revision sets the state ROLLING. From there, the first row that fits is taken:

    state      condition                                          command        next state
    ROLLING    only the number of replicas has changed            FinishRollout  DONE
    ROLLING    a failure                                          FailRollout    REVERTING, or FAILED without a stable revision
    REVERTING  a replica with volumes cannot be replaced          FailRollout    FAILED, at the stable revision
    ROLLING    rolled out                                         FinishRollout  DONE
    REVERTING  rolled out                                         FinishRollout  FAILED, at the stable revision
    REVERTING  a failure, and nothing is left to replace          FailRollout    FAILED, at the stable revision
    FAILED     the failed revision stayed, and has rolled out     FinishRollout  DONE

replicas.py has the states of single replicas, services.py replaces them, and rollout_failures.py lists the failures.
"""

from __future__ import annotations

from loggos.fleet.controller.replicas import Replicas, State
from loggos.fleet.controller.rollout_failures import first_failure, held_by_volume
from loggos.fleet.controller.step import Step
from loggos.fleet.state.controller_commands import FailRollout, FinishRollout
from loggos.fleet.state.table_rows import RolloutState, Task, TaskState


class RolloutPlanner:
    """Each method is one decision."""

    def early_end(self, step: Step, replicas: Replicas) -> FinishRollout | FailRollout | None:
        """Apply the first three rows, before any further replica is replaced."""
        workload = step.workload
        match workload.rollout:
            case RolloutState.ROLLING if self.is_only_rescaled(step, replicas):
                return FinishRollout(workload.name, workload.term)
            case RolloutState.ROLLING:
                failure = self.rollout_failure(step, replicas)
            case RolloutState.REVERTING:
                failure = held_by_volume(step, replicas)
            case _:
                return None
        return FailRollout(workload.name, workload.term, failure) if failure else None

    def settled_end(self, step: Step, replicas: Replicas) -> FinishRollout | FailRollout | None:
        """Apply the other rows, once nothing is left to replace."""
        workload = step.workload
        if workload.rollout is RolloutState.DONE or self.is_replacing(step, replicas):
            return None
        match workload.rollout:
            case RolloutState.ROLLING | RolloutState.REVERTING if self.is_rolled_out(step, replicas):
                return FinishRollout(workload.name, workload.term)
            case RolloutState.REVERTING:
                if failure := self.rollout_failure(step, replicas):
                    return FailRollout(workload.name, workload.term, failure)  # the autoscaler waits for the revert's end
            case RolloutState.FAILED if workload.failed == workload.revision and self.is_rolled_out(step, replicas):
                return FinishRollout(workload.name, workload.term)
        return None

    def rollout_failure(self, step: Step, replicas: Replicas) -> str:
        """Return why the current revision will not get ready, or "" while there is hope."""
        return first_failure(step, replicas)

    def is_only_rescaled(self, step: Step, replicas: Replicas) -> bool:
        """Return whether a rollout only changes the number of proven replicas. A revert would not help those that are unready."""
        is_proven = replicas.is_restoring and not any(map(replicas.is_outdated, step.tasks))
        return is_proven and any(task.revision != step.workload.revision for task in replicas.good)

    def is_replacing(self, step: Step, replicas: Replicas) -> bool:
        """Return whether this step changes anything, or another revision is left on a live node."""
        # A service on every node is updated on an unavailable node once that takes tasks again.
        deferred = {node.node for node in step.machine.nodes if node.is_unavailable and step.spec.is_on_every_node}
        awaited = replicas.having(State.OLD, State.USELESS, State.LEAVING)
        outdated = (task for task in awaited if replicas.is_outdated(task) and task.node not in deferred)
        return bool(step.commands) or not all(map(step.machine.is_unattended, outdated))

    def is_rolled_out(self, step: Step, replicas: Replicas) -> bool:
        """Return whether all wanted replicas count, or are excused."""
        active = (*replicas.good, *replicas.old)
        # A current replica that has to leave its node still shows that the revision works. It may have nowhere to go.
        moving = (task for task in replicas.old if not replicas.is_outdated(task) and not task.is_on_trial)
        ready = [*replicas.having(State.SERVING), *filter(step.is_serving, moving)]
        excused = [task for task in active if self.is_excused(step, replicas, task, len(ready))]
        if step.spec.volumes and ready:  # a replica on a silent node has no substitute, and is updated when that returns
            excused += [task for task in step.tasks if step.machine.is_unattended(task) and step.is_node_lost(task.node)]
            return {task.number for task in (*ready, *excused)} >= set(range(step.workload.replicas))
        if step.spec.is_on_every_node:
            covered = {task.node or task.wanted_node for task in (*ready, *excused)}
            # Without any replica, as while all agents restart, nothing has shown that the revision works.
            return bool(covered) and covered >= {node.node for node in step.open_nodes(step.spec)}
        return len(ready) + len(excused) >= step.workload.replicas

    def is_excused(self, step: Step, replicas: Replicas, task: Task, ready_count: int) -> bool:
        """Return whether a rollout ends without this replica, which lacks room, or is ailing.

        Until a rollout ends, its revision is not the stable one, and the next failure would restore the one before it.
        """
        if task.state is not TaskState.PENDING:
            return replicas.states[task.id] is State.AILING and step.workload.rollout is RolloutState.ROLLING
        # Without a reason, the scheduler has yet to try. Without a ready replica, an untried revision would become stable.
        if not task.reason or not ready_count:
            return False
        # The autoscaler waits for the rollout, so the rollout must not wait for room for the replicas that it has added.
        may_lack = step.spec.autoscale is not None and ready_count >= step.spec.autoscale.replicas_min
        return may_lack or step.has_passed(task.since_ms + step.spec.timing.start_ms)
