"""Forecasts each day's busiest hour, and compares earlier forecasts with what happened.

Capacity must cover the highest use up to a date, so a forecast here is of that running peak, which never falls. Days are numbered
from the epoch, in UTC.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
import numpy as np

from loggos.base.errors import InputError
from loggos.capacity.api.endpoints import KeptForecast, Peak, Resource
from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.planning.peaks import DAYS_MIN, Daily, Hourly
from loggos.planner.forecast.forecast import forecast
from loggos.planner.forecast.history import MISSING_SHARE_MAX
from loggos.planner.observe.findings import Severity
from loggos.planner.types import Floats, Series

GAP_DAYS_MAX: Final = 7  # the days before a longer gap are left out
RECENT_DAYS: Final = 7  # "today's" peak is the highest within this many days
LEVEL: Final = 0.9  # of the intervals
SEED: Final = 1  # so that the same history gives the same plan
CHECKPOINT_DAYS: Final = (1, 3, 7, 14, 30, 60, 90, 120, 180, 270, 365)  # at which a kept forecast can be compared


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
