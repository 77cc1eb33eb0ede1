"""Outlier ejection: temporarily excludes an endpoint that fails while the others do not.

Source: Envoy, "Outlier detection" (consecutive_5xx, success_rate_stdev_factor, base_ejection_time, max_ejection_percent).
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf, sqrt

from loggos.balance.filters.filter import Filter
from loggos.balance.policies.validation import check_above, check_at_least, check_between, check_integer
from loggos.balance.types import Endpoint


class _EndpointStats:
    """The recent results and the ejection state of one endpoint."""

    __slots__ = ("ejected_until_s", "ejections", "failures_in_a_row", "requests", "successes")

    def __init__(self) -> None:
        self.failures_in_a_row = 0
        self.requests = 0  # in the current interval
        self.successes = 0
        self.ejections = 0  # the multiplier of the next ejection time, minus one
        self.ejected_until_s = -inf  # -inf while not ejected


class OutlierEjection(Filter):
    """Passive health checking: ejects endpoints that fail more than the others. A `Pool` uses it by default.

    - `consecutive`: this many failures in a row eject an endpoint immediately.
    - `interval_s`: how often success rates are compared, in seconds.
    - `deviations`: an endpoint is ejected if its success rate is more than this many standard deviations below the mean.
    - `requests_min` and `hosts_min`: only endpoints with `requests_min` requests in the interval are compared, and only if there
      are at least `hosts_min` of them.
    - `base_s` and `longest_s`: an ejection lasts `base_s` seconds times the endpoint's number of ejections, and at most
      `longest_s`. Each interval without an ejection lowers that number by one.
    - `share_max`: the largest fraction of the endpoints that may be ejected at once, rounded down.

    Raises `ConfigError` if an argument is out of range.
    """

    def __init__(
        self,
        *,
        consecutive: int = 5,
        interval_s: float = 10.0,
        base_s: float = 30.0,
        longest_s: float = 300.0,
        share_max: float = 0.5,
        deviations: float = 1.9,
        requests_min: int = 100,
        hosts_min: int = 5,
    ) -> None:
        check_integer("consecutive", consecutive, 1)
        check_above("interval_s", interval_s, 0)
        check_above("base_s", base_s, 0)
        check_at_least("longest_s", longest_s, base_s)
        check_between("share_max", share_max, 0, 1)
        check_above("deviations", deviations, 0)
        check_integer("requests_min", requests_min, 1)
        check_integer("hosts_min", hosts_min, 2)
        self._consecutive = consecutive
        self._interval_s = interval_s
        self._base_s = base_s
        self._longest_s = longest_s
        self._share_max = share_max
        self._deviations = deviations
        self._requests_min = requests_min
        self._hosts_min = hosts_min
        self._records: dict[str, _EndpointStats] = {}
        self._sweep_at_s = -inf

    def ejected(self) -> tuple[str, ...]:
        """Return the names of the ejected endpoints."""
        return tuple(name for name, record in self._records.items() if record.ejected_until_s > -inf)

    def update(self, endpoints: Sequence[Endpoint], now_s: float) -> None:
        self._records = {endpoint.name: self._records.get(endpoint.name) or _EndpointStats() for endpoint in endpoints}
        out = sorted((self._records[name].ejected_until_s, name) for name in self.ejected())
        for _, name in out[: max(0, len(out) - self._ejections_max())]:  # the pool shrank: end the ejections that expire first
            _uneject(self._records[name])

    def apply(self, endpoints: Sequence[Endpoint], now_s: float) -> tuple[Endpoint, ...]:
        for record in self._records.values():
            if -inf < record.ejected_until_s <= now_s:
                _uneject(record)
        if now_s >= self._sweep_at_s:
            self._sweep(now_s)
        return tuple(endpoint for endpoint in endpoints if self._records[endpoint.name].ejected_until_s == -inf)

    def changes_at_s(self) -> float:
        returns = (record.ejected_until_s for record in self._records.values() if record.ejected_until_s > -inf)
        return min(self._sweep_at_s, min(returns, default=inf))

    def finished(self, name: str, now_s: float, latency_s: float, ok: bool | None) -> bool:
        record = self._records.get(name)
        if record is None or ok is None:
            return False
        record.requests += 1
        if ok:
            record.successes += 1
            record.failures_in_a_row = 0
            return False
        record.failures_in_a_row += 1
        return record.failures_in_a_row >= self._consecutive and self._eject(record, now_s)

    def _ejections_max(self) -> int:
        """Return how many endpoints at most may be ejected from load balancing at the same time for failing requests."""
        return int(self._share_max * len(self._records))

    def _eject(self, record: _EndpointStats, now_s: float) -> bool:
        if record.ejected_until_s > -inf or len(self.ejected()) >= self._ejections_max():
            return False
        record.ejections += 1
        record.ejected_until_s = now_s + min(self._base_s * record.ejections, self._longest_s)
        return True

    def _sweep(self, now_s: float) -> None:
        """Eject the endpoints whose success rate since the last call is far below the mean, and reset all request counts.

        Ejections get longer when they repeat, so this also forgives one past ejection of each endpoint that is in service.
        """
        first = self._sweep_at_s == -inf
        self._sweep_at_s = now_s + self._interval_s
        if first:
            return
        for record in self._records.values():
            if record.ejected_until_s == -inf:
                record.ejections = max(0, record.ejections - 1)
        for record in self._success_rate_outliers():
            self._eject(record, now_s)
        for record in self._records.values():
            record.requests = record.successes = 0

    def _success_rate_outliers(self) -> list[_EndpointStats]:
        """Return the statistics of the endpoints whose success rate is unusually low, worst first.

        That means more than the configured number of standard deviations below the mean. Endpoints with too few requests for a
        meaningful rate are not compared.
        """
        eligible = [record for record in self._records.values() if record.requests >= self._requests_min]
        if len(eligible) < self._hosts_min:
            return []
        rates = [record.successes / record.requests for record in eligible]
        mean = sum(rates) / len(rates)
        deviation = sqrt(sum((rate - mean) ** 2 for rate in rates) / len(rates))
        bound = mean - self._deviations * deviation
        below = [(rate, index) for index, rate in enumerate(rates) if rate < bound]
        return [eligible[index] for _, index in sorted(below)]


def _uneject(record: _EndpointStats) -> None:
    record.ejected_until_s = -inf
    record.failures_in_a_row = 0
