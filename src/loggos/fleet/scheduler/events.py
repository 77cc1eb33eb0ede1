"""The events that change a fleet's state. The only other changes come from the scheduler's own plans."""

from __future__ import annotations

from dataclasses import dataclass

from loggos.fleet.scheduler.specs import Job, Node, TaskId


@dataclass(frozen=True, slots=True)
class NodeJoined:
    """A node has joined or rejoined. It is an InputError if a node with this name is present."""

    node: Node


@dataclass(frozen=True, slots=True)
class NodeLeft:
    """A node has left the fleet, so its tasks become pending.

    If that leaves a gang (tasks that must run together) with too few running tasks, its other tasks become pending too.
    """

    name: str


@dataclass(frozen=True, slots=True)
class NodeOpened:
    """A node was uncordoned (`open`) or cordoned. A cordoned node takes no new tasks, and rebalancing drains it."""

    name: str
    open: bool


@dataclass(frozen=True, slots=True)
class JobSubmitted:
    """A job was submitted. It is an InputError if a job with this name exists."""

    job: Job


@dataclass(frozen=True, slots=True)
class JobWithdrawn:
    """A job was cancelled, which stops its running tasks."""

    name: str


@dataclass(frozen=True, slots=True)
class TaskEnded:
    """A task has succeeded or failed, and will not run again."""

    task: TaskId


Event = NodeJoined | NodeLeft | NodeOpened | JobSubmitted | JobWithdrawn | TaskEnded
