"""The controller's decisions about services: how many replicas to have, in which order to replace them, and when to give up.

A replica is *old* if it is of another revision, on a draining node, or overdue on a silent one. All three kinds are replaced in
the same way: the successor starts first, and the old replica ends once enough others are ready (F3, F8). So is a replica
that holds up a revert by staying unready, and one whose agent has asked for its renewal.

A node that is shutting down or in maintenance cannot wait for that. Its replicas get their successors all at once, and end
without one if none is on its way, or at a deadline.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import chain, repeat
from typing import Final

from loggos.fleet.constraints import admits
from loggos.fleet.controller.commands import FailRollout, FinishRollout, NewTask
from loggos.fleet.controller.rebalancing import moves_among
from loggos.fleet.controller.step import Step, describe_exit
from loggos.fleet.room import Room
from loggos.fleet.table_rows import Cause, Condition, FleetNode, RolloutState, Task, TaskState
from loggos.fleet.workloads import PROXY

RESTARTS_MAX: Final = 3  # of a replica during its rollout; a crash loop need not wait for `start_ms` to be reverted
PREPARE_MS_MAX: Final = 15 * 60_000  # for a node to build an environment, which may compile large packages
SHUTDOWN_WAIT_MS: Final = 20_000  # for a successor; it leaves 10 s of the runner's HANDOVER_MS for requests to finish
MAINTENANCE_BUILD_MS: Final = 60_000  # for a successor's environment, on top of its `start_ms`
_FOR_ROOM: Final = ", and its successor needs its room"


class Replicas:
    """A service's open tasks, sorted by what is to become of them."""

    def __init__(self, step: Step) -> None:
        self._step = step
        current = step.machine.revisions[step.workload.name, step.workload.revision]
        revisions = [step.machine.revisions[step.workload.name, number] for number in {task.revision for task in step.tasks}]
        self._current = {revision.number: revision.stands_for(current) for revision in revisions}
        stable = step.machine.revisions.get((step.workload.name, step.workload.stable))
        self._proven = {revision.number: stable is not None and revision.stands_for(stable) for revision in revisions}
        self._is_restoring = stable is not None and stable.stands_for(current)
        self._is_reverting = self._is_restoring and any(self.is_outdated(task) and step.is_serving(task) for task in step.tasks)
        self.good: list[Task] = []
        self.old: list[Task] = []  # in the order in which they should end
        self.useless: list[Task] = []  # old ones that serve nobody, so that nothing has to replace them first
        self.leaving: list[Task] = []  # except those on silent nodes, for which no rollout waits
        for task in step.tasks:
            if not task.is_active:
                self.leaving += [] if step.machine.is_unattended(task) else [task]
            elif not (self.is_stale(task) or step.is_displaced(task) or step.is_overdue(task) or self._blocks_revert(task)):
                self.good.append(task)
            else:
                (self.useless if self._is_useless(task) else self.old).append(task)
        self.old.sort(
            key=lambda task: (
                not step.is_overdue(task),
                not step.must_vacate(task),
                step.is_serving(task),
                not step.is_displaced(task),
            )
        )

    def is_outdated(self, task: Task) -> bool:
        """Return whether an open task has to be replaced by one of the current revision."""
        return not self._current[task.revision]

    def is_stale(self, task: Task) -> bool:
        """Return whether a task needs a successor, which may run on the same node."""
        return self.is_outdated(task) or bool(task.renewal)

    def is_blameless(self, task: Task) -> bool:
        """Return whether a replica says nothing about a user's rollout, so that it must not mark a proven revision as failed."""
        return self._step.workload.rollout is RolloutState.ROLLING and self._is_kept(task)

    def _is_kept(self, task: Task) -> bool:
        """Return whether a replica has run since before a rollout that brings nothing but the stable revision."""
        return self._is_restoring and task.state is TaskState.RUNNING and task.token < self._step.workload.rollout_index

    def _blocks_revert(self, task: Task) -> bool:
        """A revert waits until the restored replicas are ready, but nothing would restart one from before it that hangs."""
        step = self._step
        is_awaited = self._is_reverting and self._is_kept(task) and not task.is_ready
        return is_awaited and step.has_passed(task.unready_ms + step.spec.timing.start_ms)

    def _is_useless(self, task: Task) -> bool:
        # An unready replica of the stable revision is kept: it may recover, and the rollout may fail.
        is_unproven = self.is_outdated(task) and not self._proven[task.revision]
        is_expendable = is_unproven or bool(task.renewal) or (self._step.is_displaced(task) and not self._step.spec.is_exclusive)
        return task.state is TaskState.PENDING or (is_expendable and not task.is_ready)

    def why_old(self, task: Task) -> str:
        """Return the reason for which an old replica is stopped."""
        if self.is_outdated(task):
            return f"replaced by revision {self._step.workload.revision}"
        if self._blocks_revert(task):
            return "it stayed unready during a revert"
        return task.renewal or self._step.why_displaced(task)

    @property
    def is_settled(self) -> bool:
        """Whether the previous step of a rollout is complete, apart from replicas that are waiting for room."""
        started = (task for task in self.good if task.state is not TaskState.PENDING)
        return not self.leaving and not self.useless and all(map(self._step.is_serving, started))


class ServicePlanner:
    """Each method is one decision."""

    def plan_service(self, step: Step) -> None:
        """Decide the next step for a service that is not stopped."""
        replicas = Replicas(step)
        workload = step.workload
        if workload.rollout is RolloutState.ROLLING and self.is_only_rescaled(step, replicas):
            step.change_workload(FinishRollout(workload.name, workload.term))
            return
        if workload.rollout is RolloutState.ROLLING and (failure := self.rollout_failure(step, replicas)):
            step.change_workload(FailRollout(workload.name, workload.term, failure))
            return
        for task in replicas.useless:
            step.end(task, replicas.why_old(task))
        self.end_misdirected(step, replicas)
        if step.spec.is_exclusive:
            self.plan_singleton(step, replicas)
        elif step.spec.is_on_every_node:
            self.plan_every_node(step, replicas)
        else:
            self.plan_replicas(step, replicas)
        is_rolling = workload.rollout in (RolloutState.ROLLING, RolloutState.REVERTING) or workload.failed == workload.revision
        if is_rolling and self.is_rolled_out(step, replicas):
            step.change_workload(FinishRollout(workload.name, workload.term))
        elif workload.rollout is RolloutState.REVERTING and (failure := self.revert_failure(step, replicas)):
            step.change_workload(FailRollout(workload.name, workload.term, failure))

    # --- the three shapes of a service ---------------------------------------------------------------------------------------

    def plan_singleton(self, step: Step, replicas: Replicas) -> None:
        """Stop the old task, and create its successor only when it has ended (F8)."""
        nodes = step.open_nodes(step.spec)
        for task in replicas.old:
            is_unwanted = not step.workload.replicas or (bool(nodes) and replicas.is_outdated(task))
            if is_unwanted or step.must_vacate(task) or step.fits(step.spec, nodes, without=task):
                step.end(task, replicas.why_old(task))
            else:
                step.recheck()  # it is better off outdated, or on a draining node, than on none
        self.scale_down(step, replicas.good)
        if step.workload.replicas and not replicas.good and not replicas.old:
            if step.stray_task() is None:
                self.create_replicas(step, replicas, 1)
            else:
                step.recheck()

    def plan_replicas(self, step: Step, replicas: Replicas) -> None:
        """Keep the wanted number of replicas, with one more while old ones are being replaced."""
        wanted = step.workload.replicas
        if len(replicas.good) + len(replicas.old) > wanted and (moves := moves_among(replicas.good)):
            self.finish_move(step, replicas, *moves[0])
            return
        self.scale_down(step, replicas.good)
        exclusive = [task for task in replicas.old if step.machine.spec_of(task).is_exclusive]
        ending = exclusive or replicas.old[: self.spare_count(step, replicas)]
        ending += [task for task in replicas.old if step.must_vacate(task) and not self.awaits_successor(step, replicas, task)]
        for task in ending:
            step.end(task, replicas.why_old(task))

        working = [task for task in replicas.old if not step.is_overdue(task) and not step.must_vacate(task)]
        missing = wanted - len(replicas.good) - len(working)
        waiting = [task for task in replicas.good if task.state is TaskState.PENDING]
        if missing > 0:
            self.create_replicas(step, replicas, missing)
        elif ending or not replicas.old or not replicas.is_settled:
            return
        elif waiting:
            self.make_room(step, replicas, replicas.old, step.open_nodes(step.spec, waiting[0].failed_on))
            self.give_up_overdue(step, replicas)
        elif len(replicas.good) < wanted:
            self.create_replicas(step, replicas, 1)

    def plan_every_node(self, step: Step, replicas: Replicas) -> None:
        """Keep one replica on each open node, and update one node at a time. A silent node keeps its replica."""
        nodes = {node.node: node for node in step.open_nodes(step.spec)}
        good = {task.wanted_node: task for task in replicas.good}
        old: dict[int, Task] = {}
        moving: list[Task] = []
        overdue = {task.node for task in replicas.old if not replicas.is_stale(task)}  # their agents will adopt them
        for task in (*replicas.good, *replicas.old):
            is_good = task is good.get(task.wanted_node)
            successor = good.get(task.node)
            if reason := self._why_unwanted(step, task):
                if self._serves_until_moved(step, replicas, task):
                    moving.append(task)
                else:
                    step.end(task, reason)
            elif is_good or not replicas.is_stale(task):
                if not is_good and successor is not None:
                    step.end(task, "its node has another replica")
            elif step.is_overdue(task) or step.machine.spec_of(task).is_exclusive or (successor and step.is_serving(successor)):
                step.end(task, replicas.why_old(task))
            else:
                old[task.node] = task

        new = [NewTask(wanted_node=node) for node in nodes if node not in good and node not in old and node not in overdue]
        if new:
            # A proxy's port is its node's and not its specification's, so the scheduler would not make it wait for that port.
            closing = {task.node for task in step.tasks if step.spec.name == PROXY}
            if self.may_create(step):
                step.create([each for each in new if each.wanted_node not in closing])
        elif not step.commands and replicas.is_settled:
            self.update_next_node(step, replicas, [task for task in old.values() if task.node in nodes])
            if moving and good and not step.commands:
                self.make_room(step, replicas, moving, list(nodes.values()))

    def update_next_node(self, step: Step, replicas: Replicas, outdated: Sequence[Task]) -> None:
        """Take the next step in the update of a service on every node, unless a replica is about to be placed."""
        nodes = step.machine.nodes
        waiting = [task.wanted_node for task in replicas.good if task.state is TaskState.PENDING]
        if not outdated or step.fits(step.spec, (nodes[node] for node in waiting)):
            return
        task = next((each for each in outdated if each.node in waiting), outdated[0])
        if task.node in waiting:
            self.make_room(step, replicas, [task], [nodes[task.node]])
        elif step.spec.name != PROXY:
            if self.may_create(step):
                step.create([NewTask(replaces=task.id, wanted_node=task.node)])
        elif step.fits(step.spec, [nodes[task.node]], without=task):
            step.end(task, replicas.why_old(task))
        else:
            step.recheck()

    def _serves_until_moved(self, step: Step, replicas: Replicas, task: Task) -> bool:
        """Return whether a replica stays on a node that the current revision excludes, because that serves nowhere yet."""
        if not replicas.is_outdated(task) or not task.is_published or step.is_overdue(task) or step.is_displaced(task):
            return False
        is_in_the_way = step.machine.spec_of(task).is_exclusive and bool(step.open_nodes(step.spec))
        return not is_in_the_way and not any(map(step.is_serving, replicas.good))

    def _why_unwanted(self, step: Step, task: Task) -> str:
        """Return why a service on every node should have no replica where this one is, or ""."""
        node = step.machine.nodes.get(task.node or task.wanted_node)
        if node is None or (task.state is TaskState.PENDING and not node.is_live):
            return "its node is gone"
        if node.is_draining or node.is_vacating or (task.state is TaskState.PENDING and not node.is_open):
            return f"node {node.node} is {node.why_closed}"
        return "" if admits(node, step.spec) else f"node {node.node} does not meet its constraints"

    # --- nodes that leave and return -----------------------------------------------------------------------------------------

    def awaits_successor(self, step: Step, replicas: Replicas, task: Task) -> bool:
        """Return whether a replica on a vacating node keeps serving, because a successor may be ready before the deadline."""
        node = step.machine.nodes[task.node]
        wait_ms = SHUTDOWN_WAIT_MS if node.condition is Condition.STOPPING else MAINTENANCE_BUILD_MS + step.spec.timing.start_ms
        if step.has_passed(node.changed_ms + wait_ms):
            return False
        if any(each.holds_room and not each.is_ready and each.restarts < RESTARTS_MAX for each in replicas.good):
            return True
        nodes = step.open_nodes(step.spec)
        pending = [each for each in replicas.good if each.state is TaskState.PENDING]
        if not any(each.reason for each in pending):  # the scheduler has yet to decide, and may evict other tasks
            return bool(nodes)
        step.recheck()
        room = Room(step.machine, [each for other in nodes for each in step.machine.tasks_on(other.node) if not each.is_active])
        return any(not room.obstacle(step.spec, other) for other in nodes)

    def finish_move(self, step: Step, replicas: Replicas, predecessor: Task, successor: Task) -> None:
        """End a replica whose successor on a node that has returned is ready, or give that move up (rebalancing.py)."""
        if step.is_serving(successor):
            step.end(predecessor, f"moved to node {successor.node} to balance the nodes")
        elif replicas.old or len(replicas.good) != step.workload.replicas + 1:
            step.end(successor, "the service changed while it was being moved")
        elif successor.holds_room and (failure := self.start_failure(step, successor)):
            step.end(successor, f"it {failure}")

    def end_misdirected(self, step: Step, replicas: Replicas) -> None:
        """End the pending replicas that wait in vain for the node of a move, or for one on which they have not failed."""
        for task in replicas.good:
            if task.state is not TaskState.PENDING or step.spec.is_on_every_node:
                continue
            if task.wanted_node:
                target = [node for node in step.open_nodes(step.spec) if node.node == task.wanted_node]
                if task.reason or not target:
                    step.end(task, f"node {task.wanted_node} cannot take it")
            elif task.failed_on and step.has_passed(task.since_ms + 2 * step.spec.timing.start_ms):  # after a rollout's limit
                step.end(task, "no other node had room for it")

    # --- adding and removing replicas ----------------------------------------------------------------------------------------

    def spare_count(self, step: Step, replicas: Replicas) -> int:
        """Return how many old replicas may end, because enough others are ready."""
        return max(sum(map(step.is_serving, replicas.good)) + len(replicas.old) - step.workload.replicas, 0)

    def scale_down(self, step: Step, good: Sequence[Task]) -> None:
        """Stop the replicas beyond the wanted number: first those that serve nobody, then those that share a node."""
        surplus = len(good) - step.workload.replicas
        if surplus <= 0:
            return
        seen: Counter[int] = Counter()
        ranked = []
        for task in good:
            seen[task.node] += 1
            ranked.append((step.is_serving(task), task.state, -seen[task.node], -task.id))
        for *_, negated_id in sorted(ranked)[:surplus]:
            step.end(step.machine.tasks[-negated_id], "the service has more replicas than it needs")

    def may_create(self, step: Step) -> bool:
        """Return whether the backoff has passed, and no task is open beside which another must not run."""
        return step.machine.rival_of(step.workload.name, step.spec) is None and step.has_passed(step.workload.retry_ms)

    def create_replicas(self, step: Step, replicas: Replicas, count: int) -> None:
        """Create replicas, each as the successor of a task that has none."""
        if not self.may_create(step):
            return
        tasks = step.machine.tasks_of(step.workload.name)
        replaced = {task.replaces for task in tasks if task.is_active}
        newest = max((task.since_ms for task in replicas.good), default=0)
        gone = [task for task in reversed(tasks) if not task.is_active and task.since_ms >= newest]
        predecessors = chain((task.id for task in (*replicas.old, *gone) if task.id not in replaced), repeat(0))
        step.create([NewTask(replaces=next(predecessors)) for _ in range(count)])

    def make_room(self, step: Step, replicas: Replicas, old: Sequence[Task], nodes: Sequence[FleetNode]) -> None:
        """Stop one old replica before its successor starts, if that fits nowhere, but would fit without the old one."""
        step.recheck()
        # If another workload has taken the room that was made last, making more could take the whole service down.
        placed = max(step.workload.rollout_index, *(task.token for task in replicas.good))
        tasks = step.machine.tasks_of(step.workload.name)
        vacated = (task.node for task in tasks if task.term > placed and task.stop_reason.endswith(_FOR_ROOM))
        if step.fits(step.spec, nodes) or not all(map(step.is_node_lost, vacated)):
            return
        for task in old:
            if task.doubted_ms and not task.is_orphaned and step.machine.nodes[task.node].is_live:
                continue  # its node is back, and is about to adopt it
            # Its end frees room on its own node, and on other nodes only through the limit of a queue.
            affected = [node for node in nodes if node.node == task.node or len(step.machine.queues)]
            if step.fits(step.spec, affected, without=task):
                step.end(task, replicas.why_old(task) + _FOR_ROOM)
                return

    def give_up_overdue(self, step: Step, replicas: Replicas) -> None:
        """Declare the last outdated replicas lost if their nodes are silent, and their successors fit nowhere else."""
        outdated = [task for task in replicas.old if replicas.is_outdated(task)]
        is_updated_elsewhere = all(map(step.is_overdue, outdated)) and any(map(step.is_serving, replicas.good))
        if outdated and is_updated_elsewhere and not step.fits(step.spec, step.open_nodes(step.spec)):
            for task in outdated:
                step.lose(task)

    # --- the end of a rollout ------------------------------------------------------------------------------------------------

    def is_only_rescaled(self, step: Step, replicas: Replicas) -> bool:
        """Return whether a rollout only changes the number of proven replicas. A revert would not help those that are unready."""
        workload, revisions = step.workload, step.machine.revisions
        if not workload.stable or any(map(replicas.is_outdated, step.tasks)):
            return False
        stable, current = revisions[workload.name, workload.stable], revisions[workload.name, workload.revision]
        return stable.stands_for(current) and any(task.revision != current.number for task in replicas.good)

    def is_replacing(self, step: Step, replicas: Replicas) -> bool:
        """Return whether this step changes anything, or another revision is left on a live node."""
        # A service on every node is updated on an unavailable node once that takes tasks again.
        deferred = {node.node for node in step.machine.nodes if node.is_unavailable and step.spec.is_on_every_node}
        outdated = (task for task in step.tasks if replicas.is_outdated(task) and task.node not in deferred)
        return bool(step.commands) or not all(map(step.machine.is_unattended, outdated))

    def is_rolled_out(self, step: Step, replicas: Replicas) -> bool:
        """Return whether all wanted replicas are ready or excused, and no other revision is left on a live node."""
        if self.is_replacing(step, replicas):
            return False
        active = (*replicas.good, *replicas.old)
        ready = [task for task in active if step.is_serving(task) and not replicas.is_outdated(task)]
        excused = [task for task in active if self.is_excused(step, replicas, task, len(ready))]
        if step.spec.is_on_every_node:
            covered = {task.node or task.wanted_node for task in (*ready, *excused)}
            # Without any replica, as while all agents restart, nothing has shown that the revision works.
            return bool(covered) and covered >= {node.node for node in step.open_nodes(step.spec)}
        return len(ready) + len(excused) >= step.workload.replicas

    def is_excused(self, step: Step, replicas: Replicas, task: Task, ready_count: int) -> bool:
        """Return whether a rollout ends without this replica, which lacks room, or is a kept one that is unready.

        Until a rollout ends, its revision is not the stable one, and the next failure would restore the one before it.
        """
        if task.state is not TaskState.PENDING:
            return replicas.is_blameless(task) and not task.is_ready
        if not task.reason or not ready_count:
            return False
        # The autoscaler waits for the rollout, so the rollout must not wait for room for the replicas that it has added.
        may_lack = step.spec.autoscale is not None and ready_count >= step.spec.autoscale.replicas_min
        return may_lack or step.has_passed(task.since_ms + step.spec.timing.start_ms)

    def rollout_failure(self, step: Step, replicas: Replicas) -> str:
        """Return why the current revision will not get ready, or "" while there is hope."""
        workload = step.workload
        if step.spec.is_exclusive and not replicas.good and (stray := step.stray_task()):
            advice = "start or remove that node, and apply again"
            return f"it cannot become a singleton while task {stray.id} may still run on the silent node {stray.node}: {advice}"
        if failure := self.lack_of_nodes(step, replicas):
            return failure
        ended = [task for task in step.machine.tasks_of(workload.name) if task.state is TaskState.ENDED]
        for task in ended:
            is_of_rollout = (
                task.revision == workload.revision and task.token > workload.rollout_index and not task.is_node_failure
            )
            if is_of_rollout and task.exit is not None and task.exit.cause is Cause.NOT_STARTED:
                return f"task {task.id} {describe_exit(task)}"
        # A replica that waits for room fails the rollout only if going back would help.
        attended = [task for task in replicas.old if not step.machine.is_unattended(task)]
        is_blocking = any(map(replicas.is_outdated, attended)) or not any(task.is_ready for task in replicas.good)
        has_deadline = workload.stable not in (0, workload.revision) or workload.rollout is RolloutState.REVERTING
        may_time_out = is_blocking and replicas.is_settled and has_deadline and not step.awaits_node()
        started = [task for task in replicas.good if task.state is TaskState.RUNNING]  # no room is made while one is built
        progress_ms = max((task.since_ms for task in (*ended, *started)), default=0)
        progress_ms = max([progress_ms, *(node.changed_ms for node in step.open_nodes(step.spec))])
        for task in replicas.good:
            if task.state is not TaskState.PENDING:
                if not replicas.is_blameless(task) and (failure := self.start_failure(step, task)):
                    return f"task {task.id} {failure}"
            elif may_time_out and step.has_passed(max(task.since_ms, progress_ms) + step.spec.timing.start_ms):
                return f"task {task.id} was not placed: {task.reason or 'no node has room for it'}"
        return ""

    def lack_of_nodes(self, step: Step, replicas: Replicas) -> str:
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

    def revert_failure(self, step: Step, replicas: Replicas) -> str:
        """Return why a revert that has nothing left to replace will not get ready, or "". The autoscaler waits for its end."""
        return "" if self.is_replacing(step, replicas) else self.rollout_failure(step, replicas)

    def start_failure(self, step: Step, task: Task) -> str:
        """Return how a replica that is on a node has failed to get ready, or ""."""
        if task.is_ready or not step.machine.is_visible(task) or step.is_short_of_disk(task):
            return ""
        if task.state is TaskState.PLACED:
            is_late = step.has_passed(task.since_ms + PREPARE_MS_MAX)
            return f"did not start within {PREPARE_MS_MAX // 60_000} minutes" if is_late else ""
        if task.restarts >= RESTARTS_MAX and task.token > step.workload.rollout_index:
            return f"was restarted {task.restarts} times, and last {describe_exit(task)}"
        start_ms = step.spec.timing.start_ms
        if not step.has_passed(max(task.unready_ms, step.machine.nodes[task.node].changed_ms) + start_ms):
            return ""
        cause = f"it {describe_exit(task)}" if task.exit else task.health
        return f"was not ready within {start_ms / 1000:g} s{cause and ': '}{cause}"
