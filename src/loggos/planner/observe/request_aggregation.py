"""Aggregates single requests from logs and load generators into time series of rate, failures, latency and concurrency.

Requests are counted in time buckets. A bucket without requests has a rate of 0; it is not a gap. If there are enough buckets, the
first and the last are dropped, because they are usually incomplete. Memory grows with the number of buckets, not of requests.
Concurrency follows from Little's law.
"""

from __future__ import annotations

from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from loggos.base.errors import InputError
from loggos.base.limits import OBSERVE_GRID_POINTS_MAX
from loggos.planner.observe.findings import FindingKind, FindingLog, Observation, Severity, format_duration
from loggos.planner.types import Floats, Series

_TRIMMED_STEPS_MIN: Final = 5  # with fewer steps than this, the first and the last are kept
REQUESTS: Final = "requests"


class RequestAggregator:
    """Counts the requests of one log file, with their failures and durations, in time buckets of `step_s` seconds."""

    def __init__(self, source: str, step_s: float) -> None:
        self.source = source
        self._step_s = step_s
        self._steps: dict[int, list[float]] = {}  # step -> requests, failures, requests with a duration, their seconds

    def add(self, times_s: Floats, failed: NDArray[np.bool_] | None = None, durations_s: Floats | None = None) -> None:
        """Count a batch of requests, given their arrival times and optionally their failure flags and durations in seconds.

        Requests whose time is NaN are dropped.
        """
        known = np.isfinite(times_s)
        if not known.any():
            return
        steps, step_of_request = np.unique(np.floor(times_s[known] / self._step_s).astype(np.int64), return_inverse=True)
        counts = np.bincount(step_of_request)
        failures = np.bincount(step_of_request, weights=failed[known]) if failed is not None else np.zeros(len(steps))
        known_durations_s = np.full(len(step_of_request), np.nan) if durations_s is None else durations_s[known]
        timed = np.bincount(step_of_request, weights=np.isfinite(known_durations_s))
        seconds = np.bincount(step_of_request, weights=np.nan_to_num(known_durations_s))
        for step, *new in zip(steps.tolist(), counts.tolist(), failures.tolist(), timed.tolist(), seconds.tolist(), strict=True):
            totals = self._steps.setdefault(step, [0, 0, 0, 0.0])
            for index, value in enumerate(new):
                totals[index] += value
        if len(self._steps) > OBSERVE_GRID_POINTS_MAX:
            raise self._too_long_error(len(self._steps))

    def add_failures(self, times_s: Floats) -> None:
        """Count a failure at each of these times without counting a request, for logs that record the two separately."""
        for step in np.floor(times_s[np.isfinite(times_s)] / self._step_s).astype(np.int64).tolist():
            self._steps.setdefault(step, [0, 0, 0, 0.0])[1] += 1

    def _too_long_error(self, steps: int) -> InputError:
        return InputError(f"{self.source} spans {steps:,} steps of {format_duration(self._step_s)}: use a shorter part of it")

    def observation(self, finding_log: FindingLog) -> Observation:
        """Return time series of the request rate and, if known, of failures, latency and concurrency.

        Raises InputError if there are no requests, or if they span too many time buckets.
        """
        if not self._steps:
            raise InputError(f"{self.source} holds no request with a time")
        first = min(self._steps)
        last = max(self._steps)
        if last - first >= OBSERVE_GRID_POINTS_MAX:
            raise self._too_long_error(last - first + 1)
        if last - first + 1 >= _TRIMMED_STEPS_MIN:
            first = first + 1
            last = last - 1
            what = f"the first and the last {format_duration(self._step_s)} are skipped: they may be incomplete"
            finding_log.add(FindingKind.TRUNCATED, Severity.NOTE, what, self.source)
        nothing = [0, 0, 0, 0.0]
        counts, failures, timed, seconds = np.array([self._steps.get(step, nothing) for step in range(first, last + 1)]).T
        times = (np.arange(first, last + 1) + 1) * self._step_s  # a rate is dated at the end of its step

        def series(name: str, unit: str, values: Any, selection: Any = slice(None)) -> Series:
            return Series(name, unit, times[selection], values[selection], {}, self.source)

        found = [series(REQUESTS, "1/s", counts / self._step_s)]
        if failures.any():
            found.append(series("failures", "1/s", failures / self._step_s))
        if timed.any():
            has_durations = timed > 0
            mean_latency_s = np.divide(seconds, timed, where=has_durations, out=np.zeros_like(seconds))
            found.append(series("latency", "s", mean_latency_s, has_durations))
            # A request without a duration is assumed to take as long as the others of its step.
            found.append(series("in flight", "1", mean_latency_s * counts / self._step_s))
        return Observation(tuple(found), finding_log.findings())
