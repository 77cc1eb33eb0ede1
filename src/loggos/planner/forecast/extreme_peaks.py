"""Lets a forecast's simulated daily peaks exceed the highest one that was ever measured.

Simulations that resample past values never exceed the historical maximum, yet the highest of the next 15 days exceeds that of the
last 15 half of the time. So the largest excesses of a daily peak over its daily mean are redrawn from a generalised Pareto tail.
The tail is fitted to the highest simulated days, and its scale is randomised according to how few days the history has.

Source: Coles (2001), An Introduction to Statistical Modeling of Extreme Values, §4.
"""

from __future__ import annotations

import math

import numpy as np

from loggos.planner.types import Floats

_SHAPE = -0.2  # tail shape, between that of normal noise and of a bounded load; there are too few days to fit it
_STEPS = 12  # steps that replace a day if the step does not divide one


def extrapolate_peaks(paths: Floats, size: int, day: int, rng: np.random.Generator) -> None:
    """Redraw the highest daily peaks of the simulated future loads (rows of `paths`) from a generalised Pareto tail, in place.

    This lets them exceed the highest measured value. `size` is the number of measured values. `day` is the number of time steps
    per day, or 1 if a day is not a whole number of steps.
    """
    count, steps = paths.shape
    day = day if day > 1 else min(_STEPS, steps)
    history_days = max(2, size // day)
    tail_days = max(2, round(math.sqrt(history_days)))  # days of the history that are in the tail
    tail_paths = max(2, round(count * min(tail_days / history_days, 0.5)))  # paths that are in the tail
    scale_uncertainty = (
        2 * tail_days / rng.gamma(np.full(count, 2.0 * tail_days))
    )  # counts each day twice, since the shape is fixed
    rows = np.arange(count)
    for start in range(0, steps, day):
        one_day = paths[:, start : start + day]
        positions = one_day.argmax(axis=1)
        excess = one_day[rows, positions] - one_day.mean(axis=1)
        order = np.argsort(excess)
        threshold = float(excess[order[-tail_paths - 1]])
        in_tail = order[-tail_paths:]
        scale = (1 - _SHAPE) * (float(excess[in_tail].mean()) - threshold) * scale_uncertainty[in_tail]
        drawn = threshold + scale * (rng.random(tail_paths) ** -_SHAPE - 1) / _SHAPE
        one_day[in_tail, positions[in_tail]] += drawn - excess[in_tail]
