"""Forecasts a measured load for the capacity planner, `loggos plan make`, and prints what makes the forecast uncertain.

The forecast simulates many possible futures (`paths`) of the load. Its *horizon* says how far it looks: `lead_s` until ordered
machines arrive, and `ahead_s` after that. A *finding* is a note on the data's quality. The planner's modules are imported inside
the functions, so that other commands start without loading them.
"""

from __future__ import annotations

from math import isnan
from typing import TYPE_CHECKING, Final

from loggos.cli.plan_data import report_findings

if TYPE_CHECKING:
    from loggos.planner.forecast.horizon import Horizon
    from loggos.planner.report.figures import Outlook
    from loggos.planner.types import Estimate, Series

MONTHS: Final = 6.0  # the default horizon, in months
SEED: Final = 1  # for the simulated futures, so that the same data always give the same plan


def chosen_horizon(series: Series, months: float | None, lead_s: float, force: bool) -> Horizon:
    """Return the horizon of `months`, which is at least a day.

    If `months` is None, return the default of MONTHS. Unless `force` is set, that is shortened to what the history supports.
    """
    from loggos.planner.forecast.history import DAY_S
    from loggos.planner.forecast.horizon import MONTH_S, Horizon, supported_horizon

    if months is not None:
        return Horizon(max(months * MONTH_S, DAY_S), lead_s)
    default = Horizon(MONTHS * MONTH_S, lead_s)
    return default if force else supported_horizon(series, default)


def forecast_peak(
    series: Series, horizon: Horizon, force: bool, quiet: bool, maximum: float | None = None
) -> tuple[Estimate, str, Outlook]:
    """Forecast a measured load, and return its peak, a sentence on how it was forecast, and the data for the report's charts.

    The peak is the median of the simulated futures' peaks, with an interval. `force` forecasts even beyond what the history
    supports. `quiet` prints only warnings, not notes. `maximum` replaces the bound that the unit implies, such as 100 for
    percent.
    """
    from loggos.planner.forecast.forecast import estimate_peak, forecast
    from loggos.planner.observe.findings import FindingKind, format_time
    from loggos.planner.report.figures import Outlook
    from loggos.planner.report.growth import peaks_from_paths

    result = forecast(series, horizon.ahead_s, seed=SEED, lead_s=horizon.lead_s, force=force, maximum=maximum)
    # If the horizon was shortened, the plan itself says that the history is short, so that finding is not printed too.
    explained = FindingKind.HORIZON if horizon.reason else None
    report_findings([finding for finding in result.findings if finding.kind is not explained], quiet)
    # The percentile 0.95 is required by the call, but does not affect `range`.
    peak = estimate_peak(result.paths, result.median.times_s, 0.95).range

    low, high = result.intervals[max(result.intervals)]  # the widest interval
    times = result.median.times_s.tolist()
    ahead = zip(times, result.median.values.tolist(), low.values.tolist(), high.values.tolist(), strict=True)
    measured = zip(series.times_s.tolist(), series.values.tolist(), strict=True)
    history = [(time_s, value) for time_s, value in measured if not isnan(value)]

    source = f"forecast of {series.name} from {len(series.values):,} points of {series.source or 'the data'} by {result.model}"
    # The model's score is its mean absolute scaled error (MASE) in backtests that began at several past times, the origins.
    tested = next((score for score in result.scores if score.model == result.model), None)
    if tested is not None:
        source += f", whose error was {tested.mase:.2f} of the seasonal naive one's in training, over {tested.origins} origins"
    messages = [str(finding) for finding in result.findings]
    later_peaks = peaks_from_paths(result.median.times_s, result.paths)

    def format_day(time_s: float) -> str:
        return format_time(time_s)[: len("YYYY-MM-DD")]

    return peak, source, Outlook(history, list(ahead), format_day, messages, later_peaks)
