"""Reads what a capacity plan is made from."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

import msgspec

from loggos.capacity.api.endpoints import HISTORY_DAYS, PlanInputs
from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.measure.estimate_api import RECENT_SAMPLES as RECENT_SAMPLES
from loggos.capacity.planning.headroom_client import RETRY_S, ask_headroom
from loggos.capacity.planning.resources_client import ask_resources
from loggos.capacity.planning.sizing import Sizing, sizing_of
from loggos.capacity.planning.sizing_history import read_history
from loggos.client.admin_api import AdminError
from loggos.fleet.history.endpoints import History
from loggos.fleet.history.merge import Point, Series
from loggos.fleet.history.series import REPLICA_CONNECTIONS, Key
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.objectives.standing import Standing, Standings
from loggos.fleet.placement.tables import Tables
from loggos.fleet.resources.records import Resources
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.headroom import Headroom

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

HOUR_S: Final = 3_600
NODE_METRICS: Final = ("task_cpu", "task_memory", "disk", "disk_total")
OUTSIDE_METRICS: Final = ("cpu_total", "foreign_cpu", "steal", "memory_total", "foreign_memory")
OUTSIDE_S: Final = 7 * DAY_S
SERVICE_METRICS: Final = ("cpu", "memory", "replicas", "requests", "in_flight")
RECENT_METRICS: Final = (*SERVICE_METRICS, "errors", "latency_p50", "latency_p99")
CONNECTION_METRICS: Final = ("connections", REPLICA_CONNECTIONS)
RECENT_S: Final = 7 * DAY_S  # within which the busiest hour counts
LATEST_S: Final = 300  # whose use counts like that of an hour

Points = dict[Key, list[Point]]


@dataclass(slots=True)
class Usage:
    """The state of the fleet, and its history: all of it by the hour, and the `recent` samples, one every `sample_s`.

    `missing` says for each node whose share of the history could not be read why that is. `headrooms` and `standings` come from
    the agent; an agent of Loggos 0.15 has none.
    """

    inputs: PlanInputs
    hourly: Points = field(default_factory=dict)
    recent: Points = field(default_factory=dict)
    sample_s: int = 10
    missing: dict[int, str] = field(default_factory=dict)
    headrooms: dict[str, Headroom] = field(default_factory=dict)
    standings: list[Standing] = field(default_factory=list)
    resources: Resources = field(default_factory=Resources)


def services_of(tables: Tables) -> dict[str, WorkloadSpec]:
    """Return the latest specification of each service that has replicas, sorted by name."""
    active = {(task.workload, task.revision) for task in tables.tasks if task.is_active}
    revisions = sorted((one for one in tables.revisions if (one.workload, one.number) in active), key=lambda one: one.number)
    return dict(sorted({one.workload: one.spec for one in revisions if one.spec.kind is Kind.SERVICE}.items()))


def database_users(tables: Tables) -> dict[str, list[str]]:
    """Return the services that use each database whose connections are limited."""
    specs = services_of(tables)
    limited = (name for name, spec in specs.items() if managed_of(spec).connections_max(spec))
    return {name: [user for user, spec in specs.items() if name in spec.uses] for name in limited}


def replica_counts(tables: Tables) -> Counter[str]:
    """Count each workload's tasks, without those that are stopping or being replaced."""
    active = [task for task in tables.tasks if task.is_active]
    replaced = {task.replaces for task in active}
    return Counter(task.workload for task in active if task.id not in replaced)


def read_usage(api: FleetClient, *, with_services: bool = True) -> Usage:
    """Read the fleet's tables and history. Raises what `FleetClient.call` raises."""
    usage = Usage(msgspec.convert(api.call("plan.inputs", retry_s=RETRY_S), PlanInputs))

    def query(**arguments: Any) -> Points:
        history = msgspec.convert(api.call("history.query", retry_s=RETRY_S, **arguments), History, str_keys=True)
        usage.missing.update(history.missing)
        usage.sample_s = history.sample_s
        return _by_key(history.series)

    whole = {"since_s": HISTORY_DAYS * DAY_S, "step_s": HOUR_S}
    usage.hourly.update(query(scope="node", metrics=NODE_METRICS, **whole))
    try:
        usage.hourly.update(query(scope="node", metrics=OUTSIDE_METRICS, since_s=OUTSIDE_S, step_s=HOUR_S))
        usage.recent.update(query(scope="node", metrics=OUTSIDE_METRICS, since_s=LATEST_S))
    except AdminError as error:
        if error.status != HTTPStatus.BAD_REQUEST:  # an agent of 0.23 does not know these metrics
            raise
    if not with_services:
        return usage
    usage.resources = ask_resources(api) or Resources()
    try:
        found = api.call("objectives.standing", retry_s=RETRY_S)
        usage.standings = msgspec.convert(found, Standings, str_keys=True).services
    except AdminError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
    for name, spec in services_of(usage.inputs.tables).items():  # one at a time, because a query's points are limited
        if spec.routes and (headroom := ask_headroom(api, name)):
            usage.headrooms[name] = headroom
        usage.hourly.update(query(scope="service", names=[name], metrics=SERVICE_METRICS, **whole))
        since_s = RECENT_SAMPLES * usage.sample_s if Key("service", name, "requests") in usage.hourly else LATEST_S
        usage.recent.update(query(scope="service", names=[name], metrics=RECENT_METRICS, since_s=since_s))
    for name, users in database_users(usage.inputs.tables).items():
        of_database = {"scope": "service", "names": [name, *users], "metrics": CONNECTION_METRICS}
        with suppress(AdminError):  # an agent of Loggos 0.23 rejects the metric
            usage.hourly.update(query(**of_database, since_s=RECENT_S, step_s=HOUR_S))
            usage.recent.update(query(**of_database, since_s=LATEST_S))
    return usage


def read_sizing(api: FleetClient, spec: WorkloadSpec) -> Sizing:
    """Return the advice on a workload's reservation. Raises what `FleetClient.call` raises."""
    return sizing_of(spec, *read_history(api, spec, with_nodes=True))


def _by_key(series: Iterable[Series]) -> Points:
    return {Key(one.scope, one.name, one.metric): one.points for one in series}
