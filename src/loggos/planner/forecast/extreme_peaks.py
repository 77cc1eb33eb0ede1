"""Extrapolates daily peaks beyond the highest one in the history.

Resampled paths never exceed the historical maximum, yet the highest of the next 15 days exceeds that of the last 15 half of the
time. So the largest excesses of a daily peak over its daily mean are redrawn from a generalised Pareto tail. The tail is fitted
to the highest simulated days, and its scale is randomised according to how few days the history has.

Source: Coles (2001), An Introduction to Statistical Modeling of Extreme Values, §4.
"""

from __future__ import annotations

import math

import numpy as np

from loggos.planner.types import Floats

_SHAPE = -0.2  # tail shape, between that of normal noise and of a bounded load; there are too few days to fit it
_STEPS = 12  # steps that replace a day if the step does not divide one


def extrapolate_peaks(futures: Floats, size: int, day: int, rng: np.random.Generator) -> None:
    """Redraw the highest daily peaks of the paths (paths × steps, changed in place).

    `size` is the length of the history in steps. `day` is the number of steps per day, or 1 if the step does not divide a day.
    """
    count, steps = futures.shape
    day = day if day > 1 else min(_STEPS, steps)
    known = max(2, size // day)
    upper = max(2, round(math.sqrt(known)))  # days of the history that are in the tail
    above = max(2, round(count * min(upper / known, 0.5)))  # paths that are in the tail
    scale_uncertainty = 2 * upper / rng.gamma(np.full(count, 2.0 * upper))  # counts each day twice, since the shape is fixed
    rows = np.arange(count)
    for start in range(0, steps, day):
        part = futures[:, start : start + day]
        positions = part.argmax(axis=1)
        rise = part[rows, positions] - part.mean(axis=1)
        order = np.argsort(rise)
        threshold, high = float(rise[order[-above - 1]]), order[-above:]
        scale = (1 - _SHAPE) * (float(rise[high].mean()) - threshold) * scale_uncertainty[high]
        drawn = threshold + scale * (rng.random(above) ** -_SHAPE - 1) / _SHAPE
        part[high, positions[high]] += drawn - rise[high]
