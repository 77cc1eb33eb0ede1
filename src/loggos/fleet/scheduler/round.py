"""One scheduling round: a single pass over the pending jobs.

It places one task, or one gang of tasks that must start together, at a time:

1. Choose the next job by priority, then by dominant resource fairness between queues (fairness.py), then by submission. A job
   for which the previous round reserved nodes goes first within its priority.
2. If the job would exceed a queue's limit, leave it pending.
3. Place it on the lowest-cost node that meets its requirements and is not reserved for another job.
4. Otherwise preempt the fewest tasks of lower priority.
5. Otherwise leave it pending for this round. Nodes are reserved for the first such job (backfill.py).

A scheduler that was built from a view plans as if stopping tasks had ended, and defers what cannot start before (stopping.py).
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from loggos.fleet.scheduler.backfill import BackfillReservation, TaskEnd, expected_ends, reserve
from loggos.fleet.scheduler.candidates import CandidateHeap, NodeChoice, NodeFilter, both
from loggos.fleet.scheduler.explain import explain_pending, explain_quota
from loggos.fleet.scheduler.fleet import Fleet, JobState, placement_of
from loggos.fleet.scheduler.gangs import GangTrial
from loggos.fleet.scheduler.node_state import Devices, NodeState
from loggos.fleet.scheduler.plan import Decision, Evicted, Pending, PendingReason, Placed, Reserved, RunnerUp, SchedulingPlan
from loggos.fleet.scheduler.preemption import EvictableNodes, select_victims
from loggos.fleet.scheduler.scores.score import Score
from loggos.fleet.scheduler.shapes import TaskShape
from loggos.fleet.scheduler.soft_spread import least_crowded
from loggos.fleet.scheduler.specs import Placement, TaskId
from loggos.fleet.scheduler.stopping import StoppingTasks
from loggos.fleet.scheduler.topology import Topology

if TYPE_CHECKING:
    from loggos.fleet.scheduler.scheduler import SchedulingPolicy

FOREVER = float("inf")


class SchedulerCache:
    """What the scheduler remembers from one pass over the pending jobs to the next, to avoid repeating work.

    For each set of task requirements, it holds the nodes that fit, the nodes where preemption could help, and whether no node
    fits, in which case the search is skipped until resources become free. It also holds the nodes reserved for a waiting job, and
    the jobs whose reason for waiting was already reported.
    """

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.reservation: BackfillReservation | None = None
        self.stopping: StoppingTasks | None = None  # only in a scheduler that was built from a view
        self.promised: Sequence[str] = ()  # likewise
        self.explained: dict[str, None] = {}  # the pending jobs whose reason was already in a plan
        self._candidates: dict[int, CandidateHeap] = {}  # by shape number
        self._evictable: dict[tuple[int, int], EvictableNodes] = {}  # by shape number and priority
        self._unschedulable: dict[int, int] = {}

    def forget_candidates(self) -> None:
        """Drop the cached rankings of nodes, because the scoring function has changed."""
        self._candidates.clear()

    def candidates(self, shape: TaskShape, score: Score) -> CandidateHeap:
        """Return the cached ranking of the nodes that fit a task with the requirements `shape`, creating it on first use."""
        found = self._candidates.get(shape.number)
        if found is None:
            found = self._candidates[shape.number] = CandidateHeap(self.fleet, shape, score)
        return found

    def evictable(self, shape: TaskShape, priority: int) -> EvictableNodes:
        """Return the nodes on which preempting tasks below `priority` could make a task with the requirements `shape` fit."""
        key = (shape.number, priority)
        if key not in self._evictable:
            self._evictable[key] = EvictableNodes(self.fleet, shape, priority)
        return self._evictable[key]

    def is_unschedulable(self, fleet: Fleet, shape: TaskShape) -> bool:
        """Return whether a task with the requirements `shape` was found to fit on no node, and nothing has become free since."""
        return self._unschedulable.get(shape.number) == fleet.freed

    def mark_unschedulable(self, fleet: Fleet, shape: TaskShape) -> None:
        """Record that a task with the requirements `shape` currently fits on no node."""
        self._unschedulable[shape.number] = fleet.freed


class JobOrder:
    """The order in which one scheduling pass tries the pending jobs: by priority, fair share of their queue, and submission.

    The `promised` jobs, for which nodes are reserved, precede all other jobs of their priority.
    """

    def __init__(self, fleet: Fleet, promised: Sequence[str]) -> None:
        self.fleet = fleet
        self._promised: dict[int, dict[str, JobState]] = {}  # by priority
        for name in promised:
            if (state := fleet.waiting.get(name)) is not None:
                self._promised.setdefault(state.job.priority, {})[name] = state
        self._bands: dict[int, dict[str, deque[JobState]]] = {}
        self._priorities: list[int] = []  # the priorities in `_bands`, negated so that the highest is first
        self._known: dict[str, None] = {}
        for state in sorted(fleet.waiting.values(), key=lambda state: state.arrival):
            self.add(state)

    def add(self, state: JobState) -> None:
        """Add a pending job unless it was already added. An evicted job returns to its original position."""
        if state.job.name in self._known:
            return
        self._known[state.job.name] = None
        band = self._bands.setdefault(state.job.priority, {})
        if not band and -state.job.priority not in self._priorities:
            insort(self._priorities, -state.job.priority)
        queued = band.setdefault(state.job.queue, deque())
        index = len(queued)
        while index and queued[index - 1].arrival > state.arrival:
            index -= 1
        queued.insert(index, state)

    def next(self) -> JobState | None:
        """Return the pending job that the scheduler should try next, or None if there is none."""
        while self._priorities:
            band = self._bands[-self._priorities[0]]
            if not band:
                del self._priorities[0]
                continue
            if promised := self._promised.get(-self._priorities[0]):
                return next(iter(promised.values()))
            if len(band) == 1:
                return next(iter(band.values()))[0]
            return band[self.fleet.queues.next({queue: queued[0].shape for queue, queued in band.items()})][0]
        return None

    def served(self, state: JobState) -> None:
        """Record that a task of the job `state` was placed. If it was the last, drop the job from the scheduling order."""
        if not state.pending:
            self.block(state)
            del self._known[state.job.name]

    def end_promise(self, state: JobState) -> None:
        """Stop putting the job `state` before the others of its priority."""
        self._promised.get(state.job.priority, {}).pop(state.job.name, None)

    def block(self, state: JobState) -> None:
        """Skip the job `state` for the rest of the scheduler's current pass over the pending jobs."""
        self.end_promise(state)
        band = self._bands[state.job.priority]
        queued = band[state.job.queue]
        if queued[0] is state:
            queued.popleft()
        else:
            queued.remove(state)
        if not queued:
            del band[state.job.queue]


class SchedulingRound:
    """One pass over the pending jobs, which places the tasks that fit and collects the decisions into a plan."""

    def __init__(
        self, fleet: Fleet, topology: Topology, policy: SchedulingPolicy, score: Score, cache: SchedulerCache, now_s: float
    ) -> None:
        self.fleet = fleet
        self.topology = topology
        self.policy = policy
        self.score = score
        self.cache = cache
        self.now_s = now_s
        previous = cache.reservation
        self.reservation: BackfillReservation | None = None
        self.order = JobOrder(fleet, cache.promised if previous is None else (previous.job,))
        self.budget = policy.evictions_max
        self.decisions: list[Decision] = []
        self.pending: list[Pending] = []
        self.deferred: list[Placed] = []
        self.reserved: Reserved | None = None
        self._ending: list[TaskEnd] | None = None
        self._hopeless: set[tuple[int, int]] = set()  # shape numbers and batch sizes that fit after none of `_ending`
        self._reasons: dict[int, PendingReason] = {}
        self._explained: dict[str, None] = {}

    def run(self) -> SchedulingPlan:
        """Try each waiting job in turn, and return the resulting task starts and evictions, with the jobs that still wait."""
        while (state := self.order.next()) is not None:
            if self._schedule(state):
                self.order.served(state)
            else:
                self.order.block(state)
        self.cache.reservation = self.reservation
        self.cache.explained = self._explained
        return SchedulingPlan(tuple(self.decisions), tuple(self.pending), self.reserved, tuple(self.deferred))

    def _schedule(self, state: JobState) -> bool:
        """Start the job's next task, or all that must start together. If it stays pending, record the reason and return False."""
        wanted = state.batch_size()
        over = self.fleet.queues.over_limit(state.job.queue, state.shape, wanted)
        if over is not None:
            self._record_pending(state, lambda: explain_quota(state, over))
            return False
        trial = GangTrial(self.fleet)
        budget = self.budget
        for _ in range(wanted):
            if not (self._place(state, trial) or (self.policy.preempt and self._preempt(state, trial))):
                trial.undo()
                self.budget = budget
                self._leave_pending(state)
                return False
        self._commit(state, trial)
        if self.cache.stopping is not None:
            self.order.end_promise(state)  # a view's promise covers one batch, so that no job escapes its fair share
        return True

    # --- placement --------------------------------------------------------------------------------------------------------------
    def _place(self, state: JobState, trial: GangTrial) -> bool:
        """Start one waiting task of the job `state` on the best-scoring node, and return False if no node fits.

        The start is recorded in `trial`, so that it can be undone if other tasks that must start with it do not fit.
        """
        accept = self._accept(state)
        if accept is None and self.cache.is_unschedulable(self.fleet, state.shape):
            return False
        stopping = self.cache.stopping
        found = self._ranked(state, both(accept, stopping.free_now(state.shape))) if stopping else []
        found = found or self._ranked(state, accept)
        if not found:
            if accept is None:
                self.cache.mark_unschedulable(self.fleet, state.shape)
            return False
        self._start(state, trial, found)
        return True

    def _ranked(self, state: JobState, accept: NodeFilter | None) -> list[tuple[NodeState, NodeChoice]]:
        """Return the best placement for the job's next task, followed by the runners-up."""
        candidates = self.cache.candidates(state.shape, self.score)
        count = 1 + self.policy.runners_up
        if state.job.soft_spread is None:
            return candidates.ranked(count, accept)
        return least_crowded(self.fleet, state, candidates.accepted(accept), count)

    def _start(self, state: JobState, trial: GangTrial, found: list[tuple[NodeState, NodeChoice]]) -> None:
        node_state, choice = found[0]
        task = TaskId(state.job.name, state.pending[0])
        trial.place(task, node_state, choice.devices, self.now_s)
        others = tuple(RunnerUp(other.node.name, rank.cost) for other, rank in found[1:])
        placement = Placement(node_state.node.name, choice.devices)
        trial.decisions.append(Placed(task, placement, self.score.name, choice.cost, others))

    def _accept(self, state: JobState) -> NodeFilter | None:
        """Return a predicate on (node, GPUs) for where the job `state` may place a task, or None if nothing restricts it.

        It enforces the job's affinity and spread rules, and protects the nodes that are reserved for another waiting job.
        """
        topology = self.topology.accept(state)
        reservation = self.reservation
        if reservation is None or reservation.job == state.job.name:
            return topology
        holder = self.fleet.jobs[reservation.job].job
        if state.job.urgent and not holder.urgent and state.job.priority == holder.priority:
            return topology
        shape = state.shape
        end_s = self._end_s(state)

        def accepted(node_state: NodeState, devices: Devices) -> bool:
            return reservation.admits(node_state.number, shape, devices, end_s) and (
                topology is None or topology(node_state, devices)
            )

        return accepted

    def _end_s(self, state: JobState) -> float:
        return self.now_s + state.job.runtime_s if state.job.runtime_s is not None else FOREVER

    # --- preemption -------------------------------------------------------------------------------------------------------------
    def _preempt(self, state: JobState, trial: GangTrial) -> bool:
        """Tentatively evict the fewest lower-priority tasks so that the job's next task fits, and place it.

        Returns whether that succeeded.
        """
        lowest_priority = min(
            (priority for priority, count in self.fleet.running_at.items() if count), default=state.job.priority
        )
        if lowest_priority >= state.job.priority or not self.budget:
            return False
        accept = self._accept(state)
        nodes = self.cache.evictable(state.shape, state.job.priority).nodes()
        chosen = select_victims(self.fleet, state, accept, self.budget, nodes)
        if chosen is None:
            return False
        for task in chosen.tasks:
            other = self.fleet.jobs[task.job]
            placement = placement_of(other.running[task.number])
            trial.evict(task)
            eviction = Evicted(task, placement, state.job.name, other.job.priority, state.job.priority, chosen.size)
            trial.decisions.append(eviction)
        self.budget -= chosen.size

        def is_victims_node(node_state: NodeState, devices: Devices) -> bool:
            return node_state.number == chosen.number and (accept is None or accept(node_state, devices))

        found = self.cache.candidates(state.shape, self.score).ranked(1, is_victims_node)
        assert found, "the task must fit after the evictions"
        self._start(state, trial, found)
        return True

    # --- outcomes ----------------------------------------------------------------------------------------------------------
    def _commit(self, state: JobState, trial: GangTrial) -> None:
        end_s = self._end_s(state)
        for decision in trial.decisions:
            if isinstance(decision, Evicted):
                if self.cache.stopping is None:
                    self.order.add(self.fleet.jobs[decision.task.job])
                self._ending = None
            elif isinstance(decision, Placed) and self.reservation is not None:
                running = state.running.get(decision.task.number)
                if running is not None:
                    self.reservation.record_start(running.node_state.number, state.shape, running.devices, end_s)
        if self.cache.stopping is None or self.cache.stopping.settle(state, trial.decisions):
            self.decisions.extend(trial.decisions)
        else:
            self.decisions.extend(decision for decision in trial.decisions if not isinstance(decision, Placed))
            self.deferred.extend(decision for decision in trial.decisions if isinstance(decision, Placed))
        if state.job.runtime_s is not None:
            self._ending = None

    def _leave_pending(self, state: JobState) -> None:
        """Record why the tasks of the job `state` fit on no node.

        If it is the first such job in this scheduling pass, reserve nodes for it so that smaller jobs cannot starve it.
        """
        self._record_pending(state, lambda: self._explain(state))
        if self.reservation is not None or not self.policy.backfill:
            return
        if self._ending is None:
            self._ending = expected_ends(self.fleet, self.now_s)
            self._hopeless.clear()
        batch = (state.shape.number, state.batch_size())
        if self._ending and batch not in self._hopeless:
            accept = self.topology.accept(state)
            self.reservation = reserve(self.fleet, state, self._ending, accept)
            if self.reservation is None and accept is None:
                self._hopeless.add(batch)
        if self.reservation is not None:
            names = [
                node_state.node.name
                for number in self.reservation.shadows
                if (node_state := self.fleet.node_states[number]) is not None
            ]
            self.reserved = Reserved(state.job.name, self.reservation.tasks, self.reservation.start_s, tuple(names))

    def _record_pending(self, state: JobState, reason: Callable[[], PendingReason]) -> None:
        """List the job `state` as still waiting in the scheduler's output.

        The function `reason` computes the explanation. It is called only in the first scheduling pass in which the job has to
        wait.
        """
        name = state.job.name
        should_explain = self.policy.explain and name not in self.cache.explained
        self._explained[name] = None
        self.pending.append(Pending(name, len(state.pending), reason() if should_explain else None))

    def _explain(self, state: JobState) -> PendingReason:
        """Return why no node can run the next task of the job `state`.

        Jobs with equal requirements and no gang, affinity or spread rules share one cached explanation.
        """
        if state.job.gang or self.topology.rules(state):
            return explain_pending(self.fleet, self.topology, state, self.reservation)
        reason = self._reasons.get(state.shape.number)
        if reason is None:
            reason = self._reasons[state.shape.number] = explain_pending(self.fleet, self.topology, state, self.reservation)
        return reason
