"""`Balancer`, which makes all of a client's load balancing decisions without doing any I/O.

*Filters* decide which endpoints are eligible, a *policy* picks one, and *guards* limit concurrency, retries and hedging.

For each request, the caller does this:

1. It calls `may_send`, which returns a SendRejection if the request is over the concurrency limit or too late.
2. It calls `choose` and then `started`. It asks the endpoints in `probes_wanted` for their load, and passes the replies to
   `probed`.
3. It calls `finished` exactly once, whatever the outcome.
4. After a failure it calls `may_retry`, and repeats from step 2 with the tried endpoints as `avoid` and `is_repeat=True`. Hedging
   works the same way, with `may_hedge` after `hedge_delay_s`.

The filters apply in this order: health and outlier ejection (both ignored if too few endpoints would remain), circuit breakers,
slow start, zones. Their result is cached until something changes or a timer expires, so most requests pay only for the policy.

A balancer is not thread-safe. Times are seconds of one monotonic clock.

This module must not depend on event loops, sockets or requests.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import Enum
from math import inf, isfinite

from loggos.balance.filters.breakers import Breakers
from loggos.balance.filters.filter import Filter, FilterChain
from loggos.balance.filters.health import HealthFilter, PanicThreshold
from loggos.balance.filters.outliers import OutlierEjection
from loggos.balance.filters.slow_start import SlowStart
from loggos.balance.filters.zone import ZoneAware, ZoneSplit
from loggos.balance.guards.concurrency import ConcurrencyLimit
from loggos.balance.guards.deadline import Deadline
from loggos.balance.guards.hedging import Hedging
from loggos.balance.guards.retry_budget import RetryBudget
from loggos.balance.policies.quantile import WindowQuantile
from loggos.balance.types import Dice, Endpoint, LoadReport, Policy
from loggos.base import limits
from loggos.base.errors import ConfigError


class SendRejection(Enum):
    """An enum of the reasons for which a load balancer refuses to send a request: its concurrency limit, or a close deadline."""

    OVER_LIMIT = "the concurrency limit is reached"
    TOO_LATE = "the time until the deadline is less than the median latency"


class Balancer:
    """Decides for one client which endpoint gets each request, and whether to send, retry or hedge it.

    It does no I/O. Optional features, such as circuit breakers or a retry budget, are disabled unless they are passed in.
    A caller without deadlines can turn off `keeps_latencies`, which saves a sorted insert for each request.
    """

    def __init__(
        self,
        policy: Policy,
        rng: Dice,
        *,
        panic_below: float = 0.5,
        outliers: OutlierEjection | None = None,
        breakers: Breakers | None = None,
        slow_start: SlowStart | None = None,
        zones: ZoneAware | None = None,
        retries: RetryBudget | None = None,
        hedging: Hedging | None = None,
        limit: ConcurrencyLimit | None = None,
        keeps_latencies: bool = True,
    ) -> None:
        self._policy = policy
        self._rng = rng
        self._health = HealthFilter()
        self._panic = PanicThreshold([self._health, *_as_list(outliers)], below=panic_below)
        self._filters = FilterChain([self._panic, *_as_list(breakers), *_as_list(slow_start)])
        self._zones = zones
        self._retries = retries
        self._hedging = hedging
        self._limit = limit
        self._endpoints: tuple[Endpoint, ...] = ()
        self._eligible: tuple[Endpoint, ...] = ()
        self._splits: tuple[ZoneSplit, ...] = ()
        self._stale_at_s = -inf
        self._in_flight = 0
        self._keeps_latencies = keeps_latencies or hedging is not None
        self._latencies = WindowQuantile(limits.LATENCIES_KEPT) if hedging is None else hedging.latencies

    # --- endpoints --------------------------------------------------------------------------------------------------------------

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        """Replace the endpoints, keeping the state of those that remain.

        Raises ConfigError, and keeps the previous endpoints, for a duplicate name, a bad weight, or more than the policy can
        hold.
        """
        check_endpoints(endpoints)
        self._policy.update(endpoints, now_s)
        self._endpoints = tuple(endpoints)
        self._filters.update(self._endpoints, now_s)
        if self._zones is not None:
            self._zones.update(self._endpoints)
        self._stale_at_s = -inf

    def set_health(self, name: str, healthy: bool) -> None:
        """Set an endpoint's health, for example from a health check. Endpoints start healthy."""
        if self._health.set_health(name, healthy):
            self._stale_at_s = -inf

    def splits(self, now_s: float) -> tuple[ZoneSplit, ...]:
        """Return the endpoints that may receive requests at `now_s`, in groups, each with its fraction of the requests.

        With zone-aware routing the groups are by availability zone. Without it there is a single group.
        """
        if now_s >= self._stale_at_s:
            self._eligible = eligible = self._filters.apply(self._endpoints, now_s)
            splits = (ZoneSplit(1.0, eligible),) if self._zones is None else self._zones.split(eligible)
            if splits != self._splits:  # keep the old tuples if equal, so that the policy's cached tables stay valid
                self._splits = splits
            self._stale_at_s = self._filters.changes_at_s()
        return self._splits

    @property
    def panicking(self) -> bool:
        """Whether so few endpoints were healthy at the last pick that all are used regardless of health (Envoy's panic mode)."""
        return self._panic.panicking

    @property
    def in_flight(self) -> int:
        """The number of requests in flight."""
        return self._in_flight

    # --- requests ---------------------------------------------------------------------------------------------------------------

    def may_send(self, now_s: float, deadline: Deadline | None = None) -> SendRejection | None:
        """Return why a request must not be sent now, or None if it may be sent."""
        if deadline is not None and not deadline.has_time_for(self._median_latency_s(), now_s):
            return SendRejection.TOO_LATE
        if self._limit is not None and not self._limit.allows(self._in_flight):
            return SendRejection.OVER_LIMIT
        return None

    def choose(self, now_s: float, key: bytes | None = None, avoid: Collection[str] = ()) -> Endpoint | None:
        """Return the endpoint for a request, or None if none is eligible. Those in `avoid` are used only as a last resort."""
        splits = self._splits if now_s < self._stale_at_s else self.splits(now_s)
        among = splits[0].endpoints if len(splits) == 1 else self._draw_group(splits)
        chosen = self._policy.pick(now_s, among, key)
        if chosen is None or chosen.name not in avoid:
            return chosen
        others = [endpoint for endpoint in among if endpoint.name not in avoid]
        if not others:  # every endpoint of this zone was tried
            others = [endpoint for endpoint in self._eligible if endpoint.name not in avoid]
        return self._policy.pick(now_s, others, key) or chosen

    def started(self, name: str, now_s: float, *, is_repeat: bool = False) -> None:
        """Record that a request was sent to the endpoint `name`.

        `is_repeat` marks a retry or a hedged request, which does not increase the retry and hedging budgets.
        """
        self._in_flight += 1
        self._policy.started(name, now_s)
        if self._filters.follows_requests and self._filters.started(name, now_s):
            self._stale_at_s = -inf
        if self._retries is not None and not is_repeat:
            self._retries.request(now_s)
        if self._hedging is not None and not is_repeat:
            self._hedging.request(now_s)

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool | None, report: LoadReport | None = None) -> None:
        """Record that a request ended `latency_s` after `started`, with the load `report` from its response.

        `ok` is None if the request was abandoned, for example because a hedge won. Filters do not count that as a failure.
        """
        assert self._in_flight > 0, f"a request to {name} finished that was not started"
        assert isfinite(latency_s) and latency_s >= 0
        if self._limit is not None and ok is not None:
            self._limit.finished(now_s, latency_s, ok, self._in_flight)
        self._in_flight -= 1
        if ok is None:
            self._policy.finished_without_outcome(name, now_s, latency_s, report)
        else:
            self._policy.finished(name, now_s, latency_s, ok, report)
        if self._filters.follows_requests and self._filters.finished(name, now_s, latency_s, ok):
            self._stale_at_s = -inf
        if ok and self._keeps_latencies:
            self._latencies.add(latency_s)

    def probes_wanted(self, now_s: float) -> Sequence[str]:
        """Return the names of the endpoints that the policy wants asked for their load. Call it once after each `choose`."""
        return self._policy.probes_wanted(now_s)

    def probed(self, name: str, now_s: float, report: LoadReport) -> None:
        """Record the load `report` that the endpoint `name` returned when it was asked for its load."""
        self._policy.probed(name, now_s, report)

    # --- retries and hedging ----------------------------------------------------------------------------------------------------

    def may_retry(self, now_s: float, deadline: Deadline | None = None) -> bool:
        """Return whether a failed request may be retried, and if so charge the retry budget.

        The deadline and the concurrency limit must allow it too. Without a retry budget there are no retries.
        """
        return self._retries is not None and self.may_send(now_s, deadline) is None and self._retries.take(now_s)

    def hedge_delay_s(self) -> float | None:
        """Return how many seconds to wait for a response before hedging, or None if hedging is not possible."""
        return None if self._hedging is None else self._hedging.delay_s()

    def may_hedge(self, now_s: float, deadline: Deadline | None = None) -> bool:
        """Return whether a second copy of a slow request may be sent, and if so charge the hedging budget."""
        return self._hedging is not None and self.may_send(now_s, deadline) is None and self._hedging.take(now_s)

    def _draw_group(self, splits: tuple[ZoneSplit, ...]) -> tuple[Endpoint, ...]:
        point = self._rng.random()
        for split in splits:
            point -= split.share
            if point < 0:
                return split.endpoints
        return splits[-1].endpoints

    def _median_latency_s(self) -> float:
        """Return the median latency of recent successful requests, or 0 if there were none."""
        return self._latencies.quantile(0.5) if self._latencies else 0.0


def check_endpoints(endpoints: Sequence[Endpoint]) -> None:
    """Raise ConfigError for a duplicate name, or for a weight that is not finite and positive."""
    seen: dict[str, None] = {}
    for endpoint in endpoints:
        if endpoint.name in seen:
            raise ConfigError(
                f"endpoint {endpoint.name!r} is listed twice: list it once, with a higher weight for a larger share"
            )
        if not (isfinite(endpoint.weight) and endpoint.weight > 0):
            raise ConfigError(
                f"endpoint {endpoint.name!r} has weight {endpoint.weight!r}: use a number above 0, or omit it to drain it"
            )
        seen[endpoint.name] = None


def _as_list(one: Filter | None) -> list[Filter]:
    return [] if one is None else [one]
