"""Mean value analysis (MVA): computes the throughputs, response times and queue lengths of networks of queues.

A closed network has a fixed number of users, who think between requests. An open one has external arrivals, and a mixed one has
both. A station is a resource that requests visit: either a queue, or a pure delay without waiting. A queue is first come first
served with equal exponential service times, or processor sharing with any distribution. A demand is the total service time in
seconds that one request of a class needs at a station.

Closed networks with multi-server stations are solved exactly in convolution.py. The approximate analysis uses Seidmann's method
instead: it splits a station of m servers and demand D into a queue with demand D/m and a delay of D (m-1)/m. That is exact at
zero load and at saturation.

Sources: Reiser and Lavenberg (1980); Lazowska et al., Quantitative System Performance, ch. 6 to 8; Bard (1979) and Schweitzer
(1979); Seidmann, Schweitzer, Shalev-Oren (1987).
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np

from loggos.base.errors import InputError
from loggos.base.limits import PLANNER_MVA_STEPS_MAX, PLANNER_SWEEPS_MAX
from loggos.planner.maths import checks, convolution, network
from loggos.planner.maths.network import DELAY, NetworkSolution, build_solution
from loggos.planner.maths.queues import mmc
from loggos.planner.types import Floats

TOLERANCE: Final = 1e-10  # the approximate analysis stops when queue lengths change by less than this


def closed(
    demands_s: Sequence[float] | Floats, population: int, think_s: float = 0.0, servers: Sequence[int] | None = None
) -> NetworkSolution:
    """Return the exact throughput, response time and queue lengths of a queueing network with `population` identical users.

    `demands_s` holds the service time that a request needs at each resource, and `think_s` is a user's pause between requests.
    `servers` holds each resource's number of servers, or `DELAY` if requests never wait there.
    """
    return deque(_solve_each_population(demands_s, population, think_s, servers), maxlen=1)[0]


def curve(
    demands_s: Sequence[float] | Floats, population: int, think_s: float = 0.0, servers: Sequence[int] | None = None
) -> list[NetworkSolution]:
    """Return the exact steady state of a queueing network for each number of identical users from 1 to `population`.

    `demands_s` holds the service time that a request needs at each queue, and `think_s` is a user's pause between requests.
    """
    return list(_solve_each_population(demands_s, population, think_s, servers))


def closed_classes(
    demands_s: Sequence[Sequence[float]] | Floats,
    populations: Sequence[int],
    think_s: Sequence[float] | None = None,
    servers: Sequence[int] | None = None,
) -> NetworkSolution:
    """Return the exact steady state of a queueing network with a fixed number of users in each of several classes.

    `demands_s` holds the service time for each class (row) at each queue (column). The cost grows with the product of the
    populations; use `schweitzer` for large ones. Source: Lazowska, section 7.4.2.
    """
    demands, customers, think_times, counts = network.closed_arguments(demands_s, populations, think_s, servers)
    if (counts > 1).any():
        return convolution.solve(demands, customers, think_times, counts)
    _check_step_budget(math.prod(number + 1 for number in customers) * demands.size)
    shape = tuple(number + 1 for number in customers)
    queue_lengths = np.zeros((*shape, demands.shape[1]))  # for each population vector and station
    queues = counts == 1
    for vector in np.ndindex(shape):
        residence, throughput = _apply_arrival_theorem(demands, think_times, vector, queue_lengths, queues)
        queue_lengths[vector] = throughput @ residence
    return build_solution(throughput, residence, demands, counts)


def schweitzer(
    demands_s: Sequence[Sequence[float]] | Floats,
    populations: Sequence[float],
    think_s: Sequence[float] | None = None,
    servers: Sequence[int] | None = None,
) -> NetworkSolution:
    """Approximate the throughputs, response times and queue lengths of a queueing network with a fixed number of users per class.

    It is fast for any `populations`, which may be fractional. Throughputs are within 8 % of the exact ones, and half of them
    within 2 %, for one class or at least 8 users per class. With a few users in several classes the error can reach 25 %, but
    then the exact `closed_classes` is cheap. This is the Bard-Schweitzer approximation. Source: Lazowska, section 7.4.2.
    """
    demands, customers, think_times, counts = network.closed_arguments(demands_s, populations, think_s, servers, whole=False)
    queueing, delaying = _seidmann(demands, counts)
    active = customers > 0
    own_class_seen = np.where(active, (customers - 1) / np.where(active, customers, 1), 0.0)
    queue_lengths = customers[:, None] * np.where(active[:, None], 1 / demands.shape[1], 0.0) * np.ones_like(demands)
    for _ in range(PLANNER_SWEEPS_MAX):
        total = queue_lengths.sum(axis=0)
        seen_on_arrival = np.maximum(0.0, total + (own_class_seen - 1)[:, None] * queue_lengths)
        residence = queueing * (1 + seen_on_arrival) + delaying
        cycle = np.where(active, think_times + residence.sum(axis=1), 1.0)
        throughput = customers / cycle
        next_lengths = throughput[:, None] * (residence - delaying)
        change = float(np.abs(next_lengths - queue_lengths).max())
        queue_lengths = next_lengths
        if change <= TOLERANCE * max(1.0, float(customers.max())):
            return build_solution(throughput, residence, demands, counts)
    raise InputError(
        f"the approximate analysis has not converged after {PLANNER_SWEEPS_MAX:,} sweeps: demands of {demands.min():g} to"
        f" {demands.max():g} s are too far apart; leave out stations whose demand is negligible"
    )


def open_classes(
    demands_s: Sequence[Sequence[float]] | Floats, arrivals_per_s: Sequence[float], servers: Sequence[int] | None = None
) -> NetworkSolution:
    """Return the steady state of an open queueing network, in which each class of requests arrives at its own Poisson rate.

    `demands_s` holds the service time for each class (row) at each queue (column). For a queue with several servers, the result
    is exact only if all classes have the same service time there (M/M/c). Source: Lazowska, section 7.4.1.
    """
    demands = checks.matrix("demands_s", demands_s)
    arrivals = checks.vector("arrivals_per_s", arrivals_per_s)
    counts = network.server_counts(demands.shape[1], servers)
    if arrivals.size != demands.shape[0]:
        raise InputError(f"{demands.shape[0]} rows of demands and {arrivals.size} arrival rates: give one for each class")
    return build_solution(arrivals, demands * _open_stretch(demands, arrivals, counts), demands, counts)


def mixed(
    demands_s: Sequence[Sequence[float]] | Floats,
    arrivals_per_s: Sequence[float],
    populations: Sequence[int],
    think_s: Sequence[float] | None = None,
    delays: Sequence[bool] | None = None,
) -> NetworkSolution:
    """Return the exact steady state of a queueing network with open classes (arrival rates) and closed ones (fixed user counts).

    `demands_s` holds the service time for each class (row) at each resource (column), with the open classes first. A resource has
    one server, or is a pure delay without waiting if it is marked in `delays`. Source: Lazowska, section 7.4.3.
    """
    demands = checks.matrix("demands_s", demands_s)
    arrivals = checks.vector("arrivals_per_s", arrivals_per_s)
    open_demands = demands[: arrivals.size]
    closed_demands = demands[arrivals.size :]
    if closed_demands.shape[0] != len(populations) or not len(populations):
        raise InputError(f"{demands.shape[0]} rows of demands for {arrivals.size} open and {len(populations)} closed classes")
    servers = None if delays is None else [DELAY if is_delay else 1 for is_delay in delays]
    counts = network.server_counts(demands.shape[1], servers)
    queues = counts == 1
    free_share = np.where(queues, 1 / _open_stretch(open_demands, arrivals, counts), 1.0)
    closed_solution = closed_classes(closed_demands / free_share, populations, think_s, [int(count) for count in counts])
    closed_customers = np.where(queues, closed_solution.in_station.sum(axis=0), 0.0)
    residence = np.vstack([open_demands * (1 + closed_customers) / free_share, closed_solution.residence_s])
    return build_solution(np.concatenate([arrivals, closed_solution.throughput_per_s]), residence, demands, counts)


def _solve_each_population(
    demands_s: Sequence[float] | Floats, population: int, think_s: float, servers: Sequence[int] | None
) -> Iterator[NetworkSolution]:
    """Yield a queueing network's throughput, response time and queue lengths for each number of users from 1 to `population`.

    `demands_s` holds the service time that a request needs at each queue, and `think_s` is a user's pause between requests.
    Source: Lazowska, section 6.4.2.
    """
    demands = checks.vector("demands_s", demands_s)
    counts = network.server_counts(demands.size, servers)
    users = checks.count("population", population)
    think_s = checks.not_negative("think_s", think_s)
    network.check_nonzero_demand(demands[None, :], np.array([think_s]))
    if (counts > 1).any():
        yield from convolution.solve_single(demands, users, think_s, counts)
        return
    _check_step_budget(users * demands.size)
    queues = counts == 1
    queue_lengths = np.zeros(demands.size)
    for number in range(1, users + 1):
        residence = demands * (1 + queue_lengths * queues)
        throughput = number / (think_s + residence.sum())
        queue_lengths = throughput * residence
        yield build_solution(np.array([throughput]), residence[None, :], demands[None, :], counts)


def _apply_arrival_theorem(
    demands: Floats, think_times: Floats, vector: tuple[int, ...], queue_lengths: Floats, queues: Floats
) -> tuple[Floats, Floats]:
    """Compute one step of mean value analysis, for the number of users per class in `vector`.

    Returns each class's time at each queue, and each class's throughput. By the arrival theorem, an arriving request finds the
    queue lengths of the same network with one user fewer, which `queue_lengths` already holds.
    """
    residence = np.zeros_like(demands)
    throughput = np.zeros(len(vector))
    for index, number in enumerate(vector):
        if number == 0:
            continue
        without = (*vector[:index], number - 1, *vector[index + 1 :])
        residence[index] = demands[index] * (1 + queue_lengths[without] * queues)
        throughput[index] = number / (think_times[index] + residence[index].sum())
    return residence, throughput


def _open_stretch(demands: Floats, arrivals: Floats, counts: Floats) -> Floats:
    """Return the factor by which waiting lengthens a request's time at each queue: 1 / (1 - utilisation) for a single server."""
    stretch = np.ones(demands.shape[1])
    offered = arrivals @ demands
    for station, count in enumerate(counts):
        if count != DELAY:
            try:
                stretch[station] = mmc(float(offered[station]), 1.0, int(count)).response_s
            except InputError as error:
                raise InputError(f"station {station + 1}: {error}, or fewer arrivals") from error
    return stretch


def _seidmann(demands: Floats, counts: Floats) -> tuple[Floats, Floats]:
    """Approximate each queue of `counts` servers by one faster server plus a pure delay, and return the service times of both."""
    queueing = np.where(counts == DELAY, 0.0, demands / np.maximum(counts, 1))
    return queueing, demands - queueing


def _check_step_budget(steps: int) -> None:
    if steps > PLANNER_MVA_STEPS_MAX:
        raise InputError(
            f"an exact analysis takes {steps:,} steps (population vectors times stations), more than {PLANNER_MVA_STEPS_MAX:,}:"
            " use schweitzer, or fewer classes"
        )
