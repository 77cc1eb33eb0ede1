"""Sizes the margin above a load's recent record from a backtest of its own peaks.

At each origin in the history, the peak of the window before it predicts the peak of the window after it. The margin is a multiple
of the mean absolute error of these predictions, in logarithms. A history has too few independent windows for a high quantile, so
it gives only the scale, and the multiple comes from the tuning half of `bench.forecast_calibration` (docs/decisions/capacity.md).
"""

from __future__ import annotations

import math

import numpy as np

from loggos.planner.types import Floats

_MARGIN_MIN = 0.02  # for a load whose peaks never varied
_MARGIN_OF_ERROR = 2.0
_MARGIN_MAX = math.log(2)
_ORIGINS = 32
_WINDOWS_MIN = 3  # disjoint windows in the history
_IDLE_OF_RECORD = 0.05  # lower peaks count as this share of the record, because the logarithm of an idle window is unbounded


def peak_margin(history: Floats, season: int, ahead: int, expected_peak: float) -> float:
    """Return the logarithm of the factor by which to exceed the recent record, for a forecast of `ahead` time steps.

    What the model predicts is not an error: a window covers a whole `season` (in time steps) if the history allows, and past
    growth is subtracted as far as the model's `expected_peak` continues it.
    """
    idle = _IDLE_OF_RECORD * float(history.max())
    if idle <= 0:
        return _MARGIN_MIN
    logs = np.log(np.maximum(history, idle))
    window = min(max(ahead, season), len(logs) // _WINDOWS_MIN)
    origins = np.unique(np.linspace(window, len(logs) - window, _ORIGINS).astype(np.int64))
    changes = np.array([logs[origin : origin + window].max() - logs[origin - window : origin].max() for origin in origins])
    expected_growth = (math.log(max(expected_peak, idle)) - float(logs[-window:].max())) * window / ahead
    growth = max(0.0, min(float(np.median(changes)), expected_growth))
    error = float(np.abs(changes - growth).mean())
    error *= math.sqrt(max(1.0, ahead / window))  # beyond the tested window, errors add up as in a random walk
    return min(_MARGIN_MIN + _MARGIN_OF_ERROR * error, _MARGIN_MAX)
