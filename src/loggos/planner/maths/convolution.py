"""Solves closed queueing networks (a fixed number of users) with multi-server queues exactly, by Buzen's convolution algorithm.

A station is one queue with its servers. Let n hold the number of customers of each class r at a station with m servers, and D_r
the service time that class r needs there. The unnormalised probability (weight) of n is F(n) = |n|! prod(D_r^n_r / n_r!) /
prod_{j<=|n|} min(j, m). The network's normalisation constants are the convolution of the stations' weights. All terms are
positive, which avoids the cancellation that mean value analysis suffers near saturation. Logarithms prevent overflow. The cost is
quadratic in the number of possible n.

Sources: Buzen (1973); Bolch, Greiner, de Meer, Trivedi, Queueing Networks and Markov Chains (2nd ed.), section 8.1.
"""

from __future__ import annotations

import math

import numpy as np

from loggos.base.errors import InputError
from loggos.base.limits import PLANNER_CONVOLUTION_STATES_MAX
from loggos.planner.maths.network import DELAY, NetworkSolution, build_solution
from loggos.planner.types import Floats


def solve(demands: Floats, customers: Floats, think_times: Floats, counts: Floats) -> NetworkSolution:
    """Return the throughputs, response times and queue lengths of a closed queueing network with several classes of customers.

    `demands` holds the service time in seconds for each class and queue, and `counts` the number of servers of each queue. The
    caller validates the arguments.
    """
    weights = _log_weights(demands, customers, think_times, counts)
    constants = _convolve_all(weights)
    population = tuple(int(number) for number in customers)
    throughput = np.zeros(len(population))
    for index, number in enumerate(population):
        if number:
            throughput[index] = math.exp(constants[_minus_one(population, index)] - constants[population])
    residence = np.zeros_like(demands)
    for station in range(demands.shape[1]):
        other_constants = _convolve_all(weights[:station] + weights[station + 1 :])
        # P(n at this station) = F(n) G'(N - n) / G(N), where G' is the constant without this station.
        probabilities = np.exp(weights[station] + np.flip(other_constants) - constants[population])
        for index in range(len(population)):
            mean_customers = float(np.tensordot(probabilities, np.indices(probabilities.shape)[index], probabilities.ndim))
            residence[index, station] = mean_customers / throughput[index] if throughput[index] > 0 else 0.0
    return build_solution(throughput, residence, demands, counts)


def solve_single(demands: Floats, users: int, think_s: float, counts: Floats) -> list[NetworkSolution]:
    """Return the steady state of a closed queueing network with one class of customers, for 1, 2, ... `users` customers.

    `demands` holds the service time in seconds at each queue, and `counts` its number of servers. The caller validates the
    arguments.
    """
    weights = _log_weights(demands[None, :], np.array([users]), np.array([think_s]), counts)
    constants = _convolve_all(weights)
    throughputs = np.exp(constants[:-1] - constants[1:])
    mean_customers = np.zeros((users, demands.size))
    for station in range(demands.size):
        other_constants = _convolve_all(weights[:station] + weights[station + 1 :])
        weighted_counts = weights[station] + np.log(np.maximum(np.arange(users + 1), 1e-300))
        weighted_counts[0] = -np.inf
        mean_customers[:, station] = np.exp(_convolve(weighted_counts, other_constants) - constants)[1:]
    residence = mean_customers / throughputs[:, None]
    return [
        build_solution(throughputs[row : row + 1], residence[row : row + 1], demands[None, :], counts) for row in range(users)
    ]


def _log_weights(demands: Floats, customers: Floats, think_times: Floats, counts: Floats) -> list[Floats]:
    """Return, for each queue of a closed network, the unnormalised log probability of each possible mix of customers in it.

    Each array has one axis per customer class. A last array does the same for the customers that are thinking between requests.
    """
    shape = tuple(int(number) + 1 for number in customers)
    states = math.prod(shape)
    if states > PLANNER_CONVOLUTION_STATES_MAX:
        raise InputError(
            f"an exact analysis of stations with several servers takes {states:,} population vectors, more than"
            f" {PLANNER_CONVOLUTION_STATES_MAX:,}: use schweitzer, or fewer classes"
        )
    vectors = np.indices(shape)
    totals = vectors.sum(axis=0)
    numbered = np.arange(1, int(totals.max()) + 1)
    log_factorials = np.concatenate(([0.0], np.cumsum(np.log(numbered))))
    times = np.column_stack([demands, think_times])
    answer = []
    for station, count in enumerate([*counts, DELAY]):
        working = numbered if count == DELAY else np.minimum(numbered, count)
        log_rates = np.concatenate(([0.0], np.cumsum(np.log(working))))
        weight = log_factorials[totals] - log_rates[totals]
        for numbers, time in zip(vectors, times[:, station], strict=True):
            log_time = math.log(time) if time > 0 else -1e300  # finite, so that 0 customers still have weight 1
            weight = weight + np.where(numbers > 0, numbers * log_time, 0.0) - log_factorials[numbers]
        answer.append(weight)
    return answer


def _convolve_all(weights: list[Floats]) -> Floats:
    answer = weights[0]
    for weight in weights[1:]:
        answer = _convolve(answer, weight)
    return answer


def _convolve(left: Floats, right: Floats) -> Floats:
    """Convolve two arrays of logarithms: entry N of the result is log(sum over n of exp(left[n] + right[N - n]))."""
    answer = np.empty_like(left)
    for population in np.ndindex(left.shape):
        up_to_population = tuple(slice(0, number + 1) for number in population)
        terms = left[up_to_population] + np.flip(right[up_to_population])
        largest = terms.max()
        has_weight = largest > -1e299  # -1e300 stands for the logarithm of 0
        answer[population] = largest + math.log(np.exp(terms - largest).sum()) if has_weight else largest
    return answer


def _minus_one(population: tuple[int, ...], index: int) -> tuple[int, ...]:
    return (*population[:index], population[index] - 1, *population[index + 1 :])
