"""Fleet tables that a test edits by hand, and to which it applies the commands of scheduling rounds."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from loggos.fleet.placement.decide import decide
from loggos.fleet.placement.tables import Tables
from loggos.fleet.specs.workloads import Kind, Resources, Timing, WorkloadSpec
from loggos.fleet.state.commands import Evict, Explain, Place
from loggos.fleet.state.table_rows import FleetNode, NodeOffer, Revision, Task, TaskState


class Board:
    """Nodes of `cpus` CPUs and 4 GiB each, numbered from 1."""

    def __init__(self, *cpus, queues=()):
        self.nodes = {}
        self.tasks = {}
        self.revisions = {}
        self.queues = queues
        self.now_ms = 0
        for node, count in enumerate(cpus, 1):
            self.node(node, count)

    def node(self, node, cpus, is_live=True, is_draining=False, **offer):
        self.nodes[node] = FleetNode(node, 10 + node, NodeOffer("host", int(cpus * 1000), 4096, **offer), is_live, 0, is_draining)

    def add(self, name, count=1, cpus=1, kind=Kind.SERVICE, revision=1, wanted_node=0, gpus=0, run_ms=0, **fields):
        """Add pending tasks, and return their ids."""
        resources = Resources(int(cpus * 1000), 64, 10, gpus=gpus)
        spec = WorkloadSpec(name, kind, ("true",), resources, Timing(1, 1, 1, 1, 1, run_ms), count, **fields)
        self.revisions[name, revision] = Revision(name, revision, spec)
        ids = list(range(len(self.tasks) + 1, len(self.tasks) + 1 + count))
        self.tasks.update({one: Task(one, name, revision, 1, wanted_node=wanted_node) for one in ids})
        return ids

    def batch(self, name, count=1, cpus=1, **fields):
        return self.add(name, count, cpus, Kind.TASK, **fields)

    def set(self, task, state, **fields):
        old = self.tasks[task]
        self.tasks[task] = replace(old, state=state, term=old.term + 1, since_ms=self.now_ms, **fields)

    def end(self, *tasks):
        for task in tasks:
            self.set(task, TaskState.ENDED)

    def tables(self):
        tasks = tuple(task for task in self.tasks.values() if task.state is not TaskState.ENDED)
        return Tables(tuple(self.nodes.values()), tasks, tuple(self.revisions.values()), self.queues)

    def round(self):
        """Run a round, apply its commands, check that no node is overbooked by them, and return them."""
        self.now_ms += 1000
        commands = decide(self.tables(), self.now_ms, 1, 11)
        for command in commands:
            if isinstance(command, Place):
                for one in command.assignments:
                    assert self.tasks[one.task].state is TaskState.PENDING
                    self.set(one.task, TaskState.RUNNING, node=one.node, reason=one.reason, devices=one.devices, is_ready=True)
                    assert self.cpu_held(one.node) <= self.nodes[one.node].offer.cpu_milli
            elif isinstance(command, Evict):
                assert self.tasks[command.task].state is TaskState.RUNNING
                self.set(command.task, TaskState.STOPPING, reason=command.reason)
            elif isinstance(command, Explain):
                self.tasks[command.task] = replace(
                    self.tasks[command.task], reason=command.reason, is_promised=command.is_promised
                )
        return commands

    def cpu_held(self, node):
        held = [task for task in self.tasks.values() if task.node == node and task.state is not TaskState.ENDED]
        return sum(self.revisions[task.workload, task.revision].spec.resources.cpu_milli for task in held)

    def ids(self, name, state=TaskState.RUNNING):
        return [task.id for task in self.tasks.values() if task.workload == name and task.state is state]

    def where(self, name):
        """Return the number of a workload's running tasks by node."""
        return dict(Counter(self.tasks[task].node for task in self.ids(name)))
