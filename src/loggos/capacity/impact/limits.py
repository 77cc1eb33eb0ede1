"""Compares what services would use in a scenario with what its nodes and replicas can take. Each comparison is a `Limit`.

`load` is a multiple of today's busy load. All use of CPU is taken to grow in proportion to it, and all services to peak at the
same time. A service's *headroom* has its busy rate of requests, and the rate that a replica is known to take.

This is a part of the what-if engine, which predicts the outcome of a *scenario*, such as a lost node or more load. The *busy
load* is the load at busy times. A node *offers* CPU and memory to the replicas, each of which *reserves* a part. Values in
`milli` are thousandths of a core. A service that `has_one_worker`, such as a database, does all its work on its primary.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from math import ceil, inf

from msgspec.structs import replace

from loggos.capacity.impact.inputs import ClusterState, Use
from loggos.capacity.impact.results import Limit
from loggos.capacity.impact.services import Replicas
from loggos.fleet.specs.workloads import Signal, WorkloadSpec
from loggos.fleet.state.table_rows import FleetNode


def autoscaled(state: ClusterState, spec: WorkloadSpec, replicas: int, load: float) -> int:
    """Return the replicas that a service's autoscaler would give it at `load`. The result is never below `replicas`."""
    rule = spec.autoscale
    if rule is None:
        return replicas
    use = state.use.get(spec.name, Use(0))
    headroom = state.headrooms.get(spec.name)
    # By default, the replicas grow in proportion to the load. That applies to signals whose value cannot be predicted, such as a
    # consumer group's lag.
    wanted: float = load * use.replicas
    if rule.signal is Signal.OBJECTIVE and headroom is not None:
        wanted = headroom.replicas_for(min(load * headroom.load_per_s, headroom.shared_per_s or inf)) or wanted
    elif rule.signal in (Signal.CPU, Signal.REQUESTS):
        wanted = load * (use.cpu_milli if rule.signal is Signal.CPU else use.in_flight) / rule.target
    allowed = min(ceil(round(wanted, 6)), rule.replicas_max)  # Rounding first keeps a floating-point error from adding a replica.
    return max(allowed, replicas)


def node_limits(state: ClusterState, nodes: Sequence[FleetNode], services: Mapping[str, Replicas], load: float) -> list[Limit]:
    """Return the limits of the nodes: the total reservations, the total use, and the use of the node that is fullest.

    Each is given for CPU and for memory. Limits of which nothing is used are left out.
    """
    if not nodes:
        return []
    cpu: dict[int, float] = dict.fromkeys((node.node for node in nodes), 0.0)  # thousandths of a core, by node
    memory = dict(cpu)  # MiB, by node
    reserved: Counter[str] = Counter()
    all_milli = state.batch.cpu_milli
    for name, replicas in services.items():
        resources = replicas.spec.resources
        use = state.use.get(name, Use(0))
        # The number of replicas that share the service's CPU use.
        sharing = min(len(replicas.running), 1) if replicas.has_one_worker else len(replicas.running)
        replica_milli = min(load * use.cpu_milli / max(sharing, 1), resources.cpu_limit_milli or inf)
        all_milli += sharing * replica_milli
        primary = next((task for task in replicas.kept if task.is_primary and replicas.has_one_worker), None)
        for task in replicas.running:
            reserved.update(cpu=resources.cpu_milli, memory=resources.memory_mib)
            # A surviving primary has all of the CPU use. If it is lost, any replica may succeed it, so each node is charged.
            if primary in (None, task):
                cpu[task.node] += replica_milli
            memory[task.node] += use.memory_mib
    cores = sum(node.offer.cpu_milli for node in nodes) / 1000
    memory_mib = sum(node.offer.memory_mib for node in nodes)
    limits = [
        Limit("reserved CPU", reserved["cpu"] / 1000, cores, "cores", grows=False),
        Limit("reserved memory", reserved["memory"], memory_mib, "MiB", grows=False),
    ]
    # With one node and no batch tasks, the total would only repeat that node's own limit.
    if len(nodes) > 1 or state.batch.cpu_milli:
        limits.append(_cpu_limit("all nodes", all_milli, nodes, state))
    if state.batch.memory_mib:
        limits.append(_memory_limit("all nodes", sum(memory.values()) + state.batch.memory_mib, nodes, state))
    by_cpu = (_cpu_limit(f"node {node.node}", cpu[node.node], [node], state) for node in nodes)
    by_memory = (_memory_limit(f"node {node.node}", memory[node.node], [node], state) for node in nodes)
    limits += [max(by_cpu, key=lambda limit: limit.share), max(by_memory, key=lambda limit: limit.share)]
    return [limit for limit in limits if limit.used]


def _cpu_limit(owner: str, used_milli: float, nodes: Sequence[FleetNode], state: ClusterState) -> Limit:
    """Return the CPU limit of `nodes`, less what programs outside Loggos take. `owner` names those nodes, as in "node 2"."""
    taken_milli = sum(state.taken.get(node.node, Use(0)).cpu_milli for node in nodes)
    left_milli = sum(node.offer.cpu_milli for node in nodes) - taken_milli
    name = f"CPU of {owner}"
    if taken_milli:
        name += f" (less {taken_milli / 1000:.2f} cores that are used outside Loggos)"
    return Limit(name, used_milli / 1000, left_milli / 1000, "cores")


def _memory_limit(owner: str, used_mib: float, nodes: Sequence[FleetNode], state: ClusterState) -> Limit:
    """Return the memory limit of `nodes`, like `_cpu_limit`. The use of memory is taken not to grow with the load."""
    taken_mib = sum(state.taken.get(node.node, Use(0)).memory_mib for node in nodes)
    left_mib = sum(node.offer.memory_mib for node in nodes) - taken_mib
    name = f"memory of {owner}"
    if taken_mib:
        name += f" (less {taken_mib:,.0f} MiB that are used outside Loggos)"
    return Limit(name, used_mib, left_mib, "MiB", grows=False)


def service_limits(state: ClusterState, replicas: Replicas, load: float) -> Iterator[Limit]:
    """Yield a service's own limits: the rate that its replicas take, the rate of what they share, and its `cpu_limit`."""
    name = replicas.spec.name
    headroom = state.headrooms.get(name)
    use = state.use.get(name)
    if headroom is not None and headroom.replica_per_s and headroom.load_per_s:
        load_per_s = load * headroom.load_per_s
        # A lower bound is no limit, since a replica may take more. The limit of a shared backend is reported separately below.
        if not headroom.is_lower_bound:
            capacity = replace(headroom, shared_per_s=None).capacity_of(replicas.serving) or 0.0
            yield Limit(f"replicas of {name}", load_per_s, capacity, "requests/s", workload=name)
        if headroom.shared_per_s:
            shared = f"{headroom.shared or 'resource'} that the replicas of {name} share"
            yield Limit(shared, load_per_s, headroom.shared_per_s, "requests/s", workload=name)
    quota = replicas.spec.resources.cpu_limit_milli
    if use is not None and use.cpu_milli and quota:
        # The use of a service with one worker includes its standbys, so it may exceed one replica's quota without any throttling.
        most = max(quota, use.cpu_milli) if replicas.has_one_worker else replicas.serving * quota
        yield Limit(f"cpu_limit of {name}", load * use.cpu_milli / 1000, most / 1000, "cores", workload=name)


def by_urgency(limits: Sequence[Limit]) -> list[Limit]:
    """Sort limits: first the exceeded ones, then those that grow with the load, then the rest. Fuller ones come first."""
    return sorted(limits, key=lambda limit: (limit.share <= 1, not limit.grows, -limit.share))
