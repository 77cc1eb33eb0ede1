"""Synthetic history of a shop whose load grows steadily, on three nodes of 4 cores."""

from __future__ import annotations

import math
from collections.abc import Collection

import numpy as np
from msgspec.structs import replace

from loggos.capacity.api.endpoints import KeptForecast, PlanInputs
from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.planning.usage import Usage
from loggos.fleet.history.merge import Point
from loggos.fleet.history.series import Key
from loggos.fleet.placement.tables import Tables
from loggos.fleet.specs.workloads import Autoscale, Signal
from loggos.fleet.state.table_rows import FleetNode, NodeOffer, Revision, Task, TaskState
from tests.fleet.running import service

FIRST_DAY = 20_000
GIB = 1 << 30
COST_S = 0.004
IDLE_CORES = 0.05
SCALED = Autoscale(Signal.CPU, 1000, 2, 50)


def tables(replicas: int = 4, autoscale: Autoscale | None = SCALED, cores: tuple[int, ...] = (4, 4, 4)) -> Tables:
    """The service api, with replicas of one core."""
    spec = service("api", "serve", autoscale=autoscale, routes=("shop",))
    spec = replace(spec, resources=replace(spec.resources, cpu_milli=1000))
    nodes = [FleetNode(node, 1, NodeOffer("host", 1000 * each, 8192), is_live=True) for node, each in enumerate(cores, 1)]
    tasks = [Task(1 + n, "api", 1, 1, TaskState.RUNNING, node=1 + n % len(cores), is_ready=True) for n in range(replicas)]
    return Tables(tuple(nodes), tuple(tasks), (Revision("api", 1, spec),))


def usage(
    days: int,
    growth: float = 5.0,
    *,
    gaps: Collection[int] = (),
    state: Tables | None = None,
    kept: Collection[KeptForecast] = (),
) -> Usage:
    """Each day's peak is 500 + `growth` × day requests/s, and the disk of node 2 fills by 0.3 % a day from 40 %."""
    rng = np.random.default_rng(1)
    found = Usage(PlanInputs((FIRST_DAY + days) * DAY_S + 60, state or tables(), list(kept)))
    for hour in (hour for hour in range(24 * days) if hour // 24 not in gaps):
        requests = (500 + growth * hour / 24) * (0.6 - 0.4 * math.cos(hour * math.pi / 12)) * rng.normal(1, 0.01)
        cores = (IDLE_CORES + COST_S * requests) * rng.normal(1, 0.01)
        own = {"requests": requests, "cpu": cores, "replicas": 4, "memory": GIB / 2}
        values = {Key("service", "api", metric): value for metric, value in own.items()}
        for node in "123":
            disk = 40 + 0.3 * hour / 24 + rng.normal(0, 0.05) if node == "2" else 10
            own = {"task_cpu": cores / 3, "task_memory": GIB / 6, "disk": disk * GIB, "disk_total": 100 * GIB}
            values.update({Key("node", node, metric): value for metric, value in own.items()})
        for key, value in values.items():
            found.hourly.setdefault(key, []).append(Point(FIRST_DAY * DAY_S + 3600 * hour, value, value, 3, 3600))
    return found
