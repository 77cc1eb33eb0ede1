"""Weighted dominant resource fairness (DRF) in a tree of queues with quotas.

A queue's dominant share is the largest fraction that it uses of any one resource. The queue with the smallest dominant share per
weight is served next, one task at a time (progressive filling). A queue below its guarantee goes before all that have reached
theirs, and no queue exceeds its limit. In a tree, this choice is made among siblings from the root down, and quotas include all
descendants.

Ties follow the order of the queues. A share is a single division of integers, so equal shares compare equal.

Source: Ghodsi et al., "Dominant Resource Fairness", NSDI 2011, section 4 and algorithm 1; section 4.3 for weights.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from loggos.base.errors import ConfigError, InputError
from loggos.fleet.scheduler.shapes import TaskShape
from loggos.fleet.scheduler.specs import GPU, Job, Node, Queue


class QueueShare:
    """A job queue in the hierarchy of queues, with the resources that it and its descendants use."""

    __slots__ = ("children", "order", "parent", "queue", "used")

    def __init__(self, queue: Queue, order: int, parent: QueueShare | None) -> None:
        self.queue = queue
        self.order = order
        self.parent = parent
        self.children: list[QueueShare] = []
        self.used: dict[str, int] = {}

    def dominant_share(self, capacity: Mapping[str, int]) -> float:
        """Return the largest fraction that this job queue uses of any resource in `capacity`, divided by the queue's weight.

        The scheduler serves the queue with the lowest value first. To avoid dividing by zero, a capacity of 0 counts as 1.
        """
        weight = self.queue.weight
        return max((used / (max(1, capacity.get(name, 0)) * weight) for name, used in self.used.items()), default=0.0)

    def within(self, quota: Mapping[str, int], shape: TaskShape, times: int) -> bool:
        """Return whether the queue's usage stays within `quota` after `times` more tasks with the requirements `shape`.

        Resources that `quota` does not list are unlimited.
        """
        more = dict(shape.totals)
        return all(self.used.get(name, 0) + times * more.get(name, 0) <= amount for name, amount in quota.items())


class QueueTree:
    """The hierarchy of job queues, with their resource usage. If no queues are given, there is one called "default"."""

    def __init__(self, queues: Sequence[Queue]) -> None:
        self.capacity: dict[str, int] = {}
        self.shares: dict[str, QueueShare] = {}
        self.roots: list[QueueShare] = []
        for queue in queues or (Queue("default"),):
            if queue.name in self.shares:
                raise ConfigError(f"queue {queue.name} is defined twice: give each its own name")
            if queue.parent is not None and queue.parent not in self.shares:
                raise ConfigError(f"queue {queue.name}: unknown parent {queue.parent}; list parents before their children")
            parent = self.shares[queue.parent] if queue.parent is not None else None
            share = self.shares[queue.name] = QueueShare(queue, len(self.shares), parent)
            (parent.children if parent else self.roots).append(share)

    def check(self, job: Job) -> None:
        """Raise InputError unless the job's queue exists and is a leaf."""
        share = self.shares.get(job.queue)
        if share is None:
            raise InputError(f"job {job.name}: unknown queue {job.queue}; use one of {', '.join(self.shares)}")
        if share.children:
            raise InputError(
                f"job {job.name}: queue {job.queue} has child queues: use a leaf of it, such as {share.children[0].queue.name}"
            )

    def adjust_capacity(self, node: Node, sign: int) -> None:
        """Add (`sign` 1) or subtract (`sign` -1) a node's resources from the total capacity."""
        for name, amount in [*node.amounts.items(), (GPU, node.gpus * 1_000)]:
            self.capacity[name] = self.capacity.get(name, 0) + sign * amount

    def charge(self, queue: str, shape: TaskShape, tasks: int) -> None:
        """Add the resources of `tasks` tasks with the requirements `shape` to the usage of a job queue and its ancestors.

        A negative number subtracts.
        """
        for share in self.ancestry(queue):
            for name, amount in shape.totals:
                share.used[name] = share.used.get(name, 0) + tasks * amount
                assert share.used[name] >= 0

    def ancestry(self, queue: str) -> list[QueueShare]:
        """Return the queue followed by its ancestors."""
        ancestry = []
        at: QueueShare | None = self.shares[queue]
        while at is not None:
            ancestry.append(at)
            at = at.parent
        return ancestry

    @staticmethod
    def within_guarantee(share: QueueShare, shape: TaskShape, times: int) -> bool:
        """Return whether the job queue `share` stays within its guaranteed resources after `times` more tasks that need `shape`.

        The result is False if such a task uses none of the guaranteed resources, because the guarantee then does not cover it.
        """
        quota = share.queue.guaranteed
        return any(name in quota for name, _ in shape.totals) and share.within(quota, shape, times)

    def over_limit(self, queue: str, shape: TaskShape, times: int) -> QueueShare | None:
        """Return the job queue, or its nearest ancestor, whose resource limit `times` more tasks would exceed, or None.

        `shape` holds the requirements of each task.
        """
        return next((share for share in self.ancestry(queue) if not share.within(share.queue.limit, shape, times)), None)

    def guaranteed(self, queue: str, shape: TaskShape, times: int = 1) -> bool:
        """Return whether the queue or an ancestor stays within its guaranteed resources after `times` more tasks.

        `shape` is the requirements of each task. A negative `times` means that many fewer tasks.
        """
        return any(self.within_guarantee(share, shape, times) for share in self.ancestry(queue))

    def next(self, heads: Mapping[str, TaskShape]) -> str:
        """Return the name of the queue whose job is scheduled next, by dominant resource fairness.

        `heads` maps each queue with pending jobs to the task requirements of its first job.
        """
        assert heads, "at least one queue must have a pending job"
        if len(heads) == 1:
            return next(iter(heads))
        reach: dict[str, list[TaskShape]] = {}
        for name, shape in heads.items():
            for share in self.ancestry(name):
                reach.setdefault(share.queue.name, []).append(shape)
        level: Collection[QueueShare] = self.roots
        while True:
            chosen = min((share for share in level if share.queue.name in reach), key=lambda share: self._key(share, reach))
            if not chosen.children:
                return chosen.queue.name
            level = chosen.children

    def _key(self, share: QueueShare, reach: Mapping[str, Sequence[TaskShape]]) -> tuple[bool, float, int]:
        within_guarantee = any(self.within_guarantee(share, shape, 1) for shape in reach[share.queue.name])
        return not within_guarantee, share.dominant_share(self.capacity), share.order
