"""Models how much load nodes of one machine type can serve within a latency objective, and their latency at a given load.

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
    """Raised if no cluster can meet the latency objective, because a single request on an idle node already takes longer."""

    def __init__(self, zero_load_ms: float, objective: Objective) -> None:
        self.zero_load_ms = zero_load_ms
        super().__init__(
            f"the objective of {objective.latency_ms:g} ms cannot be met: the {objective.words} on an idle node is"
            f" {zero_load_ms:.4g} ms; raise the objective above that, or reduce the service time"
        )


class CapacityModel(ABC):
    """Predicts the capacity and latency of a cluster of identical nodes. Loads are requests per second across all nodes."""

    @abstractmethod
    def zero_load_ms(self) -> float:
        """Return the latency in ms on an idle node, as the statistic (such as the mean or p99) that the objective limits."""

    @abstractmethod
    def max_load(self, nodes: int) -> float:
        """Return the most requests per second that this many nodes can serve within the latency and utilisation limits."""

    @abstractmethod
    def nodes_needed(self, load_per_s: float) -> int | None:
        """Return the fewest nodes that serve this load within the latency and utilisation limits, or None if no number can."""

    @abstractmethod
    def latency_ms(self, load_per_s: float, nodes: int) -> float:
        """Return the latency in ms at this load, as the statistic (such as the mean or p99) that the objective limits.

        It is infinite if the nodes are overloaded, and NaN if the model predicts only throughput.
        """

    @abstractmethod
    def utilisation(self, load_per_s: float, nodes: int) -> float:
        """Return the load as a fraction of the nodes' maximum throughput."""


@dataclass(frozen=True, slots=True)
class QueueModel(CapacityModel):
    """Models each node as a queue (G/G/c) that gets an equal share of the load, and serves it with `servers` cores."""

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
    """Build a queueing model of the machine type `kind` from a measured service time, including the capacity of one node.

    `level` selects the "low" end, the "value" or the "high" end of the service time's interval. Raises UnreachableLatencyError if
    even an idle node misses the latency objective.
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
    """Return a quantile of a gamma-distributed service time with this mean and squared coefficient of variation `cv2`.

    If `quantile` is None, the result is the mean.
    """
    if quantile is None or cv2 < CONSTANT_CV2:
        return mean
    from scipy.special import gammaincinv

    return float(gammaincinv(1 / cv2, quantile)) * mean * cv2


def response_quantile(mean: float, cv2: float, waits: float, wait: float, quantile: float) -> float:
    """Return a quantile of the response time, which is a gamma-distributed service time plus any time in the queue.

    The service time has this `mean` and the squared coefficient of variation `cv2`. The fraction `waits` of requests also waits
    for an exponential time with the mean `wait`. All times are in the same unit.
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
    """Return the probability that a response, which is a gamma-distributed service time plus any wait, takes longer than `at`.

    The service time has this `mean` and the squared coefficient of variation `cv2`. The fraction `waits` of requests also waits
    for an exponential time with the mean `wait`. The convolution of the two is an incomplete gamma function if the wait has the
    longer tail, and Kummer's function otherwise.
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
    """Return the concurrency or node count at which the universal scalability law peaks, or infinity if beta is negligible."""
    return inf if beta < BETA_MIN else sqrt(max(0.0, 1 - alpha) / beta)


@dataclass(frozen=True, slots=True)
class ConcurrencyUslModel(CapacityModel):
    """Models each node's throughput and latency by the universal scalability law, as a function of its concurrent requests."""

    alpha: float
    beta: float
    gamma: float
    floor_ms: float
    objective: Objective
    utilisation_max: float
    valid_up_to: float = inf  # the largest N that the measurements support

    @property
    def peak_concurrency(self) -> float:
        """The number of concurrent requests at which a node's throughput peaks.

        It is capped at twice the largest number in the load test, because the fitted curve is not trusted beyond that.
        """
        return min(self.valid_up_to, peak_load(self.alpha, self.beta))

    @property
    def quantile_factor(self) -> float:
        """The ratio of the latency quantile in the objective (such as p99) to the mean, assuming exponential response times.

        It is 1 if the objective limits the mean.
        """
        quantile = self.objective.quantile
        return 1.0 if quantile is None else -log(1 - quantile)

    @property
    def peak_throughput(self) -> float:
        """The most requests per second that one node can serve, whatever the latency."""
        if self.peak_concurrency == inf:
            return limit(self.alpha, self.gamma)
        return usl(self.peak_concurrency, self.alpha, self.beta, self.gamma)

    def zero_load_ms(self) -> float:
        return self.floor_ms + self.quantile_factor * 1000 / self.gamma

    def concurrency(self, load_per_s: float) -> float:
        """Return how many requests are in progress on a node that serves `load_per_s`, or infinity if it cannot serve that many.

        This inverts the universal scalability law, which gives a quadratic equation. The smaller root is the one before the peak.
        """
        square = self.beta * load_per_s
        linear = (self.alpha - self.beta) * load_per_s - self.gamma
        constant = (1 - self.alpha) * load_per_s
        discriminant = linear * linear - 4 * square * constant
        if linear >= 0 or discriminant < 0:
            return inf
        return 2 * constant / (-linear + sqrt(discriminant))

    def per_node(self) -> float:
        """Return the most requests per second that one node can serve within the latency and utilisation limits."""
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
    """Models a cluster's throughput by the universal scalability law, as a function of its node count. It predicts no latency."""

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
        """Return the node count at which the cluster's throughput peaks.

        It is capped at twice the largest count in the load test, because the fitted curve is not trusted beyond that.
        """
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
    """Build the capacity and latency model of the machine type `kind` from the measured cost of a request (`demand`).

    `level` selects the optimistic end ("low"), the point estimate ("value") or the pessimistic end ("high") of that measurement.
    Raises UnreachableLatencyError if even an idle node misses the latency objective.
    """
    if demand.service is not None:
        return build_queue_model(demand.service, kind, demand, objective, utilisation_max, level)
    scaling = demand.scaling
    assert scaling is not None, "measured points are fitted before they are planned with"
    return build_usl_model(scaling, kind, demand, objective, utilisation_max, level)


def build_usl_model(
    scaling: Scaling, kind: NodeType, demand: Demand, objective: Objective, utilisation_max: float, level: IntervalEnd
) -> CapacityModel:
    """Build a capacity model for the machine type `kind` from the parameters of the universal scalability law in `scaling`.

    `level` selects their optimistic ends ("low"), point estimates ("value") or pessimistic ends ("high"). Raises
    UnreachableLatencyError if even an idle node misses the latency objective.
    """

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
