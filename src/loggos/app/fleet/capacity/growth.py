"""Reduces hourly history to each day's busiest hour, forecasts that, and compares earlier forecasts with what happened.

Capacity must cover the highest use up to a date, so a forecast here is of that running peak, which never falls. Days are numbered
from the epoch, in UTC.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
import numpy as np

from loggos.app.fleet.capacity.usage import HOUR_S, Points
from loggos.base.errors import InputError
from loggos.fleet.history.forecasts import DAY_S, KeptForecast, Peak, Resource
from loggos.fleet.history.merge import Point
from loggos.planner.forecast.forecast import forecast
from loggos.planner.forecast.history import MISSING_SHARE_MAX
from loggos.planner.observe.findings import Severity
from loggos.planner.types import Floats, Series

DAYS_MIN: Final = 14  # two of each weekday
DAY_HOURS_MIN: Final = 20  # with fewer, a day's busiest hour may be among the missing ones
HOUR_COVERED_MIN_S: Final = HOUR_S / 4
GAP_DAYS_MAX: Final = 7  # the days before a longer gap are left out
RECENT_DAYS: Final = 7  # "today's" peak is the highest within this many days
LEVEL: Final = 0.9  # of the intervals
SEED: Final = 1  # so that the same history gives the same plan
CHECKPOINT_DAYS: Final = (1, 3, 7, 14, 30, 60, 90, 120, 180, 270, 365)  # at which a kept forecast can be compared

Hourly = dict[int, float]  # by the start of the hour
Daily = dict[int, float]  # by day


@dataclass(frozen=True, slots=True)
class Growth:
    """The highest use from today up to each later day: its median, and its interval at LEVEL. Index 0 is today.

    `model` names the planner's model. `warnings` are its serious findings.
    """

    low: Floats
    median: Floats
    high: Floats
    model: str
    warnings: tuple[str, ...] = ()

    @classmethod
    def constant(cls, value: float, days: int) -> Growth:
        """Return the growth of something that stays as it is."""
        flat = np.full(days, value)
        return cls(flat, flat, flat, "constant")

    def peak(self, days: int) -> Peak:
        """Return the highest use within the first `days`."""
        return Peak(days, float(self.median[days - 1]), float(self.low[days - 1]), float(self.high[days - 1]))


class Outcome(msgspec.Struct, frozen=True):
    """An earlier forecast of the peak within `days` of `made_s`, and the `actual` peak, which is None if the history has gaps."""

    made_s: int
    resource: Resource
    days: int
    value: float
    low: float
    high: float
    actual: float | None


def hourly_means(points: Iterable[Point]) -> Hourly:
    """Return the mean of each hour of which enough was sampled."""
    return {point.time_s: point.mean for point in points if point.covered_s >= HOUR_COVERED_MIN_S}


def cluster_use(history: Points) -> dict[Resource, Hourly]:
    """Return the cores and bytes that all tasks used, and the used share of the fullest disk."""
    use: dict[Resource, Hourly] = {"cpu": defaultdict(float), "memory": defaultdict(float), "disk": defaultdict(float)}
    for key, points in history.items():
        if key.scope == "node" and key.metric in ("task_cpu", "task_memory"):
            total = use["cpu" if key.metric == "task_cpu" else "memory"]
            for point in points:
                total[point.time_s] += point.mean
        elif key.scope == "node" and key.metric == "disk":
            sizes = {point.time_s: point.mean for point in history.get(key._replace(metric="disk_total"), ())}
            for point in points:
                if sizes.get(point.time_s):
                    use["disk"][point.time_s] = max(use["disk"][point.time_s], point.mean / sizes[point.time_s])
    return {resource: dict(hours) for resource, hours in use.items()}


def daily_peaks(hours: Hourly, today: int) -> Daily:
    """Return the busiest hour of each day before `today` of which enough is known, in the order of the days."""
    by_day: dict[int, list[float]] = defaultdict(list)
    for time_s, value in sorted(hours.items()):
        by_day[time_s // DAY_S].append(value)
    return {day: max(values) for day, values in by_day.items() if day < today and len(values) >= DAY_HOURS_MIN}


def recent_peak(hours: Hourly, today: int) -> float | None:
    """Return the busiest hour of the last RECENT_DAYS, or None if there is none."""
    return max((value for time_s, value in hours.items() if time_s // DAY_S >= today - RECENT_DAYS), default=None)


def usable_days(peaks: Daily, today: int) -> Daily:
    """Return the longest run of days up to today that has no long gap, and few enough gaps for the planner to fill."""
    days = sorted(peaks, reverse=True)
    usable = 0
    for count, (later, day) in enumerate(zip([today, *days], days, strict=False), 1):
        if later - day > GAP_DAYS_MAX + 1:
            break
        if count >= (1 - MISSING_SHARE_MAX) * (today - day):
            usable = count
    return {day: peaks[day] for day in reversed(days[:usable])}


def forecast_growth(name: str, peaks: Daily, today: int, days: int, unit: str = "") -> Growth:
    """Forecast usable daily peaks for `days`, starting with today. Raises InputError if the planner cannot."""
    if len(peaks) < DAYS_MIN:
        raise InputError(f"only {len(peaks)} of the {DAYS_MIN} whole days that a forecast needs are in its history")
    values = np.array(list(peaks.values()))
    if values.min() == values.max():
        return Growth.constant(float(values[0]), days)
    series = Series(name, unit, np.array(list(peaks), dtype=np.float64) * DAY_S, values)
    skipped = today - 1 - max(peaks)  # the forecast begins after the last whole day
    found = forecast(series, (skipped + days) * DAY_S, seed=SEED, force=True)  # the caller limits the horizon
    running = np.maximum.accumulate(found.paths[:, skipped:], axis=1)
    low, median, high = np.quantile(running, [(1 - LEVEL) / 2, 0.5, (1 + LEVEL) / 2], axis=0)
    warnings = tuple(finding.what for finding in found.findings if finding.severity is Severity.SERIOUS)
    return Growth(low, median, high, found.model, warnings)


def outcomes(forecasts: Iterable[KeptForecast], actual: Mapping[Resource, Daily], today: int) -> list[Outcome]:
    """Compare each forecast with what happened, at the last of its checkpoints that has passed."""
    found = []
    for kept in forecasts:
        first = kept.made_s // DAY_S
        for resource, peaks in kept.peaks.items():
            peak = max((one for one in peaks if first + one.days <= today), key=lambda one: one.days, default=None)
            if peak is not None:
                seen = [value for day, value in actual[resource].items() if first <= day < first + peak.days]
                highest = max(seen) if len(seen) >= (1 - MISSING_SHARE_MAX) * peak.days else None
                found.append(Outcome(kept.made_s, resource, peak.days, peak.value, peak.low, peak.high, highest))
    return found
