"""Capacity models: the load that nodes of one type can serve within the objective, and the latency at a given load.

The model depends on what was measured:

- A service time gives `QueueModel`. Each node is a G/G/c queue with its cores as servers (Allen-Cunneen, exact for M/M/c and
  M/G/1). Quantiles assume a gamma service time and an exponential wait, which is exact for M/M/c.
- A scalability law over concurrent requests gives `ConcurrencyUslModel`. By Little's law R(N) = N / X(N), up to the peak.
- A scalability law over nodes gives `ClusterUslModel`, which predicts throughput but not latency.

More load never needs fewer nodes, and utilisation stays within `utilisation_max`.

Sources: planner/maths/queues.py and usl.py; Whitt, Approximations for the GI/G/m queue (1993), section 4, for the tail of the
wait.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass
from math import ceil, exp, inf, log, sqrt
from typing import Final, Literal

from loggos.base.errors import InputError
from loggos.base.limits import PLANNER_MEMBERS_MAX
from loggos.planner.maths import queues
from loggos.planner.maths.usl import limit, usl
from loggos.planner.plan.intent import Demand, NodeType, Objective, Quantity, Scaling, ServiceTime, estimate

CONSTANT_CV2: Final = 1e-3  # below this, service time counts as constant: the gamma density would be too narrow to compute
BETA_MIN: Final = 1e-18  # a smaller beta puts the peak beyond 10^9, which counts as no peak
RANGE_FACTOR: Final = 2.0  # times the largest measured N; planner/fit uses the same limit
TOLERANCE: Final = 1e-9  # the relative precision of the search for the maximum load

IntervalEnd = Literal["low", "value", "high"]
OPPOSITE: Final[dict[IntervalEnd, IntervalEnd]] = {"low": "high", "value": "value", "high": "low"}


class UnreachableLatencyError(InputError):
    """The latency objective is below the latency of a single request on an idle node."""

    def __init__(self, zero_load_ms: float, objective: Objective) -> None:
        self.zero_load_ms = zero_load_ms
        super().__init__(
            f"the objective of {objective.latency_ms:g} ms cannot be met: the {objective.words} on an idle node is"
            f" {zero_load_ms:.4g} ms; raise the objective above that, or reduce the service time"
        )


class CapacityModel(ABC):
    """A model of nodes of one type. Loads are requests per second across all nodes, and latencies are in ms."""

    @abstractmethod
    def zero_load_ms(self) -> float:
        """Return the latency on an idle node, as the mean or the quantile that the objective uses."""

    @abstractmethod
    def max_load(self, nodes: int) -> float:
        """Return the highest load that this many nodes can serve within the objective and the utilisation limit."""

    @abstractmethod
    def nodes_needed(self, load_per_s: float) -> int | None:
        """Return the fewest nodes that can serve this load, or None if no number can."""

    @abstractmethod
    def latency_ms(self, load_per_s: float, nodes: int) -> float:
        """Return the objective's mean or quantile of the latency. It is infinite at saturation, and NaN if it is not modelled."""

    @abstractmethod
    def utilisation(self, load_per_s: float, nodes: int) -> float:
        """Return the load as a fraction of the nodes' maximum throughput."""


@dataclass(frozen=True, slots=True)
class QueueModel(CapacityModel):
    """Models each node as a G/G/c queue with `servers` cores and an equal share of the load."""

    service_ms: float
    cv2: float
    arrival_cv2: float
    servers: int
    floor_ms: float
    objective: Objective
    utilisation_max: float
    per_node: float = 0.0  # the maximum load per node, computed by `build_queue_model`

    def zero_load_ms(self) -> float:
        return self.floor_ms + service_quantile(self.service_ms, self.cv2, self.objective.quantile)

    def max_load(self, nodes: int) -> float:
        return nodes * self.per_node

    def nodes_needed(self, load_per_s: float) -> int | None:
        return max(1, ceil(load_per_s / self.per_node * (1 - TOLERANCE)))

    def utilisation(self, load_per_s: float, nodes: int) -> float:
        return load_per_s / nodes * self.service_ms / 1000 / self.servers

    def latency_ms(self, load_per_s: float, nodes: int) -> float:
        load = load_per_s / nodes * self.service_ms / 1000
        if load >= self.servers:
            return inf
        waits = queues.erlang_c(load, self.servers)
        wait_ms = (self.arrival_cv2 + self.cv2) / 2 * self.service_ms / (self.servers - load)  # for requests that wait
        if self.objective.quantile is None:
            return self.floor_ms + self.service_ms + waits * wait_ms
        return self.floor_ms + response_quantile(self.service_ms, self.cv2, waits, wait_ms, self.objective.quantile)


def build_queue_model(
    service: ServiceTime, kind: NodeType, demand: Demand, objective: Objective, utilisation_max: float, level: IntervalEnd
) -> QueueModel:
    """Build the queue model of a node type, with the service time at the end `level` of its interval.

    Raises UnreachableLatencyError if even an idle node misses the objective.
    """
    mean = getattr(estimate(service.mean_ms), level) / kind.speed
    queue = QueueModel(mean, service.cv2, service.arrival_cv2, kind.cores, demand.floor_ms, objective, utilisation_max)
    if queue.zero_load_ms() >= objective.latency_ms:
        raise UnreachableLatencyError(queue.zero_load_ms(), objective)
    low = 0.0
    high = utilisation_max * kind.cores / mean * 1000
    if queue.latency_ms(high, 1) > objective.latency_ms:
        while high - low > TOLERANCE * high:
            middle = (low + high) / 2
            if queue.latency_ms(middle, 1) > objective.latency_ms:
                high = middle
            else:
                low = middle
        high = low
    return QueueModel(mean, service.cv2, service.arrival_cv2, kind.cores, demand.floor_ms, objective, utilisation_max, high)


def service_quantile(mean: float, cv2: float, quantile: float | None) -> float:
    """Return a quantile of the gamma distribution with this mean and cv2, or the mean if `quantile` is None."""
    if quantile is None or cv2 < CONSTANT_CV2:
        return mean
    from scipy.special import gammaincinv

    return float(gammaincinv(1 / cv2, quantile)) * mean * cv2


def response_quantile(mean: float, cv2: float, waits: float, wait: float, quantile: float) -> float:
    """Return a response time quantile, by bisection.

    The fraction `waits` of requests has an exponential wait with mean `wait`.
    """
    low = service_quantile(mean, cv2, quantile)
    if waits <= 0 or wait <= 0:
        return low
    beyond = 1 - quantile
    high = service_quantile(mean, cv2, 1 - beyond / 2) + max(0.0, -wait * log(beyond / 2 / waits))
    while high - low > 1e-10 * high:
        middle = (low + high) / 2
        if middle in (low, high):
            break
        if response_tail(mean, cv2, waits, wait, middle) > beyond:
            low = middle
        else:
            high = middle
    return high


def response_tail(mean: float, cv2: float, waits: float, wait: float, at: float) -> float:
    """Return P(response > at) = (1 - C) P(S > t) + C P(S + W > t), for a gamma S and an exponential W with mean `wait`.

    P(S + W > t) is P(S > t) plus the integral of f_S(s) exp(-(t - s) / w) over s < t. The integral is an incomplete gamma
    function if the wait has the longer tail, and Kummer's function otherwise.
    """
    if cv2 < CONSTANT_CV2:
        return 1.0 if at < mean else waits * exp(-(at - mean) / wait)
    from scipy.special import gammainc, gammaincc, gammaln, hyp1f1

    shape = 1 / cv2
    scale = mean * cv2
    served = float(gammaincc(shape, at / scale))
    gap = 1 / scale - 1 / wait
    if gap * at > 1:
        joined = exp(-at / wait - shape * log(gap * scale)) * float(gammainc(shape, gap * at))
    else:
        start = shape * log(at / scale) - at / scale - float(gammaln(shape + 1))
        joined = exp(start) * float(hyp1f1(1.0, shape + 1, gap * at))
    return served + waits * joined


def peak_load(alpha: float, beta: float) -> float:
    """Return the N at which the scalability law peaks, sqrt((1 - alpha) / beta), or infinity if beta is negligible."""
    return inf if beta < BETA_MIN else sqrt(max(0.0, 1 - alpha) / beta)


@dataclass(frozen=True, slots=True)
class ConcurrencyUslModel(CapacityModel):
    """Models each node by the universal scalability law over its concurrent requests."""

    alpha: float
    beta: float
    gamma: float
    floor_ms: float
    objective: Objective
    utilisation_max: float
    valid_up_to: float = inf  # the largest N that the measurements support

    @property
    def peak_concurrency(self) -> float:
        """The concurrency with the highest throughput, within the range that the measurements support."""
        return min(self.valid_up_to, peak_load(self.alpha, self.beta))

    @property
    def quantile_factor(self) -> float:
        """The ratio of the objective's quantile to the mean, assuming exponential response times.

        It is 1 for a mean objective.
        """
        quantile = self.objective.quantile
        return 1.0 if quantile is None else -log(1 - quantile)

    @property
    def peak_throughput(self) -> float:
        """The highest throughput of one node."""
        if self.peak_concurrency == inf:
            return limit(self.alpha, self.gamma)
        return usl(self.peak_concurrency, self.alpha, self.beta, self.gamma)

    def zero_load_ms(self) -> float:
        return self.floor_ms + self.quantile_factor * 1000 / self.gamma

    def concurrency(self, load_per_s: float) -> float:
        """Return the concurrency N below the peak at which one node serves the load X, or infinity if there is none.

        It is the smaller root of beta X N^2 + (alpha X - beta X - gamma) N + (1 - alpha) X = 0.
        """
        square = self.beta * load_per_s
        linear = (self.alpha - self.beta) * load_per_s - self.gamma
        constant = (1 - self.alpha) * load_per_s
        discriminant = linear * linear - 4 * square * constant
        if linear >= 0 or discriminant < 0:
            return inf
        return 2 * constant / (-linear + sqrt(discriminant))

    def per_node(self) -> float:
        """Return the highest load on one node that meets both the latency objective and the utilisation limit."""
        # The objective bounds the slowdown R(N) gamma = 1 + alpha (N - 1) + beta N (N - 1).
        slowdown_max = (self.objective.latency_ms - self.floor_ms) / 1000 / self.quantile_factor * self.gamma
        square = self.beta
        linear = self.alpha - self.beta
        constant = 1 - self.alpha - slowdown_max
        if square > 0:
            concurrency = (-linear + sqrt(linear * linear - 4 * square * constant)) / (2 * square)
        else:
            concurrency = -constant / linear if linear > 0 else inf
        load_max = (
            self.peak_throughput if concurrency >= self.peak_concurrency else usl(concurrency, self.alpha, self.beta, self.gamma)
        )
        return min(load_max, self.utilisation_max * self.peak_throughput)

    def max_load(self, nodes: int) -> float:
        return nodes * self.per_node()

    def nodes_needed(self, load_per_s: float) -> int | None:
        return max(1, ceil(load_per_s / self.per_node() * (1 - TOLERANCE)))

    def utilisation(self, load_per_s: float, nodes: int) -> float:
        return load_per_s / nodes / self.peak_throughput

    def latency_ms(self, load_per_s: float, nodes: int) -> float:
        load = load_per_s / nodes
        concurrency = max(1.0, self.concurrency(load))
        response_ms = 1000 * concurrency / usl(concurrency, self.alpha, self.beta, self.gamma) if concurrency < inf else inf
        return self.floor_ms + self.quantile_factor * response_ms


@dataclass(frozen=True, slots=True)
class ClusterUslModel(CapacityModel):
    """Models the cluster by the universal scalability law over its node count. Beyond the peak, more nodes serve less."""

    alpha: float
    beta: float
    gamma: float
    utilisation_max: float
    valid_up_to: float = inf  # the largest node count that the measurements support

    def zero_load_ms(self) -> float:
        return 0.0

    def max_load(self, nodes: int) -> float:
        return self.utilisation_max * usl(nodes, self.alpha, self.beta, self.gamma)

    def nodes_needed(self, load_per_s: float) -> int | None:
        top = self.best_node_count()
        low = 0
        high = 1
        while self.max_load(high) < load_per_s * (1 - TOLERANCE):
            if high >= top:
                return None
            low = high
            high = min(top, high * 2)
        while high - low > 1:
            middle = (low + high) // 2
            if self.max_load(middle) < load_per_s * (1 - TOLERANCE):
                low = middle
            else:
                high = middle
        return high

    def best_node_count(self) -> int:
        """Return the node count with the highest throughput, within the range that the measurements support."""
        top = min(self.valid_up_to, peak_load(self.alpha, self.beta), PLANNER_MEMBERS_MAX)
        if top < 1:
            return 1
        below_peak = int(top)
        above_peak = int(min(top + 1, self.valid_up_to))
        return max(below_peak, above_peak, 1, key=self.max_load)

    def utilisation(self, load_per_s: float, nodes: int) -> float:
        return load_per_s / usl(nodes, self.alpha, self.beta, self.gamma)

    def latency_ms(self, load_per_s: float, nodes: int) -> float:
        return float("nan")


def model(demand: Demand, kind: NodeType, objective: Objective, utilisation_max: float, level: IntervalEnd) -> CapacityModel:
    """Build the capacity model of a node type. The `level` "high" selects the pessimistic end of the demand's interval.

    Raises UnreachableLatencyError if even an idle node misses the objective.
    """
    if demand.service is not None:
        return build_queue_model(demand.service, kind, demand, objective, utilisation_max, level)
    scaling = demand.scaling
    assert scaling is not None, "measured points are fitted before they are planned with"
    return build_usl_model(scaling, kind, demand, objective, utilisation_max, level)


def build_usl_model(
    scaling: Scaling, kind: NodeType, demand: Demand, objective: Objective, utilisation_max: float, level: IntervalEnd
) -> CapacityModel:
    """Build a capacity model from a scalability law. Raises UnreachableLatencyError if even an idle node misses the objective."""

    def at(quantity: Quantity, end: IntervalEnd) -> float:
        return float(getattr(estimate(quantity), end))

    alpha = at(scaling.alpha, level)
    beta = at(scaling.beta, level)
    gamma = at(scaling.gamma, OPPOSITE[level]) * kind.speed
    valid_up_to = inf if scaling.measured_to is None else RANGE_FACTOR * scaling.measured_to
    if scaling.over == "nodes":
        return ClusterUslModel(alpha, beta, gamma, utilisation_max, valid_up_to)
    found = ConcurrencyUslModel(alpha, beta, gamma, demand.floor_ms, objective, utilisation_max, valid_up_to)
    if found.zero_load_ms() >= objective.latency_ms:
        raise UnreachableLatencyError(found.zero_load_ms(), objective)
    return found
