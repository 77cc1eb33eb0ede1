"""Shortens the default *horizon* of the capacity planner's load forecast (how far it looks ahead) to what the history supports.

A forecast may be at most HORIZON_FACTOR_MAX times as long as its history. A horizon that the user has chosen is never shortened.
"""

from __future__ import annotations

from math import ceil
from typing import Final, NamedTuple

from loggos.base.plurals import counted
from loggos.planner.forecast.forecast import HORIZON_FACTOR_MAX
from loggos.planner.forecast.history import DAY_S, HOUR_S, prepare_history
from loggos.planner.observe.findings import FindingLog
from loggos.planner.types import Series

MONTH_S: Final = 365.25 * DAY_S / 12


class Horizon(NamedTuple):
    """How far a forecast looks: `lead_s` until ordered machines arrive, and `ahead_s` after that.

    `reason` is a sentence on why that is less than the default, or "".
    """

    ahead_s: float
    lead_s: float
    reason: str = ""


def supported_horizon(series: Series, default: Horizon) -> Horizon:
    """Return `default` if the series is long enough for it, and otherwise a shorter horizon.

    The lead time is dropped first. If that is not enough, `ahead_s` is shortened too. Raises InputError if the series cannot be
    forecast.
    """
    # This puts the values on a regular grid. Its notes on the data's quality are not needed here.
    history = prepare_history(series, FindingLog())
    history_s = len(history.values) * history.step_s
    limit_s = HORIZON_FACTOR_MAX * history_s
    steps = ceil(default.lead_s / history.step_s) + ceil(default.ahead_s / history.step_s)
    if steps <= HORIZON_FACTOR_MAX * len(history.values):
        return default
    if default.ahead_s <= limit_s:
        return Horizon(default.ahead_s, lead_s=0.0)
    unit_s, _ = _unit(limit_s)
    ahead_s = limit_s // unit_s * unit_s  # rounded down to whole units
    reason = (
        f"The forecast ends after {format_span(ahead_s)}, not {format_span(default.ahead_s)}, "
        f"because the history covers only {format_span(history_s)}."
    )
    if history_s < DAY_S:
        reason += " It may lack the day's peak."
    return Horizon(ahead_s, lead_s=0.0, reason=reason)


def format_span(seconds: float) -> str:
    """Return a length of time in whole months if it is that, and otherwise in whole days, hours, minutes or seconds."""
    months = seconds / MONTH_S
    is_whole = abs(months - round(months)) < 1e-6
    if months >= 1 and is_whole:
        return counted(round(months), "month")
    unit_s, unit = _unit(seconds)
    return counted(round(seconds / unit_s), unit)


def _unit(seconds: float) -> tuple[float, str]:
    """Return the length and the name of the largest unit of which a span has at least two."""
    for unit_s, name in ((DAY_S, "day"), (HOUR_S, "hour"), (60.0, "minute")):
        if seconds >= 2 * unit_s:
            return unit_s, name
    return 1.0, "second"
