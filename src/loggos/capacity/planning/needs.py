"""Works out what the services will need, and asks the scheduler until when that fits without any one node.

A service that scales itself gets the replicas that its rule would give it. Another routed service gets more replicas where its
headroom shows that it needs them. A replica that uses more CPU or memory than it reserves is taken to need a reservation of that
size. All services are taken to peak at the same time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping
from math import ceil
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.capacity.planning.growth import Growth
from loggos.capacity.planning.peaks import Hourly, hourly_means
from loggos.capacity.planning.usage import Points, services_of
from loggos.capacity.planning.usage import replica_counts as replica_counts
from loggos.fleet.history.series import Key
from loggos.fleet.placement.node_loss import NodeLoss, fit_without_each_node
from loggos.fleet.placement.tables import Tables
from loggos.fleet.specs.bounds import COUNT_MAX
from loggos.fleet.specs.workloads import Signal, WorkloadSpec
from loggos.fleet.state.headroom import Headroom
from loggos.fleet.state.table_rows import TaskState
from loggos.planner.types import Floats

MIB: Final = 1 << 20
# The metric from which a service's replicas follow. A lag says nothing about the work that will come, so the count stands in.
SCALED_BY: Final = {
    Signal.CPU: "cpu",
    Signal.REQUESTS: "in_flight",
    Signal.LAG: "replicas",
    Signal.BACKLOG: "replicas",
    Signal.OBJECTIVE: "replicas",
}

Growths = Mapping[str, Mapping[str, Growth]]  # by service and metric; a metric without history is absent


class Need(NamedTuple):
    """The replicas of a service, and what each reserves."""

    replicas: int
    cpu_milli: int
    memory_mib: int


def service_use(history: Points, spec: WorkloadSpec) -> dict[str, Hourly]:
    """Return the hourly series on which a service's needs depend. Its "memory" is that of one replica."""

    def hours(metric: str) -> Hourly:
        return hourly_means(history.get(Key("service", spec.name, metric), ()))

    replicas = hours("replicas")
    memory = {time_s: used / replicas[time_s] for time_s, used in hours("memory").items() if replicas.get(time_s, 0) > 0.9}
    use = {"cpu": hours("cpu"), "memory": memory}
    requests = hours("requests") if spec.routes else None
    if requests:
        use["requests"] = requests
    if spec.autoscale is not None:
        use[SCALED_BY[spec.autoscale.signal]] = hours(SCALED_BY[spec.autoscale.signal])
    return use


def need_of(spec: WorkloadSpec, replicas: int, use: Mapping[str, float], headroom: Headroom | None = None) -> Need:
    """Return what a service that has `replicas` today needs for a given use."""
    rule = spec.autoscale
    wanted = _replicas_by_load(spec, headroom, use.get("requests"))
    demand = None if rule is None else use.get(SCALED_BY[rule.signal])
    if wanted and rule is None:
        replicas = max(replicas, wanted)
    elif wanted and rule is not None and rule.signal is Signal.OBJECTIVE:
        replicas = min(max(wanted, rule.replicas_min), rule.replicas_max)
    elif rule is not None and demand is not None:
        per_replica = {Signal.CPU: rule.target / 1000, Signal.REQUESTS: rule.target}.get(rule.signal, 1)
        replicas = min(max(ceil(round(demand / per_replica, 6)), rule.replicas_min), rule.replicas_max)
    cpu_milli = ceil(1000 * use.get("cpu", 0) / max(replicas, 1))
    memory_mib = ceil(use.get("memory", 0) / MIB)
    return Need(replicas, max(cpu_milli, spec.resources.cpu_milli), max(memory_mib, spec.resources.memory_mib))


def _replicas_by_load(spec: WorkloadSpec, headroom: Headroom | None, load_per_s: float | None) -> int | None:
    """Return the replicas that a load is known to need. Beyond a shared bottleneck, they are those that reach it."""
    if headroom is None or load_per_s is None or headroom.is_lower_bound or not can_add_replicas(spec):
        return None
    wanted = headroom.replicas_for(min(load_per_s, headroom.shared_per_s or load_per_s))
    return wanted and min(wanted, COUNT_MAX)


def can_add_replicas(spec: WorkloadSpec) -> bool:
    """Return whether a service can take more load by a higher count."""
    return not (spec.is_exclusive or spec.is_on_every_node or spec.volumes)


def fit_of(tables: Tables, needs: Mapping[str, Need]) -> list[NodeLoss]:
    """Return whether these needs fit, with all nodes and without each. Replicas whose reservation grows are placed again."""
    revisions = []
    resized = set()
    for revision in tables.revisions:
        if (need := needs.get(revision.workload)) is not None:
            resources = replace(revision.spec.resources, cpu_milli=need.cpu_milli, memory_mib=need.memory_mib)
            if resources != revision.spec.resources:
                resized.add(revision.workload)
                revision = replace(revision, spec=replace(revision.spec, resources=resources))
        revisions.append(revision)
    tasks = tuple(
        replace(task, state=TaskState.PENDING, node=0, devices=()) if task.workload in resized and task.is_active else task
        for task in tables.tasks
    )
    replicas = {name: need.replicas for name, need in needs.items()}
    return fit_without_each_node(replace(tables, tasks=tasks, revisions=tuple(revisions)), replicas)


class FutureNeeds:
    """The needs of the services in `tables` on each day, if each follows the `curve` of its forecast, such as the median."""

    def __init__(
        self, tables: Tables, growths: Growths, curve: Callable[[Growth], Floats], headrooms: Mapping[str, Headroom] | None = None
    ) -> None:
        self._headrooms = headrooms or {}
        self._tables = tables
        self._services = services_of(tables)
        self._replicas = replica_counts(tables)
        self._curves = {name: {metric: curve(one) for metric, one in own.items()} for name, own in growths.items()}

    def on(self, day: int) -> dict[str, Need]:
        """Return each service's need `day` days from today."""
        uses = {name: {metric: float(own[day]) for metric, own in curves.items()} for name, curves in self._curves.items()}
        return {
            name: need_of(spec, self._replicas[name], uses[name], self._headrooms.get(name))
            for name, spec in self._services.items()
        }

    def failures_on(self, day: int) -> list[NodeLoss]:
        """Return the losses of a node that the fleet could not absorb `day` days from today."""
        return [loss for loss in fit_of(self._tables, self.on(day)) if not loss.fits]

    def first_failure(self, days: int) -> int | None:
        """Return the first of the next `days` on which some loss cannot be absorbed. Needs only grow, so it bisects."""
        if not self.failures_on(days - 1):
            return None
        return bisect_left(range(days - 1), True, key=lambda day: bool(self.failures_on(day)))
