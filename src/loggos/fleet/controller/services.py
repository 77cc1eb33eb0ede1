"""Creates and ends the replicas of a service. replicas.py has their states, and rollouts.py decides when a rollout is over.

Successors start first, and an old replica ends once enough others count (F3, F8). They start `surge` at a time, or without that
key as rules/overlap.py says.

A node that is shutting down or in maintenance cannot wait for that. Its replicas get their successors all at once, and end
without one if none is on its way, or at a deadline.

A step only collects commands: a replica that it ends keeps its state in `replicas` until the next step. The planner remembers
nothing, so that another leader can continue from the rows. F3 and F8 are in docs/internals/safety-rules.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import chain, repeat
from typing import Final

from loggos.fleet.controller.numbered import NumberedPlanner
from loggos.fleet.controller.rebalancing import moves_among
from loggos.fleet.controller.replicas import Replicas, State
from loggos.fleet.controller.rollout_failures import RESTARTS_MAX, start_failure
from loggos.fleet.controller.rollouts import RolloutPlanner
from loggos.fleet.controller.step import Step
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.constraints import admits
from loggos.fleet.rules.overlap import of_rollout
from loggos.fleet.rules.room import Room
from loggos.fleet.rules.serving_nodes import serving_nodes
from loggos.fleet.state.controller_commands import NewTask
from loggos.fleet.state.table_rows import Condition, FleetNode, Task, TaskState

SHUTDOWN_WAIT_MS: Final = 20_000  # for a successor; it leaves 10 s of the runner's HANDOVER_MS for requests to finish
MAINTENANCE_BUILD_MS: Final = 60_000  # for a successor's environment, on top of its `start_ms`
# `make_room` finds its earlier decisions by this ending of a stored stop reason, so rewording it makes it miss them.
_FOR_ROOM: Final = ", and its successor needs its room"


class ServicePlanner(RolloutPlanner, NumberedPlanner):
    """Each method is one decision."""

    def plan_service(self, step: Step) -> None:
        """Decide the next step for a service that is not stopped."""
        replicas = Replicas(step)
        # The verdict comes first, or this step could end one more working replica in favor of a revision that has failed.
        if (end := self.early_end(step, replicas)) is not None:
            step.change_workload(end)
            return
        for task in replicas.having(State.USELESS):
            step.end(task, replicas.why_old(task))
        self.end_misdirected(step, replicas)
        if step.spec.volumes:
            self.plan_numbered(step, replicas)
        elif step.spec.is_exclusive:
            self.plan_singleton(step, replicas)
        elif step.spec.is_on_every_node:
            self.plan_every_node(step, replicas)
        else:
            self.plan_replicas(step, replicas)
        # This must be last. `replicas` does not show what this step has decided, so `settled_end` reads `step.commands`.
        if (end := self.settled_end(step, replicas)) is not None:
            step.change_workload(end)

    # --- the shapes of a service without volumes -----------------------------------------------------------------------------

    def plan_singleton(self, step: Step, replicas: Replicas) -> None:
        """Stop the old task, and create its successor only when it has ended (F8)."""
        nodes = step.open_nodes(step.spec)
        for task in replicas.old:
            # Ending a singleton begins an outage, so an update waits until some node is open to the revision. If that node then
            # has no room, the pending successor can time out and fail the rollout.
            is_unwanted = not step.workload.replicas or (bool(nodes) and replicas.is_outdated(task))
            if is_unwanted or step.must_vacate(task) or step.fits(step.spec, nodes, without=task):
                step.end(task, replicas.why_old(task))
            else:
                step.recheck()  # it is better off outdated, or on a draining node, than on none
        self.scale_down(step, replicas.good)
        target = self.follow_proxy(step, replicas) if step.spec.follows_proxy else 0
        if step.workload.replicas and not replicas.good and not replicas.old:
            # A replica from before the service became a singleton has no lease. It keeps running on a silent node even after it
            # was declared lost, and the singleton would run beside it.
            if step.stray_task() is None:
                self.create_replicas(step, replicas, 1, target)
            else:
                step.recheck()

    def follow_proxy(self, step: Step, replicas: Replicas) -> int:
        """End a singleton whose node's proxy does not serve, if another's does. Return its successor's node, or 0 for any."""
        serving = serving_nodes(step.machine)
        candidates = [node for node in step.open_nodes(step.spec) if node.node in serving]
        targets = [node.node for node in candidates if step.fits(step.spec, [node])]
        # On a silent node, it is the lease that ends the task.
        misplaced = [task for task in replicas.good if step.machine.is_visible(task) and task.node not in serving]
        for task in misplaced:
            if targets:
                step.end(task, f"the proxy of node {task.node} does not serve")
            elif candidates:
                step.recheck()
        # A task that is tied to a node is not retried elsewhere, so the node whose last task is the oldest goes first.
        last_tasks = {task.node: task.id for task in sorted(step.machine.tasks_of(step.workload.name), key=lambda each: each.id)}
        return min(targets, key=lambda node: (last_tasks.get(node, 0), node), default=0)

    def plan_replicas(self, step: Step, replicas: Replicas) -> None:
        """Keep the wanted number of replicas, with some more while old ones are being replaced."""
        wanted = step.workload.replicas
        # Both replicas of a move are good, so `scale_down` would see a surplus, and end the successor before it is ready.
        has_surplus = len(replicas.good) + len(replicas.old) > wanted
        moves = moves_among(replicas.good) if has_surplus else []
        if moves:
            self.finish_move(step, replicas, *moves[0])
            return
        self.scale_down(step, replicas.good)
        # A former singleton cannot wait for its successor: `may_create` allows none until it has ended.
        exclusive = [task for task in replicas.old if step.machine.spec_of(task).is_exclusive]
        ending = exclusive or replicas.old[: self.spare_count(step, replicas)]
        ending += [task for task in replicas.old if step.must_vacate(task) and not self.awaits_successor(step, replicas, task)]
        for task in ending:
            step.end(task, replicas.why_old(task))

        # Replicas that are overdue or must vacate count as missing. Their successors then start together, and do not wait behind
        # an unrelated replica that is slow to start.
        working = [task for task in replicas.old if not step.is_overdue(task) and not step.must_vacate(task)]
        missing = wanted - len(replicas.good) - len(working)
        waiting = replicas.having(State.WAITING)
        overlapping = 0 if ending or waiting else self.overlapping_count(step, replicas)
        if missing > 0:
            self.create_replicas(step, replicas, missing)
        elif overlapping:
            self.create_replicas(step, replicas, overlapping)
        elif ending or not replicas.old or not replicas.is_settled:
            # One batch at a time. Otherwise a broken revision would start everywhere before its first verdict, and
            # `make_room` would end a second replica for room that a leaving one is about to free.
            return
        elif waiting:
            self.make_room(step, replicas, replicas.old, step.open_nodes(step.spec, waiting[0].failed_on))
            self.give_up_overdue(step, replicas)
        elif len(replicas.good) < wanted:
            # Only the first of a batch may wait for room, or have it made. The others only save time.
            batch = min(step.spec.surge, wanted - len(replicas.good))
            self.create_replicas(step, replicas, Room(step.machine).take_up_to(batch, step.spec, step.open_nodes(step.spec)) or 1)

    def plan_every_node(self, step: Step, replicas: Replicas) -> None:
        """Keep one replica on each open node, and update one node at a time. A silent node keeps its replica."""
        nodes = {node.node: node for node in step.open_nodes(step.spec)}
        outdated, moving = self.end_superseded(step, replicas)
        unattended = [task for task in replicas.old if not replicas.is_stale(task)]  # their agents will adopt them
        # A good replica covers its `wanted_node`, because a pending one has no `node`, and would be created again at each step.
        # An outdated one covers its node too, or all nodes would be updated at once.
        covered = {task.wanted_node for task in replicas.good} | {task.node for task in (*outdated, *unattended)}
        if lacking := [node for node in nodes if node not in covered]:
            # A proxy's port is its node's and not its specification's, so the scheduler would not make it wait for that port.
            closing = {task.node for task in step.tasks} if managed_of(step.spec).has_node_port else set()
            if self.may_create(step):
                step.create([NewTask(wanted_node=node) for node in lacking if node not in closing])
        elif not step.commands and replicas.is_settled:
            # `is_settled` describes the rows before this step. Without the test of `step.commands`, the next node's update would
            # begin in the step that ends the previous node's replica.
            self.update_next_node(step, replicas, [task for task in outdated if task.node in nodes])
            if moving and replicas.good and not step.commands:
                self.make_room(step, replicas, moving, list(nodes.values()))

    def end_superseded(self, step: Step, replicas: Replicas) -> tuple[list[Task], list[Task]]:
        """End the replicas that a service on every node can do without.

        Return those that await a successor on their own node, and those that await one on any other.
        """
        good = {task.wanted_node: task for task in replicas.good}
        outdated: dict[int, Task] = {}
        moving: list[Task] = []
        for task in (*replicas.good, *replicas.old):
            successor = good.get(task.node)
            # Being ready is not enough: a successor on trial may still fail, and the revert then needs the old replica.
            is_replaced = successor is not None and replicas.states[successor.id] is State.SERVING
            if reason := self._why_unwanted(step, task):
                if self._serves_until_moved(step, replicas, task):
                    moving.append(task)
                else:
                    step.end(task, reason)
            elif not replicas.is_stale(task):
                # A current replica ends only as a duplicate. On a silent node it stays even when it is overdue: no other node can
                # take its place, and the agent adopts it on its return.
                if successor is not None and task is not good.get(task.wanted_node):
                    step.end(task, "its node has another replica")
            elif step.is_overdue(task) or step.machine.spec_of(task).is_exclusive or is_replaced:
                step.end(task, replicas.why_old(task))
            else:
                outdated[task.node] = task
        return list(outdated.values()), moving

    def update_next_node(self, step: Step, replicas: Replicas, outdated: Sequence[Task]) -> None:
        """Take the next step in the update of a service on every node, unless a replica is about to be placed."""
        nodes = step.machine.nodes
        waiting = [task.wanted_node for task in replicas.having(State.WAITING)]
        # A waiting replica does not make the service unsettled, so that a node without room holds up no other. But one that fits
        # is about to start, and continuing could update two nodes at once.
        if not outdated or step.fits(step.spec, (nodes[node] for node in waiting)):
            return
        task = next((each for each in outdated if each.node in waiting), outdated[0])
        if task.node in waiting:
            self.make_room(step, replicas, [task], [nodes[task.node]])
        elif not managed_of(step.spec).has_node_port:
            if self.may_create(step):
                step.create([NewTask(replaces=task.id, wanted_node=task.node)])
        elif step.fits(step.spec, [nodes[task.node]], without=task):
            # Two proxies cannot share the node's port, so the old one ends first, and `plan_every_node` fills the gap. If the
            # successor did not fit, the node would be left without a proxy.
            step.end(task, replicas.why_old(task))
        else:
            step.recheck()

    def _serves_until_moved(self, step: Step, replicas: Replicas, task: Task) -> bool:
        """Return whether a replica stays on a node that the current revision excludes, because that serves nowhere yet."""
        # Without this grace, constraints that leave only nodes that are down would stop every replica. The test is `is_published`
        # and not `is_serving`, so that the replica outlasts a restart of its agent.
        if not replicas.is_outdated(task) or not task.is_published or step.is_overdue(task) or step.is_displaced(task):
            return False
        # No successor is created beside a former singleton, so each would wait for the other.
        is_in_the_way = step.machine.spec_of(task).is_exclusive and bool(step.open_nodes(step.spec))
        return not is_in_the_way and not replicas.having(State.SERVING)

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
        pending = replicas.having(State.WAITING)
        if not any(each.reason for each in pending):  # the scheduler has yet to decide, and may evict other tasks
            return bool(nodes)
        step.recheck()
        # The scheduler has found no room. Tasks that are stopping will free some, so it is too early to give up if that is
        # enough.
        room = Room(step.machine, [each for other in nodes for each in step.machine.tasks_on(other.node) if not each.is_active])
        return any(not room.obstacle(step.spec, other) for other in nodes)

    def finish_move(self, step: Step, replicas: Replicas, predecessor: Task, successor: Task) -> None:
        """End a replica whose successor on a node that has returned is ready, or give that move up (rebalancing.py)."""
        if step.is_serving(successor):
            step.end(predecessor, f"moved to node {successor.node} to balance the nodes")
        elif replicas.old or len(replicas.good) != step.workload.replicas + 1:
            step.end(successor, "the service changed while it was being moved")
        elif successor.holds_room:
            failure = start_failure(step, successor)
            if failure:
                step.end(successor, f"it {failure}")

    def end_misdirected(self, step: Step, replicas: Replicas) -> None:
        """End the pending replicas that wait in vain for the node of a move, or for one on which they have not failed."""
        for task in replicas.good:
            if task.state is not TaskState.PENDING or step.spec.is_on_every_node:
                continue
            if task.wanted_node:
                target = [node for node in step.open_nodes(step.spec) if node.node == task.wanted_node]
                # The fleet makes one move at a time, so a successor that stayed pending would block the moves of all services.
                if task.reason or not target:
                    step.end(task, f"node {task.wanted_node} cannot take it")
            elif task.failed_on and step.has_passed(task.since_ms + 2 * step.spec.timing.start_ms):  # after a rollout's limit
                # Ending it within `start_ms` would keep `_not_placed` from ever seeing it time out.
                step.end(task, "no other node had room for it")

    # --- adding and removing replicas ----------------------------------------------------------------------------------------

    def spare_count(self, step: Step, replicas: Replicas) -> int:
        """Return how many old replicas may end, because enough others count."""
        # Only SERVING counts. If an open port were enough, a broken revision would replace a working one before its trial ends.
        return max(len(replicas.having(State.SERVING)) + len(replicas.old) - step.workload.replicas, 0)

    def overlapping_count(self, step: Step, replicas: Replicas) -> int:
        """Return how many successors may start beside those that are not settled yet."""
        wanted = step.workload.replicas
        placed = of_rollout(step.machine, step.workload)
        overlap = max((task.overlap for task in placed), default=0)
        # Requests can be kept from a replica until the first verdict, but a worker takes its jobs as soon as it runs.
        can_hold_back = bool(step.spec.routes) and any(task.is_on_trial for task in placed)
        is_proven = any(replicas.states[task.id] is State.SERVING for task in placed)
        if not any(map(replicas.is_outdated, replicas.old)) or not (can_hold_back or is_proven):
            return 0
        count = min(wanted + overlap - len(step.tasks), wanted - len(replicas.good)) if overlap else 0
        return Room(step.machine).take_up_to(count, step.spec, step.open_nodes(step.spec))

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

    def create_replicas(self, step: Step, replicas: Replicas, count: int, node: int = 0) -> None:
        """Create replicas, on `node` unless that is 0, each as the successor of a task that has none."""
        if not self.may_create(step):
            return
        tasks = step.machine.tasks_of(step.workload.name)
        replaced = {task.replaces for task in tasks if task.is_active}
        newest = max((task.since_ms for task in replicas.good), default=0)
        gone = [task for task in reversed(tasks) if not task.is_active and task.since_ms >= newest]
        predecessors = chain((task.id for task in (*replicas.old, *gone) if task.id not in replaced), repeat(0))
        step.create([NewTask(replaces=next(predecessors), wanted_node=node) for _ in range(count)])

    def make_room(self, step: Step, replicas: Replicas, old: Sequence[Task], nodes: Sequence[FleetNode]) -> None:
        """Stop one old replica before its successor starts, if that fits nowhere, but would fit without the old one."""
        # Room also depends on other workloads, and a change of their rows does not plan this one.
        step.recheck()
        # If another workload has taken the room that was made last, making more could take the whole service down.
        placed = max(step.workload.rollout_index, *(task.token for task in replicas.good))
        tasks = step.machine.tasks_of(step.workload.name)
        vacated = (task.node for task in tasks if task.term > placed and task.stop_reason.endswith(_FOR_ROOM))
        # Room on a lost node is the exception: it will never be used, and waiting for that would block the rollout.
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
        # An overdue replica normally stays until its successor is ready (F3). On a full cluster, or with a fixed port, that
        # cannot happen while its node is down. A serving replica is required as proof that the revision works.
        outdated = [task for task in replicas.old if replicas.is_outdated(task)]
        is_updated_elsewhere = all(map(step.is_overdue, outdated)) and bool(replicas.having(State.SERVING))
        if outdated and is_updated_elsewhere and not step.fits(step.spec, step.open_nodes(step.spec)):
            for task in outdated:
                step.lose(task)
