"""Forecasts the measured load for `loggos plan make`, and warns about what makes the forecast uncertain."""

from __future__ import annotations

from math import isnan
from typing import TYPE_CHECKING, Final

from loggos.cli.plan_data import report_findings

if TYPE_CHECKING:
    from loggos.planner.forecast.horizon import Horizon
    from loggos.planner.report.figures import Outlook
    from loggos.planner.types import Estimate, Series

MONTHS: Final = 6.0  # the default horizon
SEED: Final = 1  # for the simulated futures, so that the same data always give the same plan


def chosen_horizon(series: Series, months: float | None, lead_s: float, force: bool) -> Horizon:
    """Return the horizon for `--months`. Without that and `--force`, it is the default as far as the history supports it."""
    from loggos.planner.forecast.history import DAY_S
    from loggos.planner.forecast.horizon import MONTH_S, Horizon, supported_horizon

    if months is not None:
        return Horizon(max(months * MONTH_S, DAY_S), lead_s)
    default = Horizon(MONTHS * MONTH_S, lead_s)
    return default if force else supported_horizon(series, default)


def forecast_peak(
    series: Series, horizon: Horizon, force: bool, quiet: bool, maximum: float | None = None
) -> tuple[Estimate, str, Outlook]:
    """Forecast a measured load. `quiet` leaves the notes to the report, and `maximum` replaces the bound that a unit implies.

    Return the expected peak, a sentence on how it was forecast, and the history and forecast for the report's charts.
    """
    from loggos.planner.forecast.forecast import estimate_peak, forecast
    from loggos.planner.observe.findings import FindingKind, format_time
    from loggos.planner.report.figures import Outlook
    from loggos.planner.report.growth import peaks_from_paths

    result = forecast(series, horizon.ahead_s, seed=SEED, lead_s=horizon.lead_s, force=force, maximum=maximum)
    explained = FindingKind.HORIZON if horizon.reason else None  # the plan itself says that the history is short
    report_findings([finding for finding in result.findings if finding.kind is not explained], quiet)
    peak = estimate_peak(result.paths, result.median.times_s, 0.95).range

    low, high = result.intervals[max(result.intervals)]  # the widest interval
    times = result.median.times_s.tolist()
    ahead = zip(times, result.median.values.tolist(), low.values.tolist(), high.values.tolist(), strict=True)
    measured = zip(series.times_s.tolist(), series.values.tolist(), strict=True)
    history = [(time_s, value) for time_s, value in measured if not isnan(value)]

    source = f"forecast of {series.name} from {len(series.values):,} points of {series.source or 'the data'} by {result.model}"
    tested = next((score for score in result.scores if score.model == result.model), None)
    if tested is not None:
        source += f", whose error was {tested.mase:.2f} of the seasonal naive one's in training, over {tested.origins} origins"
    messages = [str(finding) for finding in result.findings]
    later_peaks = peaks_from_paths(result.median.times_s, result.paths)

    def format_day(time_s: float) -> str:
        return format_time(time_s)[: len("YYYY-MM-DD")]

    return peak, source, Outlook(history, list(ahead), format_day, messages, later_peaks)
