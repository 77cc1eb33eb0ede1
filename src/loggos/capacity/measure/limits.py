"""Concludes from the use of CPU what limits a replica, and at which load a service that it uses saturates. It does no I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from loggos.fleet.state.table_rows import Task
    from loggos.fleet.state.tables import FleetTables

FULL_SHARE: Final = 0.85  # of a limit or of a machine, from which it counts as reached
BUSY_CORES: Final = 0.7  # a replica that saturates with less is mostly waiting
GROWTH_MIN: Final = 0.05  # of what a used service can have; less would be extrapolated more than twentyfold
LIVE_GROWTH_MIN: Final = 0.2  # the same without an idle reading, so that the service's idle use hardly matters
SHARED_RATIO: Final = 1.2  # a used service that saturates below this multiple of one replica's throughput is the limit
COMPARED_REQUESTS_MIN: Final = 15  # of the visitors; with fewer, the replicas' idle CPU dominates
COST_RATIO: Final = 3.0  # a light load alone can double the CPU per request, because the caches are cold


class CpuUse(NamedTuple):
    """The mean cores of each task, and the busy share of each node's machine."""

    cores: dict[int, float]
    busy: dict[int, float]


class Shared(NamedTuple):
    """A used service, and the load of all replicas at which it saturates."""

    per_s: float
    name: str


def used_services(tables: FleetTables, service: str) -> list[str]:
    """Return the services that a service uses, directly or through others, the nearest first."""
    names = [service]
    for name in names:  # The list grows while it is read, until no further service is found.
        row = tables.workloads.get(name)
        names += [used for used in (tables.spec_of(row).uses if row else ()) if used not in names]
    return names[1:]


def shared_by_cpu(tables: FleetTables, service: str, idle: CpuUse | None, loaded: CpuUse, added_per_s: float) -> Iterator[Shared]:
    """Yield the used services whose CPU grew with `added_per_s` more requests, each with the added load that it could take.

    A service with a primary is as large as its busiest replica. Without `idle`, all of the CPU is put down to the requests.
    """
    for name in used_services(tables, service):
        tasks = [task for task in tables.open_tasks_of(name) if task.id in loaded.cores and task.node in tables.nodes]
        if tasks and tables.spec_of(tasks[0]).primary:
            tasks = [max(tasks, key=lambda task: loaded.cores[task.id])]
        before = sum(idle.cores.get(task.id, 0.0) for task in tasks) if idle else 0.0
        after = sum(loaded.cores[task.id] for task in tasks)
        most = max(sum(_cores_max(tables, task) for task in tasks), after)
        if after and after >= FULL_SHARE * most:  # also if it was busy before
            yield Shared(added_per_s * most / after, name)
        elif after - before > (GROWTH_MIN if idle else LIVE_GROWTH_MIN) * most:
            yield Shared(added_per_s * (most - before) / (after - before), name)


def _cores_max(tables: FleetTables, task: Task) -> float:
    """Return the cores that a task can use: its `cpu_limit`, or all that its node offers."""
    offered = tables.nodes[task.node].offer.cpu_milli
    return min(tables.spec_of(task).resources.cpu_limit_milli or offered, offered) / 1000


def has_filled_machine(idle: CpuUse, loaded: CpuUse, node: int) -> bool:
    """Return whether a node's machine is busy, and a load has taken enough CPU to be the reason."""
    return loaded.busy.get(node, 0.0) >= FULL_SHARE and sum(loaded.cores.values()) - sum(idle.cores.values()) >= BUSY_CORES


def unlike_cost_s(cpu_s: float, requests: int, measured_s: float) -> float:
    """Return the CPU seconds of one of the visitors' `requests` if that is far from `measured_s`, and otherwise 0."""
    if requests < COMPARED_REQUESTS_MIN or not measured_s:
        return 0.0
    per_request_s = cpu_s / requests
    is_alike = 1 / COST_RATIO < per_request_s / measured_s < COST_RATIO
    return 0.0 if is_alike else per_request_s


def own_limit(cores: float, limit_cores: float, busy_share: float) -> str:
    """Return the `Measurement.limit` of a saturated replica that uses `cores`, on a machine that is this busy."""
    if limit_cores and cores >= FULL_SHARE * limit_cores:
        return "cpu_limit"
    fills_one_core = FULL_SHARE <= cores <= 1 / FULL_SHARE
    if busy_share >= FULL_SHARE and not fills_one_core and cores >= BUSY_CORES / 3:
        return "node"
    return "cpu" if cores >= BUSY_CORES else "waiting"
