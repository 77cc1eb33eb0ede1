"""Estimates the CPU that one request costs a service, and predicts the service's CPU at another load.

The planner regresses CPU on the request rate, which separates the cost of a request from what the service uses when it is idle.
If the load has hardly varied, the two cannot be separated. All CPU is then charged to the requests, which errs on the high side
for a higher load, and the interval reaches to the other extreme, in which requests cost nothing.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec
import numpy as np

from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.planning.usage import HOUR_S, Points, Usage
from loggos.fleet.history.series import Key
from loggos.planner.fit.service_demands import fit_demand

HOURS_MIN: Final = 24  # with requests; with fewer, the recent samples are used instead
HOURLY_DAYS: Final = 14  # older hours may be those of other code
STEPS_MIN: Final = 5  # with requests
START_S: Final = 10  # a replica's CPU in this time before it is ready is the cost of starting
BUSY_QUANTILE: Final = 0.9  # of the steps that had requests; their maximum would be mostly noise


class RequestCost(msgspec.Struct, frozen=True):
    """A service's load and CPU when it is busy, and its CPU at `predicted_requests_per_s`, from `steps` steps of `step_s`.

    `is_fitted` is False if the idle use could not be separated, and is included in `cpu_ms_per_request`.
    """

    service: str
    requests_per_s: float
    cores: float
    cpu_ms_per_request: float
    idle_cores: float
    predicted_requests_per_s: float
    predicted_cores: float
    predicted_low: float
    predicted_high: float
    is_fitted: bool
    steps: int
    step_s: int


class _Step(NamedTuple):
    requests_per_s: float
    cores: float


def request_cost(usage: Usage, name: str, factor: float) -> RequestCost | None:
    """Predict a service's CPU at `factor` times its busy load. Return None if it has had too few requests through the proxy."""
    step_s = HOUR_S
    steps = _steps(usage.hourly, name, step_s, usage.inputs.now_s - HOURLY_DAYS * DAY_S)
    if _count_busy(steps) < HOURS_MIN:
        recent = _steps(usage.recent, name, usage.sample_s, 0)
        if _count_busy(recent) >= STEPS_MIN:
            step_s = usage.sample_s
            steps = recent
    if _count_busy(steps) < STEPS_MIN:
        return None
    requests, cores = np.array(steps).T
    busy = float(np.quantile(requests[requests > 0], BUSY_QUANTILE))
    fit = fit_demand(requests, cores)
    if fit is None:
        idle = 0.0
        cost_s = float(cores[requests > 0].sum() / requests.sum())
        low, high = sorted((cost_s * busy, cost_s * busy * factor))
        is_fitted = False
    else:
        idle = fit.background
        cost_s = fit.demand_s
        _, low, high, _ = fit.predict(busy * factor)  # the command limits the factor
        is_fitted = True
    now = idle + cost_s * busy
    then = idle + cost_s * busy * factor
    return RequestCost(name, busy, now, 1000 * cost_s, idle, busy * factor, then, low, high, is_fitted, len(steps), step_s)


def _count_busy(steps: list[_Step]) -> int:
    return sum(step.requests_per_s > 0 for step in steps)


def _steps(history: Points, name: str, step_s: int, since_s: int) -> list[_Step]:
    """Return the load and the CPU in each step in which both are known, and in which no replica was about to get ready."""
    requests, cpu, replicas = (
        {point.time_s: point.mean for point in history.get(Key("service", name, metric), ()) if point.covered_s >= step_s / 2}
        for metric in ("requests", "cpu", "replicas")
    )
    if step_s <= START_S:
        for time_s, count in replicas.items():
            if count > replicas.get(time_s - step_s, 0) + 0.5:
                for starting_s in range(time_s, time_s - START_S - 1, -step_s):
                    cpu.pop(starting_s, None)
    return [_Step(rate, cpu[time_s]) for time_s, rate in requests.items() if time_s >= since_s and time_s in cpu]
