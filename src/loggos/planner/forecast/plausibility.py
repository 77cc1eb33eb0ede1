"""Whether a forecast is like its own history: in its peaks, its zeros and its scale. Pure.

Rules: the futures are held against every stretch of the history that is as long (or half the history, if that is shorter). They
may go beyond what was by half, and by the growth that the history shows, carried on to the horizon; no formula that fitted the
past well is believed beyond that. A peak that came in every such stretch must come again. A load that is off at times must be off
at times, and one that never is must not be.
"""

from __future__ import annotations

import numpy as np

from loggos.planner.types import Floats

_EXCESS_FACTOR_MAX = 1.5  # a forecast may be this much above what was, growth apart
_PEAK_FACTOR_MIN = 0.8  # of the lowest peak that a stretch had
_IDLE_OF_MEAN = 0.01  # of the mean load: a load below it is off
_IDLE_SHARE_MIN = 0.1  # of the time; less is chance
_GROWTH_MAX = 10.0


def find_implausibility(futures: Floats, history: Floats) -> str | None:
    """What tells the futures (paths × steps) from the history, in words; None if nothing does."""
    steps, size = futures.shape[1], len(history)
    width = min(steps, size // 2)
    growth = _projected_growth(history, steps)
    highest, lowest = _peak_range(history, width)
    peaks = futures.max(axis=1)
    if not np.isfinite(peaks).all():
        return "values without bound"
    usual, high = float(np.median(peaks)), float(np.quantile(peaks, 0.95))
    if high > _EXCESS_FACTOR_MAX * max(growth, 1.0) * highest:
        return f"peaks of {high:,.4g}, where the highest so far was {highest:,.4g}"
    if usual < _PEAK_FACTOR_MIN * min(growth, 1.0) * lowest:
        return f"peaks of {usual:,.4g}, where every stretch as long had one of {lowest:,.4g} at least"
    sums = np.concatenate(([0.0], np.cumsum(history)))
    means = (sums[width:] - sums[:-width]) / width
    mean = float(np.median(futures.mean(axis=1)))
    if (
        not min(growth, 1.0) * float(means.min()) / _EXCESS_FACTOR_MAX
        <= mean
        <= _EXCESS_FACTOR_MAX * max(growth, 1.0) * float(means.max())
    ):
        return f"a mean of {mean:,.4g}, where it was {float(means.min()):,.4g} to {float(means.max()):,.4g}"
    bound = _IDLE_OF_MEAN * float(np.abs(history).mean())
    off, then = float((history <= bound).mean()), float((futures <= bound).mean())
    if max(off, then) > _IDLE_SHARE_MIN and not off / 2 <= then <= 2 * off:
        return f"nothing for {then:.0%} of the time, where it was {off:.0%}"
    return None


def _projected_growth(history: Floats, steps: int) -> float:
    """By what the load will have multiplied at the horizon, if it goes on as from the first third to the last."""
    third = len(history) // 3
    first, last = float(history[:third].mean()), float(history[-third:].mean())
    if first <= 0 or last <= 0:
        return 1.0
    return float(np.clip((last / first) ** (1.5 * steps / len(history)), 1 / _GROWTH_MAX, _GROWTH_MAX))


def _peak_range(history: Floats, width: int) -> tuple[float, float]:
    """The highest value, and the lowest peak of any stretch of that width."""
    stretches = np.lib.stride_tricks.sliding_window_view(history, width)[:: max(1, width // 24)]
    return float(history.max()), float(stretches.max(axis=1).min())
