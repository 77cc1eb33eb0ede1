"""Argument validation and the result type that all queueing network solvers share.

Rows are request classes and columns are stations. A demand is the total service time in seconds that one request of a class needs
at a station.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.maths import checks
from loggos.planner.types import Floats

DELAY: Final = 0  # the server count that marks a delay station, which has no queue


@dataclass(frozen=True, slots=True)
class NetworkSolution:
    """The steady state of a queueing network. Rows are request classes, and columns are stations (the queues or delays).

    `residence_s` is the total time that a request spends at each station, and `response_s` is its sum, without think time.
    `in_station` is the mean number of requests at each station. `utilisation` is the fraction of time that each server spends on
    the class; for a pure delay it is the mean number of requests there.
    """

    throughput_per_s: Floats
    response_s: Floats
    residence_s: Floats
    in_station: Floats
    utilisation: Floats


def build_solution(throughput: Floats, residence: Floats, demands: Floats, counts: Floats) -> NetworkSolution:
    """Derive a queueing network's response times, queue lengths and utilisations from throughputs and the time at each queue."""
    rates = throughput[:, None]
    busy = rates * demands / np.maximum(counts, 1)
    return NetworkSolution(throughput, residence.sum(axis=1), residence, rates * residence, busy)


def closed_arguments(
    demands_s: Sequence[Sequence[float]] | Floats,
    populations: Sequence[float],
    think_s: Sequence[float] | None,
    servers: Sequence[int] | None,
    whole: bool = True,
) -> tuple[Floats, Floats, Floats, Floats]:
    """Validate a closed queueing network's service times, user counts, think times and server counts, and return them.

    All four are arrays. With `whole`, the user counts must be integers.
    """
    demands = checks.matrix("demands_s", demands_s)
    classes = demands.shape[0]
    think_times = checks.vector("think_s", think_s) if think_s is not None else np.zeros(classes)
    if len(populations) != classes or think_times.size != classes:
        raise InputError(
            f"{classes} rows of demands, {len(populations)} populations and {think_times.size} think times:"
            " give one for each class"
        )
    customers = checks.vector("populations", populations)
    if whole:
        customers = np.array([checks.count("population", number, 0) for number in populations])
    check_nonzero_demand(demands, think_times)
    return demands, customers, think_times, server_counts(demands.shape[1], servers)


def server_counts(stations: int, servers: Sequence[int] | None) -> Floats:
    """Return the validated number of servers for each of a queueing network's `stations` queues, which is 1 by default."""
    if servers is None:
        return np.ones(stations)
    if len(servers) != stations:
        raise InputError(f"{stations} stations and {len(servers)} numbers of servers: give one for each station")
    return np.array([checks.count("servers", count, DELAY) for count in servers], dtype=np.float64)


def check_nonzero_demand(demands: Floats, think_times: Floats) -> None:
    """Raise InputError if a class of requests has neither service time nor think time, as its throughput would be infinite."""
    for row, idle in enumerate(demands.sum(axis=1) + think_times <= 0):
        if idle:
            raise InputError(f"class {row + 1} has no demand and no think time, so nothing bounds its throughput: measure it")
