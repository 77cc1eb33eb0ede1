"""The events that change a fleet's state. The only other changes come from the scheduler's own plans."""

from __future__ import annotations

from dataclasses import dataclass

from loggos.fleet.scheduler.specs import Job, Node, TaskId


@dataclass(frozen=True, slots=True)
class NodeJoined:
    """An event that adds a node to the fleet. The scheduler raises InputError if it already has a node with this name."""

    node: Node


@dataclass(frozen=True, slots=True)
class NodeLeft:
    """An event that removes a node from the fleet, so that its tasks wait to be scheduled again.

    If that leaves a gang (tasks that must run together) with too few running tasks, its other tasks are stopped and wait too.
    """

    name: str


@dataclass(frozen=True, slots=True)
class NodeOpened:
    """An event that cordons a node or, if `open` is true, uncordons it. As in Kubernetes, a cordoned node gets no more tasks.

    Rebalancing moves the running tasks off a cordoned node.
    """

    name: str
    open: bool


@dataclass(frozen=True, slots=True)
class JobSubmitted:
    """An event that gives the scheduler a job to place. The scheduler raises InputError if the job's name is taken."""

    job: Job


@dataclass(frozen=True, slots=True)
class JobWithdrawn:
    """An event that cancels a job: the scheduler frees the resources of its running tasks, and forgets the job."""

    name: str


@dataclass(frozen=True, slots=True)
class TaskEnded:
    """An event that reports that a task has succeeded or failed. The scheduler frees its resources and does not run it again."""

    task: TaskId


Event = NodeJoined | NodeLeft | NodeOpened | JobSubmitted | JobWithdrawn | TaskEnded
