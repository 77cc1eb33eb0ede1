"""Whether a task fits a node and its queue. A task holds its room from PLACED until it has ENDED (F7)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from loggos.fleet.rules.constraints import is_open_to
from loggos.fleet.specs.bounds import NODE_TASKS_MAX
from loggos.fleet.specs.workloads import DEFAULT_QUEUE, QueueSpec, WorkloadSpec
from loggos.fleet.state.holdings import Held, amounts_of
from loggos.fleet.state.table_rows import FleetNode, Run, Task
from loggos.fleet.state.tables import FleetTables


class Room:
    """The room that is left while the tables do not change, optionally as if the tasks `without` had ended."""

    def __init__(self, tables: FleetTables, without: Iterable[Task] = ()) -> None:
        self._tables = tables
        self._without = [task for task in without if task.holds_room]
        self._nodes: dict[int, Held] = {}
        self._queues: dict[str, Counter[str]] = {}

    def obstacle(self, spec: WorkloadSpec, node: FleetNode, devices: tuple[int, ...] | None = None) -> str:
        """Return why a task does not fit the node, or "" if it does. With `devices`, it must get exactly these GPUs."""
        use = self._use_of_node(node.node)
        offer = node.offer
        needed = amounts_of(spec)
        for name, offered in ("cpu_milli", offer.cpu_milli), ("memory_mib", offer.memory_mib), ("gpu_milli", 1000 * offer.gpus):
            if needed[name] and use.amounts[name] + needed[name] > offered:
                return f"node {node.node} has {max(offered - use.amounts[name], 0)} {name} free, and it needs {needed[name]}"
        if use.tasks >= NODE_TASKS_MAX:
            return f"node {node.node} has {NODE_TASKS_MAX} tasks, which is the limit"
        if spec.port and spec.port in use.ports:
            return f"port {spec.port} is taken on node {node.node}"
        if devices is not None:
            free = {device for device in range(offer.gpus) if not use.devices[device]}
            if not len(devices) == len(free.intersection(devices)) == spec.resources.gpus:
                return f"it needs {spec.resources.gpus} of the free GPUs {sorted(free)} of node {node.node}"
        for queue in self._limited_queues(spec.queue):
            used = self._use_of_queue(queue.name)
            for name, limit in queue.limit:
                if needed[name] and used[name] + needed[name] > limit:
                    return f"the queue {queue.name} uses {used[name]} of its limit of {limit} {name}, and it needs {needed[name]}"
        return ""

    def take(self, spec: WorkloadSpec, node: FleetNode, devices: tuple[int, ...]) -> None:
        """Count a task that is about to be placed."""
        self._use_of_node(node.node).add(spec, devices)
        for queue in self._limited_queues(spec.queue):
            self._use_of_queue(queue.name).update(amounts_of(spec))

    def take_up_to(self, count: int, spec: WorkloadSpec, nodes: Iterable[FleetNode]) -> int:
        """Count as many of `count` tasks as fit these nodes, and return how many those are."""
        taken = 0
        for node in nodes:
            while taken < count and not self.obstacle(spec, node):
                self.take(spec, node, ())
                taken += 1
        return taken

    def _use_of_node(self, node: int) -> Held:
        if node not in self._nodes:
            use = self._nodes[node] = self._tables.holders_by_node.held(node).copy()
            for task in self._without:
                if task.node == node:
                    use.add(self._tables.spec_of(task), task.devices, -1)
        return self._nodes[node]

    def _limited_queues(self, name: str) -> Iterator[QueueSpec]:
        """Yield those of a queue and its ancestors that have a limit."""
        queue = self._tables.queues.get(name or DEFAULT_QUEUE)
        while queue is not None:
            if queue.limit:
                yield queue
            queue = self._tables.queues.get(queue.parent)

    def _use_of_queue(self, name: str) -> Counter[str]:
        """Return what the tasks of a queue with a limit hold, with those of its descendants."""
        if name not in self._queues:
            tables = self._tables
            used = self._queues[name] = Counter()
            for member in tables.queues:
                if any(up.name == name for up in self._limited_queues(member.name)):
                    used.update(tables.holders_by_node.held(member.name).amounts)
                    for ignored in map(tables.spec_of, self._without):
                        if (ignored.queue or DEFAULT_QUEUE) == member.name:
                            used.subtract(amounts_of(ignored))
        return self._queues[name]


def can_restart_gang(tables: FleetTables, run: Run, avoided: Collection[int] = ()) -> bool:
    """Return whether all tasks of a gang would fit the open nodes but `avoided`, once its present tasks had ended."""
    spec = tables.spec_of(run)
    room = Room(tables, map(tables.tasks.__getitem__, tables.tasks_by_run.of(run.id)))
    nodes = (node for node in tables.nodes if is_open_to(node, spec) and node.node not in avoided)
    return room.take_up_to(spec.count, spec, nodes) == spec.count
