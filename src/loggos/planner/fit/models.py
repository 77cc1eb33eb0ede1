"""The curves that can be fitted to pairs of load and value, each with parameter bounds and starting guesses.

- Throughput against users, threads or nodes: `USL`, `AMDAHL`, `LINEAR` and `POWER`.
- Response time against arrival rate: `queue_response` (M/M/c) and `general_response` (G/G/c, by Allen and Cunneen).
- Utilisation against throughput: `demand`.

See maths/usl.py, maths/queues.py and maths/operational_laws.py for the formulas and their sources.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.fit.points import Points
from loggos.planner.maths import checks, usl
from loggos.planner.types import Floats


@dataclass(frozen=True, slots=True)
class CurveModel:
    """A parametric curve that can be fitted to measurements of a value (such as throughput) against load.

    `curve(loads, parameters)` evaluates it. `starts(points)` returns starting guesses, and `low` and `high(points)` bound the
    parameters. `saturation_load(parameters)` is the load at which the curve becomes undefined, which is infinite for most models.
    """

    name: str
    description: str
    parameters: tuple[str, ...]
    curve: Callable[[Floats, Floats], Floats]
    starts: Callable[[Points], list[Floats]]
    low: tuple[float, ...]
    high: Callable[[Points], tuple[float, ...]]
    saturation_load: Callable[[Floats], float] = lambda parameters: float("inf")


def _usl_starts(points: Points) -> list[Floats]:
    rate = _steepest_slope(points)
    return [np.array([alpha, beta, rate]) for alpha, beta in ((0.01, 1e-4), (0.1, 1e-3), (1e-3, 1e-6), (0.5, 0.01))]


def _steepest_slope(points: Points) -> float:
    """Return the highest ratio of measured value to load among the points, and at least 1e-12, as a starting guess for a fit."""
    above = points.load > 0
    return max(float((points.value[above] / points.load[above]).max(initial=0.0)), 1e-12)


def _line_starts(points: Points) -> list[Floats]:
    return [np.array([float(points.value.mean()), _steepest_slope(points)])]


def _unbounded(points: Points) -> tuple[float, ...]:
    return (np.inf, np.inf)


USL: Final = CurveModel(
    "usl",
    "the universal scalability law: contention (alpha) levels throughput off, coherency (beta) bends it down",
    ("alpha", "beta", "gamma"),
    lambda loads, p: usl.curve(loads, p[0], p[1], p[2]),
    _usl_starts,
    (0.0, 0.0, 0.0),
    lambda points: (1.0, 1.0, np.inf),
)
AMDAHL: Final = CurveModel(
    "amdahl",
    "Amdahl's law: contention (alpha) levels throughput off",
    ("alpha", "gamma"),
    lambda loads, p: usl.curve(loads, p[0], 0.0, p[1]),
    lambda points: [start[[0, 2]] for start in _usl_starts(points)],
    (0.0, 0.0),
    lambda points: (1.0, np.inf),
)
LINEAR: Final = CurveModel(
    "linear",
    "a straight line: each unit of load adds the same amount",
    ("intercept", "slope"),
    lambda loads, p: p[0] + p[1] * loads,
    _line_starts,
    (-np.inf, -np.inf),
    _unbounded,
)
POWER: Final = CurveModel(
    "power",
    "a power law: each doubling of the load multiplies the value by the same factor",
    ("scale", "exponent"),
    lambda loads, p: p[0] * loads ** p[1],
    lambda points: [np.array([_steepest_slope(points), exponent]) for exponent in (1.0, 0.5)],
    (0.0, 0.0),
    _unbounded,
)


def demand(servers: int = 1) -> CurveModel:
    """Return a curve model of utilisation (0 to 1) against throughput: a fixed busy time per request, plus a background load."""
    checks.count("servers", servers)
    return CurveModel(
        f"demand on {servers}" if servers > 1 else "demand",
        "the utilisation law: every request has the same service demand, on top of a constant background",
        ("background", "demand_s"),
        lambda loads, p: p[0] + p[1] * loads / servers,
        lambda points: [np.array([0.01, _steepest_slope(points) * servers])],
        (0.0, 0.0),
        _unbounded,
        lambda p: servers * (1 - p[0]) / p[1] if p[1] > 0 else float("inf"),
    )


def queue_response(servers: int = 1) -> CurveModel:
    """Return a curve model of the mean response time in seconds against the arrival rate, for an M/M/c queue with c = `servers`.

    Its only fitted parameter is the service time.
    """
    checks.count("servers", servers)
    return CurveModel(
        f"M/M/{servers}",
        f"a queue with {servers} server{'s' if servers > 1 else ''}, Poisson arrivals and exponential service",
        ("service_s",),
        lambda loads, p: _response(loads, p[0], servers, 1.0),
        lambda points: [start[:1] for start in _queue_starts(points, servers)],
        (0.0,),
        lambda points: (_longest_service(points, servers),),
        lambda p: servers / p[0] if p[0] > 0 else float("inf"),
    )


def general_response(servers: int = 1) -> CurveModel:
    """Return a curve model of the mean response time in seconds against the arrival rate, for a G/G/c queue (Allen-Cunneen).

    It fits the service time and `variability`: the mean of the squared coefficients of variation of the interarrival and service
    times, which is 1 for an M/M/c queue.
    """
    checks.count("servers", servers)
    return CurveModel(
        f"G/G/{servers}",
        f"a queue with {servers} server{'s' if servers > 1 else ''}, arrivals and service as variable as measured",
        ("service_s", "variability"),
        lambda loads, p: _response(loads, p[0], servers, p[1]),
        lambda points: _queue_starts(points, servers),
        (0.0, 0.0),
        lambda points: (_longest_service(points, servers), np.inf),
        lambda p: servers / p[0] if p[0] > 0 else float("inf"),
    )


def _response(loads: Floats, service_s: float, servers: int, variability: float) -> Floats:
    """Return a G/G/c queue's mean response time in seconds at each arrival rate in `loads`, or infinity if overloaded."""
    offered = loads * service_s
    blocked = np.ones_like(offered)
    for busy in range(1, servers + 1):  # Erlang's recursion, as in maths/queues.py, for all loads at once
        blocked = offered * blocked / (busy + offered * blocked)
    free = np.where(offered < servers, servers - offered, np.nan)
    waits = blocked / (1 - offered / servers * (1 - blocked))
    return np.where(offered < servers, service_s * (1 + variability * waits / free), np.inf)


def _queue_starts(points: Points, servers: int) -> list[Floats]:
    shortest = float(points.value.min())
    longest = _longest_service(points, servers)
    return [np.array([max(min(shortest * part, longest * 0.99), 1e-12), 1.0]) for part in (1.0, 0.5)]


def _longest_service(points: Points, servers: int) -> float:
    """Return the longest service time, in seconds, that would not overload the servers at the highest measured arrival rate."""
    largest = float(points.load.max())
    if largest <= 0:
        raise InputError(f"{points.message_prefix}every load is 0: measure under load, in arrivals per second")
    return servers / largest * (1 - 1e-9)
