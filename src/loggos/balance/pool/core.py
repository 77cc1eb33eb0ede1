"""A pool's state and decisions, without I/O: a `Balancer` and per-endpoint counters under one briefly held lock.

The end of every request that was assigned to an endpoint is recorded exactly once, whatever happens to it, so the balancer sees
`started` and `finished` in pairs. The clock and the randomness are passed in, so equal calls lead to equal decisions.

This module must not depend on event loops, on sockets or on how endpoints are chosen.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass

from loggos.balance.balancer import Balancer, SendRejection
from loggos.balance.guards.deadline import Deadline
from loggos.balance.pool.errors import DeadlineExceededError, LimitedError, NoEndpointError, PoolClosedError
from loggos.balance.types import Endpoint, LoadReport

NAMED_IN_ERRORS = 3  # an error message names this many endpoints and counts the rest


@dataclass(slots=True)
class EndpointCounters:
    """One endpoint's request counts since it joined, and its state in active health checks."""

    in_flight: int = 0
    succeeded: int = 0
    failed: int = 0
    given_up: int = 0
    healthy: bool = True  # until health checks fail
    opposing_checks: int = 0  # consecutive check results that disagree with `healthy`
    reason: str = ""  # why the last check failed


@dataclass(slots=True)
class Assignment:
    """The record of a request in flight: the endpoint that was picked for it, its start time, and that endpoint's counters."""

    endpoint: Endpoint
    started_s: float
    counters: EndpointCounters
    is_settled: bool = False


@dataclass(frozen=True, slots=True)
class EndpointStatus:
    """A snapshot of one endpoint, as returned by `Pool.status`.

    - `in_flight`, `succeeded` and `failed`: request counts since the endpoint joined the pool.
    - `given_up`: requests that count as neither, such as cancelled ones and hedges that lost.
    - `usable`: whether the endpoint is currently eligible, after health, ejection, circuit breakers and zones.
    - `why`: the reason that its last health check failed, or "".
    """

    endpoint: Endpoint
    in_flight: int
    succeeded: int
    failed: int
    given_up: int
    usable: bool
    why: str


class PoolCore:
    """The thread-safe state of a pool: its endpoints, their counters and the `Balancer` that picks among them, under one lock."""

    def __init__(self, name: str, balancer: Balancer, clock: Callable[[], float]) -> None:
        self.name = name
        self.clock = clock
        self._balancer = balancer
        self._lock = threading.Lock()
        self._endpoints: tuple[Endpoint, ...] = ()
        self._by_name: dict[str, Endpoint] = {}
        self._counters: dict[str, EndpointCounters] = {}
        self._removed: dict[str, EndpointCounters] = {}  # of the endpoints that had requests in flight when they were removed
        self._abandoned: deque[Assignment] = deque()
        self._closed = False

    # --- endpoints --------------------------------------------------------------------------------------------------------------

    def replace(self, endpoints: Sequence[Endpoint]) -> None:
        """Replace the endpoints, keeping the state of those that remain."""
        with self._lock:
            self._balancer.update(endpoints, self.clock())  # first, because the policy may reject the endpoints
            self._endpoints = tuple(endpoints)
            self._by_name = {endpoint.name: endpoint for endpoint in endpoints}
            before = self._removed | self._counters
            self._counters = {name: before.pop(name, EndpointCounters()) for name in self._by_name}
            self._removed = {name: counters for name, counters in before.items() if counters.in_flight}
            for counters in self._removed.values():
                counters.healthy = True  # if the endpoint returns, as it then is for the balancer

    def busy(self) -> set[str]:
        """Return the names of the endpoints that have requests in flight, including endpoints that have been removed."""
        with self._lock:
            while self._abandoned:
                self._settle(self._abandoned.popleft(), self.clock(), None, None)
            return {name for name, counters in (self._removed | self._counters).items() if counters.in_flight}

    def members(self) -> tuple[Endpoint, ...]:
        """Return all endpoints of the load balancing pool, whether or not they are healthy."""
        with self._lock:
            return self._endpoints

    def record_check(self, name: str, reason: str | None, *, rise: int, fall: int) -> bool:
        """Record a health check of the endpoint `name`, and return whether that changed its health.

        `reason` says why the check failed, or is None if it passed. It takes `fall` consecutive failures to become unhealthy, and
        `rise` consecutive successes to become healthy.
        """
        with self._lock:
            counters = self._counters.get(name)
            if counters is None:
                return False  # it was removed during the check
            healthy = reason is None
            counters.reason = reason or ""
            counters.opposing_checks = 0 if healthy == counters.healthy else counters.opposing_checks + 1
            if counters.opposing_checks < (rise if healthy else fall):
                return False
            counters.healthy = healthy
            counters.opposing_checks = 0
            self._balancer.set_health(name, healthy)
            return True

    # --- requests ----------------------------------------------------------------------------------------------------------

    def acquire(
        self, key: bytes | None, avoid: Collection[str] = (), deadline: Deadline | None = None, *, is_repeat: bool = False
    ) -> Assignment:
        """Assign an endpoint to one request, using those in `avoid` only as a last resort. `is_repeat` marks a retry or hedge.

        Raises NoEndpointError, LimitedError, DeadlineExceededError or PoolClosedError.
        """
        with self._lock:
            if self._closed:
                raise PoolClosedError(f"pool {self.name} is closed: create a new one")
            now_s = self.clock()
            while self._abandoned:
                self._settle(self._abandoned.popleft(), now_s, None, None)
            rejection = self._balancer.may_send(now_s, deadline)
            if rejection is not None:
                raise self._rejection_error(rejection, now_s, deadline)
            endpoint = self._balancer.choose(now_s, key, avoid)
            if endpoint is None:
                raise NoEndpointError(self._no_endpoint_message(now_s))
            self._balancer.started(endpoint.name, now_s, is_repeat=is_repeat)
            counters = self._counters[endpoint.name]
            counters.in_flight += 1
            # Return the endpoint as it was configured, because slow start may have lowered the weight of the chosen copy.
            return Assignment(self._by_name[endpoint.name], now_s, counters)

    def release(self, assignment: Assignment, ok: bool | None, report: LoadReport | None) -> None:
        """Record that a request has ended. `ok` is whether it succeeded, or None if it counts as neither success nor failure."""
        with self._lock:
            self._settle(assignment, self.clock(), ok, report)

    def keep_busy(self, assignment: Assignment, report: LoadReport | None) -> Assignment:
        """Record a request as a success, but keep counting it as load on its endpoint, as for a WebSocket that stays open.

        Return a replacement for `assignment`, which the caller passes to `release` when the connection ends.
        """
        with self._lock:
            now_s = self.clock()
            self._settle(assignment, now_s, True, report)
            self._balancer.started(assignment.endpoint.name, now_s, is_repeat=True)
            assignment.counters.in_flight += 1
            return Assignment(assignment.endpoint, now_s, assignment.counters)

    def abandon(self, assignment: Assignment) -> None:
        """Queue a request whose handle was garbage-collected without being closed, so that the next request records it as ended.

        This must not take the pool's lock, because the garbage collector may run while this thread holds it.
        """
        self._abandoned.append(assignment)

    def _settle(self, assignment: Assignment, now_s: float, ok: bool | None, report: LoadReport | None) -> None:
        assert not assignment.is_settled, f"a lease of {assignment.endpoint.name} was released twice"
        assignment.is_settled = True
        self._balancer.finished(assignment.endpoint.name, now_s, max(now_s - assignment.started_s, 0.0), ok, report)
        counters = assignment.counters
        assert counters.in_flight > 0
        counters.in_flight -= 1
        if ok is None:
            counters.given_up += 1
        elif ok:
            counters.succeeded += 1
        else:
            counters.failed += 1

    def probes_wanted(self) -> list[Endpoint]:
        """Return the endpoints that the policy wants asked for their load. Call it once after each `acquire`."""
        with self._lock:
            return [self._by_name[name] for name in self._balancer.probes_wanted(self.clock()) if name in self._by_name]

    def probed(self, name: str, report: LoadReport) -> None:
        """Record the load `report` that the endpoint `name` returned when it was asked for its load."""
        with self._lock:
            self._balancer.probed(name, self.clock(), report)

    # --- retries and hedging ----------------------------------------------------------------------------------------------------

    def may_retry(self, deadline: Deadline | None) -> bool | None:
        """Return True if a failed request may be retried, and charge the retry budget.

        Return False if the budget is exhausted, and None if the deadline or the concurrency limit forbids a retry.
        """
        with self._lock:
            now_s = self.clock()
            if self._balancer.may_send(now_s, deadline) is not None:
                return None
            return self._balancer.may_retry(now_s, deadline)

    def has_other_endpoints(self, names: Collection[str]) -> bool:
        """Return whether any endpoint other than `names` is eligible."""
        with self._lock:
            return any(name not in names for name in self._usable(self.clock()))

    def may_hedge(self, deadline: Deadline | None) -> bool:
        """Return whether a second copy of a slow request may be sent, and if so charge the hedging budget."""
        with self._lock:
            return self._balancer.may_hedge(self.clock(), deadline)

    def hedge_delay_s(self) -> float | None:
        """Return the seconds to wait before hedging, a quantile of recent latencies, or None if too few are known."""
        with self._lock:
            return self._balancer.hedge_delay_s()

    # --- lifecycle and status ---------------------------------------------------------------------------------------------------

    def close(self) -> None:
        """Reject all further requests."""
        with self._lock:
            self._closed = True

    @property
    def closed(self) -> bool:
        """Whether the pool is closed."""
        return self._closed

    def status(self) -> list[EndpointStatus]:
        """Return the status of every endpoint, in order."""
        with self._lock:
            usable = self._usable(self.clock())
            return [self._status(endpoint, endpoint.name in usable) for endpoint in self._endpoints]

    def _status(self, endpoint: Endpoint, usable: bool) -> EndpointStatus:
        counters = self._counters[endpoint.name]
        return EndpointStatus(
            endpoint, counters.in_flight, counters.succeeded, counters.failed, counters.given_up, usable, counters.reason
        )

    def _usable(self, now_s: float) -> dict[str, None]:
        return {endpoint.name: None for split in self._balancer.splits(now_s) for endpoint in split.endpoints}

    def _rejection_error(
        self, rejection: SendRejection, now_s: float, deadline: Deadline | None
    ) -> LimitedError | DeadlineExceededError:
        if rejection is SendRejection.OVER_LIMIT:
            return LimitedError(
                f"pool {self.name}: the concurrency limit is reached with {self._balancer.in_flight} requests in flight: "
                "shed this request, or retry later"
            )
        left_s = deadline.left_s(now_s) if deadline is not None else 0.0
        return DeadlineExceededError(
            f"pool {self.name}: the request was not sent, because the remaining {left_s:.3g} s are below the median latency: "
            "raise deadline_s, or find out why the endpoints are slow"
        )

    def _no_endpoint_message(self, now_s: float) -> str:
        if not self._endpoints:
            return f"pool {self.name} has no endpoints: start a server, or check the pool's source of endpoints"
        usable = self._usable(now_s)
        out = [endpoint.name for endpoint in self._endpoints if endpoint.name not in usable]
        named = [f"{name} ({self._counters[name].reason or 'its requests failed'})" for name in out[:NAMED_IN_ERRORS]]
        more = f" and {len(out) - NAMED_IN_ERRORS} more" if len(out) > NAMED_IN_ERRORS else ""
        return (
            f"pool {self.name}: none of its {len(self._endpoints)} endpoints is available: {', '.join(named)}{more}: "
            "check these servers; they are retried automatically"
        )
