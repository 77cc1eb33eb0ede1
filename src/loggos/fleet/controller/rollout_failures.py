"""The reasons for which a rollout fails. Each returns its cause in words, or "" while there is hope."""

from __future__ import annotations

from typing import Final

from loggos.fleet.controller.numbered import next_to_update, update_obstacle
from loggos.fleet.controller.replicas import Replicas, State
from loggos.fleet.controller.step import Step, describe_exit
from loggos.fleet.rules.constraints import admits
from loggos.fleet.rules.start_failures import PREPARE_MS_MAX
from loggos.fleet.rules.trials import CRASHED
from loggos.fleet.rules.volumes import why_waiting
from loggos.fleet.state.table_rows import Cause, RolloutState, Task, TaskState

RESTARTS_MAX: Final = 3  # of a replica during its rollout; a crash loop need not wait for `start_ms` to be reverted
NODE_WAIT_MS: Final = 15 * 60_000  # for an unavailable node that an update needs, on top of `start_ms`; enough for a reboot


def first_failure(step: Step, replicas: Replicas) -> str:
    """Return why the current revision will not get ready, or ""."""
    reasons = _stray_replica, _lack_of_nodes, _failed_trial, _not_started, _not_ready, held_by_volume, _not_placed, _overdue_node
    return next(filter(None, (reason(step, replicas) for reason in reasons)), "")


def _stray_replica(step: Step, replicas: Replicas) -> str:
    if not step.spec.is_exclusive or replicas.good:
        return ""
    if stray := step.stray_task():
        advice = "start or remove that node, and apply again"
        return f"it cannot become a singleton while task {stray.id} may still run on the silent node {stray.node}: {advice}"
    return ""


def _lack_of_nodes(step: Step, replicas: Replicas) -> str:
    """Return why a singleton or a service on every node has nowhere to go, or "". No pending replica would time out."""
    spec, nodes = step.spec, step.machine.nodes
    is_update = any(replicas.is_outdated(task) and not step.machine.is_unattended(task) for task in replicas.old)
    if not len(nodes) or not (spec.is_on_every_node or (spec.is_exclusive and is_update)):
        return ""
    admitting = [node for node in nodes if admits(node, spec)]
    if not admitting:
        return "its constraints, or taints that it does not tolerate, exclude every node"
    is_stranded = is_update and all(node.is_draining or step.is_node_lost(node.node) for node in admitting)
    if is_stranded and not step.awaits_node():
        return "every node on which it may run is down or draining"
    return ""


def _failed_trial(step: Step, replicas: Replicas) -> str:
    if replicas.is_restoring:
        return ""
    for task in replicas.good:
        if task.trial_failure:
            how = f": it {describe_exit(task)}" if task.trial_failure == CRASHED else ""
            return f"task {task.id} {task.trial_failure}{how}"
    for task in step.machine.tasks_of(step.workload.name):
        if task.is_hung and task.revision == step.workload.revision and task.token > step.workload.rollout_index:
            return f"task {task.id} was stopped: {task.stop_reason}"
    return ""


def _not_started(step: Step, replicas: Replicas) -> str:
    workload = step.workload
    for task in step.machine.tasks_of(workload.name):
        # Ended rows are kept, so the token excludes failures from before this rollout. A node's failure is not the revision's.
        is_of_rollout = task.revision == workload.revision and task.token > workload.rollout_index and not task.is_node_failure
        if is_of_rollout and task.state is TaskState.ENDED and task.exit is not None and task.exit.cause is Cause.NOT_STARTED:
            return f"task {task.id} {describe_exit(task)}"
    return ""


def _not_ready(step: Step, replicas: Replicas) -> str:
    """An ailing replica may end a revert, but not a user's rollout, which would mark a proven revision as failed."""
    states = (State.STARTING, State.AILING) if step.workload.rollout is RolloutState.REVERTING else (State.STARTING,)
    for task in replicas.having(*states):
        if failure := start_failure(step, task):
            return f"task {task.id} {failure}"
    return ""


def start_failure(step: Step, task: Task) -> str:
    """Return how a replica that is on a node has failed to get ready, or ""."""
    # A silent agent or a full disk says nothing about the revision, and must not revert it.
    if task.is_ready or not step.machine.is_visible(task) or step.is_short_of_disk(task):
        return ""
    if task.state is TaskState.PLACED:
        # The node may be building the environment. With `start_ms` as the limit, a slow build would revert a good revision.
        is_late = step.is_late(task, task.since_ms, PREPARE_MS_MAX)
        return f"did not start within {PREPARE_MS_MAX // 60_000} minutes" if is_late else ""
    if task.restarts >= RESTARTS_MAX and task.token > step.workload.rollout_index:
        return f"was restarted {task.restarts} times, and last {describe_exit(task)}"
    start_ms = step.spec.timing.start_ms
    if not step.is_late(task, max(task.unready_ms, step.machine.nodes[task.node].changed_ms), start_ms):
        return ""
    cause = f"it {describe_exit(task)}" if task.exit else task.health
    return f"was not ready within {start_ms / 1000:g} s{cause and ': '}{cause}"


def held_by_volume(step: Step, replicas: Replicas) -> str:
    """Return why the update of a service with volumes has not been able to continue for `start_ms`, or ""."""
    if not step.spec.volumes or not step.workload.stable:
        return ""
    if any(map(step.machine.is_visible, replicas.having(State.STARTING, State.ON_TRIAL, State.LEAVING))):
        return ""
    if (task := next_to_update(step, replicas)) is not None:
        reason = update_obstacle(step, task) if replicas.is_outdated(task) else ""
    else:
        reason = "" if replicas.having(State.SERVING) else " ".join(why_waiting(step.machine, step.workload)).removesuffix(".")
    wait_ms = step.spec.timing.start_ms + (NODE_WAIT_MS if step.awaits_node() else 0)
    return reason if reason and step.has_passed(max(_progress_ms(step, replicas), step.workload.rollout_ms) + wait_ms) else ""


def _not_placed(step: Step, replicas: Replicas) -> str:
    """A replica that waits for room fails the rollout only if going back would help."""
    workload = step.workload
    attended = [task for task in replicas.old if not step.machine.is_unattended(task)]
    is_blocking = any(map(replicas.is_outdated, attended)) or not any(task.is_ready for task in replicas.good)
    has_deadline = workload.stable not in (0, workload.revision) or workload.rollout is RolloutState.REVERTING
    if not is_blocking or not has_deadline or not replicas.is_settled or step.awaits_node():
        return ""
    progress_ms = _progress_ms(step, replicas)
    for task in replicas.having(State.WAITING):
        if step.has_passed(max(task.since_ms, progress_ms) + step.spec.timing.start_ms):
            return f"task {task.id} was not placed: {task.reason or 'no node has room for it'}"
    return ""


def _overdue_node(step: Step, replicas: Replicas) -> str:
    """Return which unavailable nodes an update has waited for in vain, or ""."""
    workload, nodes = step.workload, step.machine.nodes
    awaited = step.awaited_nodes()
    is_starting = any(
        task.holds_room and not task.is_ready and nodes[task.node].is_open for task in replicas.good if task.node in nodes
    )
    is_busy = is_starting or bool(replicas.having(State.LEAVING))
    if not awaited or not workload.rollout_ms or is_busy or not any(node.is_live for node in nodes):
        return ""
    wait_ms = NODE_WAIT_MS if workload.rollout is RolloutState.ROLLING else 0  # giving up on a revert undoes nothing
    if not step.has_passed(max(_progress_ms(step, replicas), workload.rollout_ms) + wait_ms + step.spec.timing.start_ms):
        return ""
    states = ", and ".join(f"node {node.node} is {node.why_closed}" for node in awaited)
    return f"it needs a node that has stayed unavailable ({states})"


def _progress_ms(step: Step, replicas: Replicas) -> int:
    """Return when the rollout last advanced, or a node opened."""
    ended = [task.since_ms for task in step.machine.tasks_of(step.workload.name) if task.state is TaskState.ENDED]
    started = [task.since_ms for task in replicas.good if task.state is TaskState.RUNNING]  # no room is made while one is built
    return max([0, *ended, *started, *(node.changed_ms for node in step.open_nodes(step.spec))])
