"""Formulas for a single queue with c servers: waiting times, queue lengths and the number of servers needed.

Queues are named in Kendall's notation: M/M/c has Poisson arrivals and exponential service times, and G means any distribution.
Rates are per second and times are in seconds. cv2 is the squared coefficient of variation: 0 for a constant, 1 for an exponential
distribution. Every result satisfies Little's law. An overloaded queue raises InputError.

Sources: Gross, Shortle, Thompson, Harris, Fundamentals of Queueing Theory (4th ed.), ch. 2; Allen, Probability, Statistics and
Queueing Theory (2nd ed.), ch. 5 (Allen-Cunneen); Halfin and Whitt (1981) for square-root staffing.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from statistics import NormalDist

import numpy as np

from loggos.base.errors import InputError
from loggos.base.limits import PLANNER_QUEUE_CAPACITY_MAX, PLANNER_SERVERS_MAX
from loggos.planner.maths import checks

_NORMAL = NormalDist()


@dataclass(frozen=True, slots=True)
class QueueMetrics:
    """The long-run averages of one queue and its servers: utilisation, waiting and response times, and queue lengths.

    `throughput_per_s`, `wait_s`, `response_s` and `wait_probability` refer to admitted requests. `in_queue` and `in_system` are
    time averages. `loss_probability` is the fraction of arrivals that is rejected. `empty_probability` is None if it is unknown.
    """

    arrival_per_s: float
    service_s: float
    servers: int
    throughput_per_s: float
    utilisation: float
    wait_s: float
    response_s: float
    in_queue: float
    in_system: float
    wait_probability: float
    loss_probability: float = 0.0
    empty_probability: float | None = None


def erlang_b(offered_load: float, servers: int) -> float:
    """Return the probability that a request is rejected because all `servers` are busy, if it cannot wait (Erlang's B formula).

    `offered_load` is the arrival rate times the mean service time, and may be of any size. The recursion is numerically stable,
    because all its terms are positive.
    """
    load = checks.not_negative("offered_load", offered_load)
    blocked = 1.0
    for busy in range(1, checks.count("servers", servers, 0, PLANNER_SERVERS_MAX) + 1):
        blocked = load * blocked / (busy + load * blocked)
    return blocked


def erlang_c(offered_load: float, servers: int) -> float:
    """Return the probability that a request must wait in an M/M/c queue with c = `servers` (Erlang's C formula).

    `offered_load` is the arrival rate times the mean service time. Raises InputError unless it is below `servers`.
    """
    checks.not_negative("offered_load", offered_load)
    _check_stable(offered_load, checks.count("servers", servers, 1, PLANNER_SERVERS_MAX))
    return _erlang_c(erlang_b(offered_load, servers), offered_load / servers)


def mm1(arrival_per_s: float, service_s: float) -> QueueMetrics:
    """Return the long-run averages of an M/M/1 queue: Poisson arrivals, exponential service times and one server."""
    return mmc(arrival_per_s, service_s, 1)


def mmc(arrival_per_s: float, service_s: float, servers: int) -> QueueMetrics:
    """Return the long-run averages of an M/M/c queue: Poisson arrivals, exponential service times and c = `servers` servers."""
    load = _offered_load(arrival_per_s, service_s)
    waits = erlang_c(load, servers)
    wait_s = waits * service_s / (servers - load)
    return _lossless(arrival_per_s, service_s, servers, waits, wait_s, _empty_probability(waits, load, servers))


def mmck(arrival_per_s: float, service_s: float, servers: int, capacity: int) -> QueueMetrics:
    """Return the long-run averages of an M/M/c/K queue: Poisson arrivals, exponential service times and a limited queue length.

    `capacity` counts both waiting requests and those in service; further arrivals are rejected.
    """
    load = _offered_load(arrival_per_s, service_s)
    checks.count("servers", servers, 1, PLANNER_SERVERS_MAX)
    checks.count("capacity", capacity, 1, PLANNER_QUEUE_CAPACITY_MAX)
    if capacity < servers:
        raise InputError(f"capacity {capacity} is less than the {servers} servers: it counts waiting and served requests alike")
    occupancy = np.arange(capacity + 1)
    # p(n) = p(n-1) a / min(n, c), computed in logarithms to avoid overflow.
    steps = _log(load) - np.log(np.minimum(occupancy[1:], servers))
    logs = np.concatenate(([0.0], np.cumsum(steps)))
    probabilities = np.exp(logs - logs.max())
    probabilities /= probabilities.sum()
    lost = float(probabilities[-1])
    accepted = arrival_per_s * (1 - lost)
    in_queue = float(np.maximum(occupancy - servers, 0) @ probabilities)
    busy = float(np.minimum(occupancy, servers) @ probabilities)
    wait_s = in_queue / accepted if accepted > 0 else 0.0
    wait_probability = min(1.0, float(probabilities[servers:-1].sum() / probabilities[:-1].sum())) if accepted > 0 else 0.0
    return QueueMetrics(
        arrival_per_s=arrival_per_s,
        service_s=service_s,
        servers=servers,
        throughput_per_s=accepted,
        utilisation=busy / servers,
        wait_s=wait_s,
        response_s=wait_s + service_s,
        in_queue=in_queue,
        in_system=in_queue + busy,
        wait_probability=wait_probability,
        loss_probability=lost,
        empty_probability=float(probabilities[0]),
    )


def ggc(arrival_per_s: float, service_s: float, servers: int, arrival_cv2: float = 1.0, service_cv2: float = 1.0) -> QueueMetrics:
    """Approximate a queue with any distribution of arrivals and service times (G/G/c), by the Allen-Cunneen formula.

    The waiting time of an M/M/c queue is multiplied by the mean of `arrival_cv2` and `service_cv2`, the squared coefficients of
    variation of the interarrival and service times. `wait_probability` is that of M/M/c.

    This is exact for M/M/c and M/G/1. Compared with simulation, the waiting time is off by a few per cent for up to 3 servers at
    a utilisation of 0.8 to 0.9. The error grows with more servers and less load, where waits are short compared with the service
    time. With 10 servers, a service_cv2 of 4 gives +14 % at 0.8 and +38 % at 0.6, and an arrival_cv2 of 4 gives -26 % at 0.8.
    """
    variability = (checks.not_negative("arrival_cv2", arrival_cv2) + checks.not_negative("service_cv2", service_cv2)) / 2
    plain = mmc(arrival_per_s, service_s, servers)
    return _lossless(arrival_per_s, service_s, servers, plain.wait_probability, plain.wait_s * variability, None)


def mg1_ps(arrival_per_s: float, service_s: float) -> QueueMetrics:
    """Return the long-run averages of one server that all current requests share equally (M/G/1 processor sharing).

    They do not depend on the distribution of service times. No request queues; `wait_s` in the result is the time lost to
    sharing. Source: Kleinrock, Queueing Systems vol. II, ch. 4.
    """
    plain = mmc(arrival_per_s, service_s, 1)
    return _lossless(arrival_per_s, service_s, 1, plain.utilisation, plain.wait_s, plain.empty_probability)


def wait_tail(arrival_per_s: float, service_s: float, servers: int, wait_s: float) -> float:
    """Return the fraction of requests that wait longer than `wait_s` in an M/M/c queue with c = `servers`."""
    load = _offered_load(arrival_per_s, service_s)
    return erlang_c(load, servers) * math.exp(-(servers - load) / service_s * checks.not_negative("wait_s", wait_s))


def response_tail(arrival_per_s: float, service_s: float, servers: int, response_s: float) -> float:
    """Return the fraction of requests whose response time (waiting plus service) exceeds `response_s` in an M/M/c queue."""
    load = _offered_load(arrival_per_s, service_s)
    return _response_tail(erlang_c(load, servers), load, servers, checks.not_negative("response_s", response_s) / service_s)


def wait_quantile(arrival_per_s: float, service_s: float, servers: int, quantile: float) -> float:
    """Return a quantile of the M/M/c waiting time in seconds. It is 0 if at least that fraction of requests does not wait."""
    load = _offered_load(arrival_per_s, service_s)
    return _wait_quantile(erlang_c(load, servers), load, servers, checks.quantile("quantile", quantile)) * service_s


def response_quantile(arrival_per_s: float, service_s: float, servers: int, quantile: float) -> float:
    """Return a quantile of the M/M/c response time in seconds, found by bisection."""
    load = _offered_load(arrival_per_s, service_s)
    waits = erlang_c(load, servers)
    beyond = 1 - checks.quantile("quantile", quantile)
    # Upper bound: wait plus service exceeds the sum of their (1 - beyond/2) quantiles with probability at most `beyond`.
    low = 0.0
    high = _wait_quantile(waits, load, servers, 1 - beyond / 2) - math.log(beyond / 2)
    while high - low > 1e-13 * high:
        middle = (low + high) / 2
        if middle in (low, high):
            break
        if _response_tail(waits, load, servers, middle) > beyond:
            low = middle
        else:
            high = middle
    return high * service_s


def servers_for(
    arrival_per_s: float,
    service_s: float,
    *,
    wait_s: float | None = None,
    response_s: float | None = None,
    quantile: float | None = None,
    utilisation_max: float = 1.0,
) -> int:
    """Return the fewest servers with which an M/M/c queue meets a target for `wait_s` or `response_s`, within `utilisation_max`.

    The objective applies to the mean, or to `quantile` if that is given. Raises InputError if no number of servers meets it.
    """
    load = _offered_load(arrival_per_s, service_s)
    checks.probability("utilisation_max", utilisation_max)
    if wait_s is not None and response_s is not None:
        raise InputError("wait_s and response_s are both given: give one objective, or take the larger of two answers")
    meets = _objective_test(load, service_s, wait_s, response_s, quantile)
    blocked = 1.0
    for servers in range(1, PLANNER_SERVERS_MAX + 1):
        blocked = load * blocked / (servers + load * blocked)
        is_within_utilisation = servers > load and load <= utilisation_max * servers
        if is_within_utilisation and meets(_erlang_c(blocked, load / servers), servers):
            return servers
    raise InputError(
        f"{load:,.6g} servers are busy at all times, and {PLANNER_SERVERS_MAX:,} do not meet the objective within"
        f" {utilisation_max:g} utilisation: relax it, or split the load"
    )


def sqrt_staffing(offered_load: float, quality: float) -> int:
    """Return the number of servers by the square-root staffing rule: offered_load + quality × sqrt(offered_load), rounded up.

    `offered_load` is the arrival rate times the mean service time, and a higher `quality` makes fewer requests wait. The result
    always exceeds `offered_load`.
    """
    load = checks.not_negative("offered_load", offered_load)
    checks.not_negative("quality", quality)
    return max(math.floor(load) + 1, math.ceil(load + quality * math.sqrt(load)))


def halfin_whitt(quality: float) -> float:
    """Return the probability that a request must wait in a queue with many servers (the Halfin-Whitt approximation).

    If R servers are busy on average, the queue is assumed to have R + `quality` × sqrt(R) servers.
    """
    checks.positive("quality", quality)
    return 1 / (1 + quality * _NORMAL.cdf(quality) / _NORMAL.pdf(quality)) if quality < 30 else 0.0


def quality_for(wait_probability: float) -> float:
    """Return the factor Q for which a queue with R + Q × sqrt(R) servers makes a request wait with this probability.

    R is the mean number of busy servers, and is assumed to be large (the Halfin-Whitt approximation).
    """
    checks.quantile("wait_probability", wait_probability)
    low = 0.0
    high = 30.0
    while high - low > 1e-12:
        middle = (low + high) / 2
        if halfin_whitt(middle) > wait_probability:
            low = middle
        else:
            high = middle
    return high


def _objective_test(
    load: float, service_s: float, wait_s: float | None, response_s: float | None, quantile: float | None
) -> Callable[[float, int], bool]:
    """Return a function (probability of waiting, servers) -> whether an M/M/c queue meets the target `wait_s` or `response_s`.

    The target applies to `quantile`, or to the mean if that is None. Raises InputError if no number of servers could meet it.
    """
    if quantile is not None:
        checks.quantile("quantile", quantile)
    if wait_s is not None:
        wait = checks.not_negative("wait_s", wait_s) / service_s
        if quantile is not None:
            return lambda waits, servers: _wait_quantile(waits, load, servers, quantile) <= wait
        if wait == 0:
            raise InputError("wait_s is 0: some request waits with any number of servers; give a mean above 0, or a quantile")
        return lambda waits, servers: waits / (servers - load) <= wait
    if response_s is None:
        return lambda waits, servers: True
    response = checks.positive("response_s", response_s) / service_s
    least = 1.0 if quantile is None else -math.log1p(-quantile)
    if response <= least:
        what = "the mean" if quantile is None else f"the {quantile:g} quantile"
        raise InputError(
            f"response_s {response_s:g} cannot be met: {what} is {least * service_s:.4g} s with no load at all;"
            " shorten the service time or relax the objective"
        )
    if quantile is None:
        return lambda waits, servers: 1 + waits / (servers - load) <= response
    return lambda waits, servers: _response_tail(waits, load, servers, response) <= 1 - quantile


def _offered_load(arrival_per_s: float, service_s: float) -> float:
    return checks.not_negative("arrival_per_s", arrival_per_s) * checks.positive("service_s", service_s)


def _check_stable(load: float, servers: int) -> None:
    if load >= servers:
        subject = "1 server" if servers == 1 else f"{servers} servers"
        verb = "never catches up" if servers == 1 else "never catch up"
        needed = math.floor(load) + 1
        raise InputError(f"{subject} at {load / servers:.4g} utilisation {verb}: at least {needed} are needed")


def _erlang_c(blocked: float, utilisation: float) -> float:
    return blocked / (1 - utilisation * (1 - blocked))


def _empty_probability(waits: float, load: float, servers: int) -> float:
    """Return the probability that an M/M/c queue holds no request, given the probability `waits` that a request must wait.

    `load` is the mean number of busy servers. If `waits` is too small to compute with, the servers count as unlimited.
    """
    if waits < 1e-290:
        return math.exp(-load)
    return math.exp(math.log(waits) + math.log1p(-load / servers) + math.lgamma(servers + 1) - servers * math.log(load))


def _wait_quantile(waits: float, load: float, servers: int, quantile: float) -> float:
    """Return a quantile of an M/M/c queue's waiting time, as a multiple of the mean service time.

    `waits` is the probability that a request must wait, and `load` is the mean number of busy servers.
    """
    return max(0.0, _log(waits) - math.log1p(-quantile)) / (servers - load)


def _response_tail(waits: float, load: float, servers: int, response: float) -> float:
    """Return the probability that a response in an M/M/c queue takes longer than `response` mean service times.

    `waits` is the probability that a request must wait, and `load` is the mean number of busy servers. A request that waits takes
    the sum of two exponential times, with the rates 1 and servers - load. The formula keeps its precision when those rates are
    close or the time is long.
    """
    slow, fast = sorted((1.0, servers - load))
    gap = (fast - slow) * response
    stretch = response if gap < 1e-12 else -math.expm1(-gap) / (fast - slow)
    waited = math.exp(-slow * response) * (1 + slow * stretch)
    return (1 - waits) * math.exp(-response) + waits * waited


def _lossless(
    arrival_per_s: float, service_s: float, servers: int, waits: float, wait_s: float, empty: float | None
) -> QueueMetrics:
    """Build the metrics of a queue that rejects no request, deriving its lengths from the mean wait by Little's law.

    `waits` is the probability that a request must wait, and `empty` the probability that no request is present, if known.
    """
    response_s = wait_s + service_s
    return QueueMetrics(
        arrival_per_s=arrival_per_s,
        service_s=service_s,
        servers=servers,
        throughput_per_s=arrival_per_s,
        utilisation=arrival_per_s * service_s / servers,
        wait_s=wait_s,
        response_s=response_s,
        in_queue=arrival_per_s * wait_s,
        in_system=arrival_per_s * response_s,
        wait_probability=waits,
        empty_probability=empty,
    )


def _log(value: float) -> float:
    return math.log(value) if value > 0 else -math.inf
