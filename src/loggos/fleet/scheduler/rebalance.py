"""Rebalancing: first moves tasks off cordoned nodes, then makes the moves that improve the fleet's placement.

The scoring function rates each node with a number, its potential, and lower is better. Every move from an uncordoned node lowers
the sum over all nodes by at least `gain_min`, and no task moves to a cordoned node. So repeated calls terminate. A move
interrupts its task, and counts against the job's `disruptions` limit together with the tasks that are already interrupted. The
tasks of gang-scheduled jobs are not moved. In a scheduler that was built from a view, a task starts on its new node before it
stops on the old one, so no move uses the resources that another move frees.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from loggos.fleet.scheduler.candidates import CandidateHeap, NodeChoice, NodeFilter, both
from loggos.fleet.scheduler.fleet import Fleet, JobState, placement_of
from loggos.fleet.scheduler.gangs import GangTrial
from loggos.fleet.scheduler.node_state import Devices, NodeState
from loggos.fleet.scheduler.plan import Moved
from loggos.fleet.scheduler.scores.score import Potential
from loggos.fleet.scheduler.shapes import TaskShape
from loggos.fleet.scheduler.specs import Placement, TaskId
from loggos.fleet.scheduler.stopping import StoppingTasks
from loggos.fleet.scheduler.topology import Topology


class MoveCandidate(NamedTuple):
    """A sortable record of a running task that rebalancing could move to another node.

    Tasks on cordoned nodes sort first. The rest of the order is by `relief`, the change in the scoring function's rating of the
    task's node if the task leaves, where lower is better.
    """

    is_node_open: bool
    relief: float
    number: int
    task: TaskId


def rebalance(
    fleet: Fleet, topology: Topology, score: Potential, now_s: float, moves_max: int, gain_min: float,
    stopping: StoppingTasks | None = None,
) -> Iterator[Moved]:  # fmt: skip
    """Move up to `moves_max` running tasks to other nodes, and yield each move.

    A task moves if its node is cordoned, or if that lowers the fleet's total cost under `score` by at least `gain_min`, which
    must be positive.
    """
    assert gain_min > 0, "rebalancing terminates only with a positive gain"
    score.prepare(fleet)
    heaps: dict[TaskShape, CandidateHeap] = {}
    moved: dict[str, int] = {}
    for candidate in sorted(_move_candidates(fleet, score)):
        state = fleet.jobs[candidate.task.job]
        if moves_max <= 0:
            return
        if moved.get(state.job.name, 0) >= state.disruptions_allowed():
            continue
        candidates = heaps.setdefault(state.shape, CandidateHeap(fleet, state.shape, score))
        is_free = stopping.free_now(state.shape) if stopping else None
        move = _try_move(fleet, topology, score, candidates, state, candidate.task, now_s, gain_min, is_free)
        if move is not None:
            if stopping is not None:
                stopping.add(state, move.origin)
            moved[state.job.name] = moved.get(state.job.name, 0) + 1
            moves_max -= 1
            yield move


def _move_candidates(fleet: Fleet, score: Potential) -> Iterator[MoveCandidate]:
    for node_state in fleet.nodes():
        for task, devices in node_state.tasks.items():
            state = fleet.jobs[task.job]
            if not state.job.gang:
                yield MoveCandidate(
                    node_state.node.open, -_relief(score, node_state, state.shape, devices), node_state.number, task
                )


def _relief(score: Potential, node_state: NodeState, shape: TaskShape, devices: Devices) -> float:
    """Return how much the node's cost under `score` falls when a task with the requirements `shape` leaves these GPUs."""
    return score.potential(node_state, node_state.free) - score.potential(node_state, node_state.free.plus(shape, devices))


def _try_move(
    fleet: Fleet, topology: Topology, score: Potential, candidates: CandidateHeap, state: JobState, task: TaskId, now_s: float,
    gain_min: float, is_free: NodeFilter | None,
) -> Moved | None:  # fmt: skip
    """Move the task to the best other node, if its node is cordoned or that lowers the total cost by at least `gain_min`.

    Returns the move, or None if nothing was changed.
    """
    running = state.running[task.number]
    origin = running.node_state
    relief = _relief(score, origin, state.shape, running.devices)
    trial = GangTrial(fleet)
    trial.evict(task)
    topology_filter = topology.accept(state)

    def elsewhere(node_state: NodeState, devices: Devices) -> bool:
        return node_state.number != origin.number and (topology_filter is None or topology_filter(node_state, devices))

    found: tuple[NodeState, NodeChoice] | None = candidates.best(both(is_free, elsewhere))
    if found is None or (origin.node.open and relief - found[1].cost < gain_min):
        trial.undo()
        return None
    node_state, choice = found
    fleet.place(task, node_state, choice.devices, now_s)
    gain = relief - choice.cost if origin.node.open else None
    return Moved(task, placement_of(running), Placement(node_state.node.name, choice.devices), gain)
