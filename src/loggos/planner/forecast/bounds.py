"""Infers the highest value that a time series can take from its unit or name, such as 100 for a percentage, to cap its forecast.

A bound is assumed only if the history stays within it: the CPU usage of a process can be 400 %, and a ratio can be 3.
"""

from __future__ import annotations

import math
import re
from pathlib import PurePath

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.observe.findings import FindingKind, FindingLog, Severity
from loggos.planner.types import Floats, Series

_PERCENT_UNITS = ("%", "percent", "pct")
_PERCENT_WORDS = {"percent", "percentage", "pct"}
_SHARE_WORDS = {"utilization", "utilisation", "util", "occupancy", "cpu"}  # usually in per cent
_FRACTION_WORDS = {"ratio", "fraction"}
_AMOUNT_WORDS = {  # a name with one of these counts something, even if it also contains "cpu"
    "cores", "millicores", "seconds", "time", "load", "count", "total", "credit", "credits", "requests", "req", "rps", "bytes",
    "temp", "temperature", "mhz",
}  # fmt: skip
# for these names, the file name is used instead
_UNNAMED = {"", "value", "values", "y", "average", "avg", "mean", "maximum", "max"}
_ROUNDING = 1.005  # exporters report a saturated resource as 100.2 %
_SATURATED_SHARE = 0.05  # a warning is added if more than this fraction of the paths reach the bound


def upper_bound(series: Series, given: float | None, finding_log: FindingLog) -> float:
    """Return the cap for a series' forecast: `given`, or else what its unit or name implies (100 for %), or infinity.

    Raises InputError if a measured value exceeds `given`.
    """
    highest = float(series.values[np.isfinite(series.values)].max())
    if given is not None:
        if not given >= highest:
            raise InputError(f"the upper bound {given:g} is below {highest:g}, the highest value of {series.name}; raise --max")
        return given
    bound = _implied_bound(series)
    if highest > bound * _ROUNDING or bound == math.inf:
        return math.inf
    what = f"by its unit or name, {series.name} cannot exceed {bound:g}, so the forecast is capped there"
    finding_log.add(FindingKind.FORMAT, Severity.NOTE, what, advice="`plan forecast --max` sets another bound, or none with inf")
    return bound


def _implied_bound(series: Series) -> float:
    unit = series.unit.strip().lower()
    if unit in _PERCENT_UNITS:
        return 100.0
    if unit == "ratio":
        return 1.0
    if unit not in ("", "1"):
        return math.inf
    name = PurePath(series.source).name if series.name.lower() in _UNNAMED else series.name
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])", " ", name)  # CPUUtilization
    words = set(re.findall(r"[a-z]+", spaced.lower()))
    if "%" in name or words & _PERCENT_WORDS:
        return 100.0
    if words & _FRACTION_WORDS:
        return 1.0
    is_utilisation = words & _SHARE_WORDS and not words & _AMOUNT_WORDS
    return 100.0 if is_utilisation else math.inf


def warn_if_fraction(series: Series, forecast_peak: float, given: float | None, finding_log: FindingLog) -> None:
    """Log a warning if a series was assumed from its name to be a percentage, but may be a fraction from 0 to 1.

    That is suspected if the user gave no upper bound (`given`), no measured value exceeds 1, and `forecast_peak` does.
    """
    is_percent_by_name = given is None and series.unit in ("", "1") and _implied_bound(series) == 100
    if is_percent_by_name and forecast_peak > 1 and np.nanmax(series.values) <= 1:
        what = f"{series.name} never exceeded 1, but its forecast does: its name was taken to mean a percentage"
        finding_log.add(
            FindingKind.FORMAT, Severity.WARNING, what, advice="if it is a fraction of 1, use `plan forecast --max 1`"
        )


def clip_to_bound(paths: Floats, bound: float, finding_log: FindingLog) -> None:
    """Cap the simulated future loads in `paths` at `bound` (such as 100 for a percentage), in place.

    Logs a warning if over 5 % of the simulations reach it, because the forecast then hides the demand beyond it.
    """
    if bound == math.inf:
        return
    if float((paths.max(axis=1) >= bound).mean()) > _SATURATED_SHARE:
        what = f"the forecast reaches its upper bound of {bound:g}: demand beyond that cannot be seen in this series"
        advice = "forecast the request rate to size the capacity; if the series has no such bound, use `plan forecast --max inf`"
        finding_log.add(FindingKind.SATURATED, Severity.WARNING, what, advice=advice)
    np.minimum(paths, bound, out=paths)
