"""Measures how often the capacity that a load forecast recommends covers the actual peak, on real time series.

    python -m loggos.bench.forecast_calibration NAB/data/real* prophet/examples

The CSV files are sorted by directory and file name, and assigned alternately: the first, third, ... form the reporting half,
the others the tuning half. Constants of the forecast may be chosen on the tuning half only. Each series is cut at fixed shares
of its time span, forecast from the part before the cut with the defaults of `forecast`, and compared with the part after it.

To measure an earlier release, run this file by its path with that release's interpreter (`python -P FILE`).
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.forecast.forecast import Forecast, forecast
from loggos.planner.types import Floats, Series

CUTS = ((0.5, 0.2), (0.65, 0.2), (0.8, 0.2), (0.6, 0.4))  # history and horizon, as shares of the time span
COPIES = "_outliers"  # in the names of prophet's altered copies of another series
DAY_S = 86_400.0


class Cut(NamedTuple):
    """A time series split at one point: the past, which the forecast is given, and the future, which it is compared with."""

    name: str
    past: Series
    future: Series
    horizon_s: float


class Outcome(NamedTuple):
    """A forecast compared with the actual values.

    `headroom` is the recommended capacity divided by the actual peak, minus 1. `error` is the mean absolute error divided by
    that of the seasonal naive forecast.
    """

    name: str
    held: bool
    headroom: float
    peak_in_range: bool
    in_80: float
    in_95: float
    error: float


def files_of(directories: Sequence[Path], half: str) -> list[Path]:
    """Return every second CSV file in the directories: the "reporting" half (the test set) or the "tuning" half."""
    found = [path for directory in directories for path in directory.glob("*.csv") if COPIES not in path.name]
    found.sort(key=lambda path: (path.parent.name == "examples", path.parent.name, path.name))
    return found[0::2] if half == "reporting" else found[1::2]


def read_series(path: Path) -> Sequence[Series]:
    """Return the time series in a file. This also works with release c2ea9b6, whose reader is in another module."""
    module = "loggos.planner.observe.format_detection"
    if importlib.util.find_spec(module) is None:
        module = "loggos.planner.observe.files"
    series: Sequence[Series] = importlib.import_module(module).read_file(str(path)).series
    return series


def cuts_of(path: Path) -> Iterator[Cut]:
    """Yield each series of a file, split into past and future at each point in CUTS. An unreadable file is skipped."""
    try:
        found = read_series(path)
    except InputError as error:
        print(f"{path.stem}: skipped: {error}", file=sys.stderr)
        return
    for series in found:
        times = series.times_s
        span_s = float(times[-1] - times[0])
        for history, horizon in CUTS:
            past = _part(series, times <= times[0] + history * span_s)
            end_s = past.times_s[-1]
            future = _part(series, (times > end_s) & (times <= end_s + horizon * span_s))
            yield Cut(f"{path.stem}:{series.name}:{history}+{horizon}", past, future, horizon * span_s)


def _part(series: Series, wanted: np.ndarray) -> Series:
    kept = wanted & np.isfinite(series.values)
    return Series(series.name, series.unit, series.times_s[kept], series.values[kept], series.labels, series.source)


def actual_per_step(future: Series, times: Floats) -> Floats:
    """Return the highest actual value in each step of a forecast, and NaN for a step without one."""
    step_s = float(times[1] - times[0])
    starts_steps = times[0] % step_s == 0  # a resampled history is labelled by the start of each step
    indexes = np.floor((future.times_s - times[0]) / step_s + (0.0 if starts_steps else 0.5)).astype(np.int64)
    inside = (indexes >= 0) & (indexes < len(times))
    actual = np.full(len(times), np.nan)
    np.fmax.at(actual, indexes[inside], future.values[inside])
    return actual


def seasonal_naive(past: Series, times: Floats) -> Floats:
    """Return the seasonal naive forecast for `times`, which repeats the last season of `past`.

    The season is a year for steps longer than a week. Otherwise it is a week if `past` covers two weeks, and a day if not.
    """
    if times[1] - times[0] > 7 * DAY_S:
        season_s = 365.25 * DAY_S
    else:
        season_s = 7 * DAY_S if past.times_s[-1] - past.times_s[0] >= 14 * DAY_S else DAY_S
    seasons_back = np.ceil((times - past.times_s[-1]) / season_s)
    values: Floats = np.interp(times - seasons_back * season_s, past.times_s, past.values)
    return values


def compare(cut: Cut, predicted: Forecast) -> Outcome:
    """Return how well a forecast that was made from `cut.past` matches the actual values in `cut.future`."""
    times = predicted.median.times_s
    actual = actual_per_step(cut.future, times)
    known = np.isfinite(actual)
    peak = float(cut.future.values.max())
    in_80, in_95 = (
        float(((low.values <= actual) & (actual <= high.values))[known].mean()) for low, high in predicted.intervals.values()
    )
    error = (
        np.abs(actual - predicted.median.values)[known].mean() / np.abs(actual - seasonal_naive(cut.past, times))[known].mean()
    )
    hold = predicted.peak.hold.value
    in_range = predicted.peak.range.low <= peak <= predicted.peak.range.high
    return Outcome(cut.name, peak <= hold, hold / peak - 1, in_range, in_80, in_95, float(error))


def summary(outcomes: Sequence[Outcome]) -> dict[str, float]:
    """Return statistics over all test forecasts in `outcomes`.

    They say how often the recommended capacity covered the actual peak, by how much it exceeded it, and how large the errors
    were.
    """
    headroom = [outcome.headroom for outcome in outcomes]
    return {
        "series": len({outcome.name.rpartition(":")[0] for outcome in outcomes}),
        "cuts": len(outcomes),
        "held": float(np.mean([outcome.held for outcome in outcomes])),
        "headroom_median": float(np.median(headroom)),
        "headroom_p90": float(np.quantile(headroom, 0.9)),
        "peak_in_range": float(np.mean([outcome.peak_in_range for outcome in outcomes])),
        "in_80": float(np.mean([outcome.in_80 for outcome in outcomes])),
        "in_95": float(np.mean([outcome.in_95 for outcome in outcomes])),
        "error_median": float(np.median([outcome.error for outcome in outcomes])),
    }


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description="Measure how often forecasts hold on real series.")
    parser.add_argument("directories", nargs="+", type=Path, help="directories with CSV files of series")
    parser.add_argument("--half", choices=("reporting", "tuning"), default="reporting", help="[default: reporting]")
    arguments = parser.parse_args()
    outcomes = []
    for path in files_of(arguments.directories, arguments.half):
        for cut in cuts_of(path):
            try:
                outcomes.append(compare(cut, forecast(cut.past, cut.horizon_s, seed=1)))
            except InputError as error:
                print(f"{cut.name}: skipped: {error}", file=sys.stderr)
            else:
                print(json.dumps(outcomes[-1]._asdict()), file=sys.stderr)
    if not outcomes:
        parser.error("the directories contain no CSV file that can be forecast")
    print(json.dumps(summary(outcomes), indent=1))


if __name__ == "__main__":
    main()
