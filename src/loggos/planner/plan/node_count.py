"""Computes how many nodes of one type meet every requirement: latency, memory, disk, network, failures and availability.

Each resource needs a minimum number of working nodes, and the largest of these is the binding constraint. Nodes are then added
until that number remains after every tolerated failure, every replica has its own node, and the availability objective is met.
More load, a stricter objective or more failures never reduce the count.
"""

from __future__ import annotations

from math import ceil, inf, isnan
from typing import Final, NamedTuple

from loggos.base.limits import PLANNER_MEMBERS_MAX
from loggos.planner.plan import capacity
from loggos.planner.plan.fault_tolerance import KOfN, joint_availability, min_total
from loggos.planner.plan.formatting import format_number
from loggos.planner.plan.intent import Intent, NodeType
from loggos.planner.plan.quorum import QuorumGroup
from loggos.planner.plan.scenarios import LoadScenario

MB_PER_GB: Final = 1024.0  # of memory
ROUNDING_TOLERANCE: Final = 1e-9  # the relative floating-point error to ignore when rounding up


class Requirement(NamedTuple):
    """One constraint on a cluster's size: `what` (such as "memory") needs `alive` nodes, and `why` explains the calculation."""

    what: str
    alive: int
    why: str


class NodeCount(NamedTuple):
    """The result of sizing a cluster of one machine type for the low, middle or high load estimate: `nodes`, including spares.

    `alive` of them must be working to serve the load, and `availability` is the fraction of time during which they are and all
    quorums are up. `requirements` gives the nodes that each resource needs, and `steps` explains each addition of spares.
    """

    kind: NodeType
    scenario: str
    nodes: int
    alive: int
    availability: float
    requirements: tuple[Requirement, ...]
    steps: tuple[Requirement, ...]

    @property
    def binding(self) -> Requirement:
        """The bottleneck: the requirement (load, memory, disk or network) that needs the most nodes."""
        return max(self.requirements, key=lambda requirement: requirement.alive)


class InfeasibleType(NamedTuple):
    """The reason why no number of nodes of one machine type can serve a load scenario.

    If even an idle node misses the latency objective, `zero_load_ms` is that node's latency.
    """

    kind: NodeType
    scenario: str
    why: str
    zero_load_ms: float | None = None


def round_up(amount: float) -> int:
    """Round up to a whole number of at least 1, ignoring floating-point error."""
    return max(1, ceil(amount * (1 - ROUNDING_TOLERANCE)))


def resource_requirements(
    intent: Intent, kind: NodeType, scenario: LoadScenario, groups: dict[str, QuorumGroup]
) -> list[Requirement] | InfeasibleType:
    """Return how many working nodes of the type `kind` are needed for request load, memory, disk and network, one entry each.

    If no number of nodes can serve the load, the result is the reason instead.
    """
    try:
        model = capacity.model(intent.demand, kind, intent.objective, intent.utilisation_max, scenario.level)
    except capacity.UnreachableLatencyError as error:
        return InfeasibleType(kind, scenario.name, str(error), error.zero_load_ms)
    alive = model.nodes_needed(scenario.per_s)
    if alive is None:
        return InfeasibleType(kind, scenario.name, describe_overload(model, scenario))
    load_per_node = model.max_load(alive) / alive
    objective = f"{intent.objective.words} within {intent.objective.latency_ms:g} ms and {100 * intent.utilisation_max:g} % busy"
    if isnan(model.latency_ms(scenario.per_s, alive)):
        objective = f"{100 * intent.utilisation_max:g} % busy at most; a scalability law over nodes does not model latency"
    why = f"{format_number(scenario.per_s)} requests/s at {format_number(load_per_node)} per node ({objective})"
    found = [Requirement("load", alive, why)]
    found += memory_requirements(intent, kind, scenario, groups)
    found += disk_requirements(intent, kind, scenario, groups)
    return found + network_requirements(intent, kind, scenario, groups)


def describe_overload(model: capacity.CapacityModel, scenario: LoadScenario) -> str:
    """Return a message that a load exceeds the cluster's peak throughput, which adding nodes cannot raise."""
    assert isinstance(model, capacity.ClusterUslModel), "other models carry twice as much with twice the nodes"
    best = model.best_node_count()
    valid_range = ""
    if model.valid_up_to < inf:
        valid_range = f", within its valid range (up to {model.valid_up_to:g} nodes, twice what was measured)"
    return (
        f"{format_number(scenario.per_s)} requests/s exceed the peak of the scalability law{valid_range}:"
        f" {format_number(model.max_load(best))} on {best} nodes; split the load over independent"
        " clusters, lower alpha and beta, or measure with more nodes"
    )


def memory_requirements(
    intent: Intent, kind: NodeType, scenario: LoadScenario, groups: dict[str, QuorumGroup]
) -> list[Requirement]:
    """Return how many nodes of the type `kind` are needed to hold the cached data and the requests in progress in memory.

    The result is a list with one requirement, or empty if they need no memory. Each request is assumed to take as long as the
    latency objective allows.
    """
    in_flight_gb = scenario.per_s * intent.objective.latency_ms / 1000 * intent.demand.memory_mb_per_request / MB_PER_GB
    held_gb = 0.0
    if intent.data is not None:
        held_gb = scenario.data_gb * groups["data"].total * intent.data.memory_share
    free = kind.memory_gb * intent.utilisation_max - intent.demand.memory_base_gb
    assert free > 0, "the intent was checked"
    if in_flight_gb + held_gb == 0:
        return []
    why = (
        f"{format_number(in_flight_gb)} GB of requests in flight, {format_number(held_gb)} GB of data in memory,"
        f" {format_number(free)} GB free per node"
    )
    return [Requirement("memory", round_up((in_flight_gb + held_gb) / free), why)]


def disk_requirements(
    intent: Intent, kind: NodeType, scenario: LoadScenario, groups: dict[str, QuorumGroup]
) -> list[Requirement]:
    """Return how many nodes are needed for the disk space of all replicas, and how many for their write throughput."""
    stored_gb = 0.0
    written_mb_per_s = 0.0
    fill = 0.75
    if intent.data is not None:
        stored_gb += scenario.data_gb * groups["data"].total
        written_mb_per_s += scenario.per_s * intent.load.write_share * intent.load.request_kb / 1000 * groups["data"].total
        fill = intent.data.fill_max
    if intent.streams is not None:
        stream_mb_per_s = scenario.produce_mb_per_s * groups["streams"].total
        stored_gb += stream_mb_per_s * intent.streams.retention_hours * 3.6  # 1 MB/s is 3.6 GB per hour
        written_mb_per_s += stream_mb_per_s
    found = []
    if stored_gb and kind.disk_gb:
        why = (
            f"{format_number(stored_gb)} GB with all replicas on disks of {format_number(kind.disk_gb)} GB,"
            f" filled to {100 * fill:g} %"
        )
        found.append(Requirement("disk", round_up(stored_gb / (kind.disk_gb * fill)), why))
    if written_mb_per_s and kind.disk_mb_per_s:
        why = (
            f"{format_number(written_mb_per_s)} MB/s written by all replicas on disks of {format_number(kind.disk_mb_per_s)} MB/s"
        )
        found.append(Requirement("disk writes", round_up(written_mb_per_s / (kind.disk_mb_per_s * intent.utilisation_max)), why))
    return found


def network_requirements(
    intent: Intent, kind: NodeType, scenario: LoadScenario, groups: dict[str, QuorumGroup]
) -> list[Requirement]:
    """Return how many nodes are needed for client and replication traffic, in whichever direction (in or out) has more of it."""
    if not kind.network_mb_per_s:
        return []
    inward = scenario.per_s * intent.load.request_kb / 1000
    outward = scenario.per_s * intent.load.response_kb / 1000
    replication_mb_per_s = 0.0
    if intent.data is not None:
        replication_mb_per_s += inward * intent.load.write_share * (groups["data"].total - 1)
    if intent.streams is not None:
        replication_mb_per_s += scenario.produce_mb_per_s * (groups["streams"].total - 1)
        inward = inward + scenario.produce_mb_per_s
        outward = outward + scenario.consume_mb_per_s
    busier = max(inward, outward) + replication_mb_per_s
    why = f"{format_number(busier)} MB/s one way, {format_number(replication_mb_per_s)} of it for replication, over"
    why += f" {format_number(kind.network_mb_per_s)} MB/s per node"
    return [Requirement("network", round_up(busier / (kind.network_mb_per_s * intent.utilisation_max)), why)]


def count_nodes(
    intent: Intent, kind: NodeType, scenario: LoadScenario, groups: dict[str, QuorumGroup]
) -> NodeCount | InfeasibleType:
    """Return the fewest nodes of the type `kind`, including spares, that meet all objectives under one load scenario.

    If no number does, the result is the reason instead.
    """
    requirements = resource_requirements(intent, kind, scenario, groups)
    if isinstance(requirements, InfeasibleType):
        return requirements
    alive = max(requirement.alive for requirement in requirements)
    total = min_total(alive, intent.site, intent.survive)
    if total is None:
        return InfeasibleType(kind, scenario.name, "no node would remain after the tolerated failures")
    steps = [Requirement("losses", total, f"{alive} of them remain after every tolerated failure")]
    for key, group in groups.items():
        if group.total > total:
            total = group.total
            steps.append(Requirement(key, total, f"each of {group.total} {member_noun(key)} needs its own node"))
    nodes = nodes_for_availability(intent, total, alive, groups)
    if nodes is None:
        ceiling = availability(intent, PLANNER_MEMBERS_MAX, alive, groups)
        why = f"enough nodes are up for {ceiling:.7g} of the time at most, but the objective is {intent.objective.availability:g}"
        return InfeasibleType(kind, scenario.name, f"{why}: add zones or more reliable ones, or relax the availability")
    if nodes > total:
        text = f"so that {alive} of them are up for {intent.objective.availability:g} of the time"
        steps.append(Requirement("availability", nodes, text))
    model = capacity.model(intent.demand, kind, intent.objective, intent.utilisation_max, scenario.level)
    if isinstance(model, capacity.ClusterUslModel) and nodes > model.best_node_count():
        text = f"{nodes} nodes would be needed including spares, but more than {model.best_node_count()} serve less"
        return InfeasibleType(kind, scenario.name, f"{text}, or were not measured: split the load over independent clusters")
    if kind.most is not None and nodes > kind.most:
        return InfeasibleType(kind, scenario.name, f"{nodes} nodes are needed, but only {kind.most} are available")
    up_share = availability(intent, nodes, alive, groups)
    return NodeCount(kind, scenario.name, nodes, alive, up_share, tuple(requirements), tuple(steps))


def member_noun(key: str) -> str:
    """Return what messages call the members of the quorum named `key`: "voters" for the consensus group, or else "replicas"."""
    return "voters" if key == "voters" else "replicas"


def availability(intent: Intent, nodes: int, alive: int, groups: dict[str, QuorumGroup]) -> float:
    """Return the fraction of time during which at least `alive` of `nodes` nodes are up, and so is every quorum in `groups`."""
    return joint_availability([KOfN(alive, nodes), *(group.k_of_n for group in groups.values())], intent.site)


def nodes_for_availability(intent: Intent, least: int, alive: int, groups: dict[str, QuorumGroup]) -> int | None:
    """Return the fewest nodes, at least `least`, of which `alive` are up often enough to meet the availability objective.

    Returns None if no number is enough.
    """
    asked = intent.objective.availability
    if availability(intent, least, alive, groups) >= asked:
        return least
    nodes_max = max(PLANNER_MEMBERS_MAX, 2 * least)
    low = least
    high = least + 1
    while availability(intent, high, alive, groups) < asked:
        if high >= nodes_max:
            return None
        step = 2 * (high - low)
        low = high
        high = min(nodes_max, high + step)
    while high - low > 1:
        middle = (low + high) // 2
        if availability(intent, middle, alive, groups) >= asked:
            high = middle
        else:
            low = middle
    return high
