"""The operational laws of queueing theory (such as Little's law), and bounds on throughput and response time.

The laws and the asymptotic bounds assume no distribution. The balanced-job bounds assume a product-form network of single
servers. A service demand is the total service time in seconds that one request needs at a station, over all its visits.

Sources: Lazowska, Zahorjan, Graham, Sevcik, Quantitative System Performance (1984), ch. 3 (laws) and ch. 5 (bounds); Denning and
Buzen, The Operational Analysis of Queueing Network Models (1978).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from loggos.base.errors import InputError
from loggos.planner.maths import checks
from loggos.planner.types import Floats


def utilisation(throughput_per_s: float, service_s: float, servers: int = 1) -> float:
    """Return the fraction of time that each server is busy: throughput × service time / servers (the utilisation law)."""
    checks.count("servers", servers)
    return checks.not_negative("throughput_per_s", throughput_per_s) * checks.not_negative("service_s", service_s) / servers


def in_system(throughput_per_s: float, response_s: float) -> float:
    """Return the mean number of requests in the system: throughput × response time (Little's law)."""
    return checks.not_negative("throughput_per_s", throughput_per_s) * checks.not_negative("response_s", response_s)


def response(in_system: float, throughput_per_s: float) -> float:
    """Return the mean response time in seconds: the mean number of requests in the system / throughput (Little's law)."""
    return checks.not_negative("in_system", in_system) / checks.positive("throughput_per_s", throughput_per_s)


def station_throughput(throughput_per_s: float, visits: float) -> float:
    """Return the operations per second at one resource that each request visits `visits` times (the forced flow law)."""
    return checks.not_negative("throughput_per_s", throughput_per_s) * checks.not_negative("visits", visits)


def interactive_response(users: float, throughput_per_s: float, think_s: float) -> float:
    """Return the mean response time in seconds of a system whose users pause `think_s` between requests.

    It is users / throughput - think_s. Raises InputError if that is negative, because such measurements are impossible.
    """
    answer = checks.not_negative("users", users) / checks.positive("throughput_per_s", throughput_per_s)
    answer -= checks.not_negative("think_s", think_s)
    if answer < 0:
        raise InputError(
            f"{users:g} users with a think time of {think_s:g} s cannot complete {throughput_per_s:g} requests a second:"
            f" at most {users / think_s:g}; measure users, throughput and think time over the same interval"
        )
    return answer


def service_demand(utilisation: float, throughput_per_s: float, servers: int = 1) -> float:
    """Return the seconds for which one request keeps a resource busy: utilisation × servers / throughput.

    `utilisation` is from 0 to 1, averaged over the servers.
    """
    checks.count("servers", servers)
    return checks.probability("utilisation", utilisation) * servers / checks.positive("throughput_per_s", throughput_per_s)


def headroom(nodes: int, lost: int, utilisation_max: float) -> float:
    """Return the highest utilisation at which the remaining nodes stay within `utilisation_max` after `lost` nodes fail.

    The load of the failed nodes is assumed to spread evenly over the others.
    """
    checks.count("nodes", nodes)
    checks.count("lost", lost, at_least=0)
    checks.probability("utilisation_max", utilisation_max)
    if lost >= nodes:
        raise InputError(f"losing {lost} of {nodes} nodes leaves none: at least {lost + 1} nodes are needed")
    return utilisation_max * (nodes - lost) / nodes


class Bottleneck(NamedTuple):
    """The result of a bottleneck analysis: the index (`station`) of the resource that saturates first, and its throughput limit.

    `population` is the number of users above which requests must queue there.
    """

    station: int
    demand_s: float
    throughput_per_s_max: float
    population: float


def bottleneck(demands_s: Sequence[float] | Floats, think_s: float = 0.0, servers: Sequence[int] | None = None) -> Bottleneck:
    """Find the resource that limits a system's throughput: the one with the longest service time per request and server.

    `demands_s` holds the service time that a request needs at each resource, and `think_s` is a user's pause between requests.
    The result also gives the number of users above which some must queue.
    """
    demands, per_server = _demands(demands_s, servers)
    station = int(per_server.argmax())
    largest = float(per_server[station])
    if largest <= 0:
        raise InputError("every demand is 0: measure the seconds of service a request takes at each station")
    think_s = checks.not_negative("think_s", think_s)
    return Bottleneck(station, largest, 1 / largest, (float(demands.sum()) + think_s) / largest)


class Bounds(NamedTuple):
    """Lower and upper bounds on a system's throughput per second and its response time in seconds. Infinity means unbounded."""

    throughput_low: float
    throughput_high: float
    response_low: float
    response_high: float


def asymptotic_closed(
    demands_s: Sequence[float] | Floats, population: int, think_s: float = 0.0, servers: Sequence[int] | None = None
) -> Bounds:
    """Return lower and upper bounds on throughput and response time for `population` users who pause `think_s` between requests.

    `demands_s` holds the service time that a request needs at each resource. In the best case no request waits until the busiest
    resource saturates, and in the worst each queues behind all others everywhere. Source: Lazowska, section 5.2.
    """
    demands, per_server = _demands(demands_s, servers)
    users = checks.count("population", population)
    think_s = checks.not_negative("think_s", think_s)
    total = float(demands.sum())
    largest = float(per_server.max())
    return _closed_bounds(users, think_s, low=max(total, users * largest - think_s), high=users * total, largest=largest)


def balanced_closed(demands_s: Sequence[float] | Floats, population: int, think_s: float = 0.0) -> Bounds:
    """Return tighter bounds on throughput and response time than `asymptotic_closed`, for a queueing network of single servers.

    These are the balanced-job bounds. In the best case every resource has the mean of the service times `demands_s`, and in the
    worst case the largest. Source: Lazowska, section 5.4 (Zahorjan et al. 1982).
    """
    demands, _ = _demands(demands_s, None)
    users = checks.count("population", population)
    think_s = checks.not_negative("think_s", think_s)
    total = float(demands.sum())
    largest = float(demands.max())
    mean = float(demands.mean())
    if total <= 0:
        raise InputError("every demand is 0: measure the seconds of service a request takes at each station")
    best = total + (users - 1) * mean / (1 + think_s / total)
    worst = total + (users - 1) * largest / (1 + think_s / (users * total))
    return _closed_bounds(users, think_s, low=max(best, users * largest - think_s), high=worst, largest=largest)


def asymptotic_open(demands_s: Sequence[float] | Floats, arrival_per_s: float, servers: Sequence[int] | None = None) -> Bounds:
    """Return bounds for a queueing network with a fixed arrival rate: the response time is at least the sum of the service times.

    There is no upper bound. Raises InputError if the arrivals overload a resource.
    """
    demands, per_server = _demands(demands_s, servers)
    _check_stable(per_server, arrival_per_s)
    return Bounds(arrival_per_s, arrival_per_s, float(demands.sum()), math.inf)


def balanced_open(demands_s: Sequence[float] | Floats, arrival_per_s: float) -> Bounds:
    """Return bounds on the response time of a queueing network of single servers with a fixed arrival rate (balanced-job bounds).

    In the best case every resource has the mean of the service times `demands_s`, and in the worst case the largest. Raises
    InputError if the arrivals overload a resource. Source: Lazowska, section 5.4.
    """
    demands, _ = _demands(demands_s, None)
    _check_stable(demands, arrival_per_s)
    total = float(demands.sum())
    largest = float(demands.max())
    mean = float(demands.mean())
    return Bounds(arrival_per_s, arrival_per_s, total / (1 - arrival_per_s * mean), total / (1 - arrival_per_s * largest))


def _closed_bounds(users: int, think_s: float, low: float, high: float, largest: float) -> Bounds:
    """Return bounds on throughput and response time, given that the response time is between `low` and `high` seconds.

    The throughput is users / (response time + `think_s`, the pause between requests). It is also at most 1 / `largest`, which is
    the busiest resource's service time per server.
    """
    assert 0 <= low <= high * (1 + 1e-12), (low, high)
    fastest = users / (low + think_s) if low + think_s > 0 else math.inf
    slowest = users / (high + think_s) if high + think_s > 0 else math.inf
    bottleneck_per_s = 1 / largest if largest > 0 else math.inf
    return Bounds(slowest, min(fastest, bottleneck_per_s), low, max(low, high))


def _check_stable(per_server: Floats, arrival_per_s: float) -> None:
    checks.not_negative("arrival_per_s", arrival_per_s)
    station = int(per_server.argmax())
    busy = arrival_per_s * float(per_server[station])
    if busy >= 1:
        raise InputError(
            f"{arrival_per_s:g} requests a second keep station {station + 1} at {busy:.4g} utilisation, so it never catches up:"
            f" it serves fewer than {1 / float(per_server[station]):g} a second; lower its demand or add servers"
        )


def _demands(demands_s: Sequence[float] | Floats, servers: Sequence[int] | None) -> tuple[Floats, Floats]:
    """Validate the service time that a request needs at each resource, and return it in total and per server."""
    demands = checks.vector("demands_s", demands_s)
    if servers is None:
        return demands, demands
    if len(servers) != demands.size:
        raise InputError(f"{demands.size} demands and {len(servers)} numbers of servers: give one for each station")
    return demands, demands / checks.vector("servers", list(servers), above_zero=True)
