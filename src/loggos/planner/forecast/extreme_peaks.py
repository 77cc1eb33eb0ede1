"""Peaks that have not been seen yet. Pure; chance comes from the generator handed in.

Futures drawn from a history know no higher day than it had, though of 15 days to come the highest is above that of the 15 before
as often as not. So how far the highest days rise above their own mean is drawn from a generalised Pareto tail instead: fitted to
the upper days of the futures, and as uncertain as a tail is that so few days of history have shown.

Source: Coles (2001), An Introduction to Statistical Modeling of Extreme Values, §4.
"""

from __future__ import annotations

import math

import numpy as np

from loggos.planner.types import Floats

_SHAPE = -0.2  # of the tail: between that of normal noise and of loads that have a bound; too few days are known to fit it
_STEPS = 12  # stand for a day where the step does not divide one


def extrapolate_peaks(futures: Floats, size: int, day: int, rng: np.random.Generator) -> None:
    """Move the highest step of the highest days of each path (paths × steps, changed in place). `size`: steps of the history;
    `day`: steps of a day, 1 if the step does not divide it."""
    count, steps = futures.shape
    day = day if day > 1 else min(_STEPS, steps)
    known = max(2, size // day)
    upper = max(2, round(math.sqrt(known)))  # days that show the tail
    above = max(2, round(count * min(upper / known, 0.5)))  # paths that are in it
    scale_uncertainty = 2 * upper / rng.gamma(np.full(count, 2.0 * upper))  # as if twice as many had shown it: its shape is given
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
