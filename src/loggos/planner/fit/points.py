"""Validated pairs of load and measured value, the input of every fit.

A value is a throughput, a response time or a utilisation, so it is never negative. `ordered` points are in time order, and
cross-validation never predicts them from later points.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.types import Floats, Series


@dataclass(frozen=True, slots=True, eq=False)
class Points:
    """Measurements to fit a curve to: a load (such as the number of users), and the value (such as throughput) measured at each.

    `source` is the file or address to name in messages. Raises InputError if a number is negative or not finite.
    """

    load: Floats
    value: Floats
    load_name: str = "load"
    value_name: str = "throughput_per_s"
    ordered: bool = False
    source: str = ""

    def __post_init__(self) -> None:
        if self.load.ndim != 1 or self.load.shape != self.value.shape:
            raise InputError(
                f"{self.message_prefix}{self.load.size} loads and {self.value.size} values: give one value for each load"
            )
        for index, (load, value) in enumerate(zip(self.load, self.value, strict=True)):
            for name, number in ((self.load_name, load), (self.value_name, value)):
                if not np.isfinite(number):
                    raise InputError(
                        f"{self.message_prefix}point {index + 1}: {name} is {number}: leave the point out or measure it again"
                    )
                if number < 0:
                    raise InputError(
                        f"{self.message_prefix}point {index + 1}: {name} is {number:g}, below 0:"
                        " if it is a rate of a counter, the"
                        " counter was reset; leave the point out or measure it again"
                    )

    def __len__(self) -> int:
        return int(self.load.size)

    @property
    def message_prefix(self) -> str:
        """The points' source (a file or an address) and a colon, to start an error message with, or "" if unknown."""
        return f"{self.source}: " if self.source else ""

    def subset(self, rows: Sequence[int] | Floats) -> Points:
        """Return only the measurements whose indices are in `rows`."""
        chosen = np.asarray(rows, dtype=np.intp)
        return Points(self.load[chosen], self.value[chosen], self.load_name, self.value_name, self.ordered, self.source)


def points(load: Sequence[float] | Floats, value: Sequence[float] | Floats, value_name: str = "throughput_per_s") -> Points:
    """Build validated measurements for curve fitting from a sequence of loads and the value that was measured at each."""
    return Points(np.asarray(load, dtype=np.float64), np.asarray(value, dtype=np.float64), value_name=value_name)


def points_from_series(load: Series, value: Series) -> Points:
    """Pair two time series by timestamp into (load, value) measurements for curve fitting.

    Raises InputError if no times match.
    """
    _, load_rows, value_rows = np.intersect1d(load.times_s, value.times_s, assume_unique=True, return_indices=True)
    source = load.source if load.source == value.source else f"{load.source} and {value.source}"
    if not load_rows.size:
        raise InputError(
            f"{source}: {load.name} and {value.name} have no time in common: sample both at the same times,"
            " or resample both to the same step"
        )
    return Points(load.values[load_rows], value.values[value_rows], load.name, value.name, ordered=True, source=source)


def rate(counter: Series) -> Series:
    """Return a counter's increase per second between consecutive samples, each dated at the later sample.

    Raises InputError if the counter ever decreases, because a reset hides the true increase.
    """
    steps = np.diff(counter.values)
    if steps.size == 0:
        raise InputError(f"{counter.source or counter.name}: a rate needs two samples of a counter or more; measure longer")
    if not np.isfinite(counter.values).all():
        index = int(np.flatnonzero(~np.isfinite(counter.values))[0])
        raise InputError(f"{counter.source or counter.name}: sample {index + 1} is {counter.values[index]}: leave it out")
    if (steps < 0).any():
        index = int(np.flatnonzero(steps < 0)[0])
        raise InputError(
            f"{counter.source or counter.name}: counter {counter.name} falls from {counter.values[index]:g} to"
            f" {counter.values[index + 1]:g} at {counter.times_s[index + 1]:.0f} s: it was reset; measure between resets, or give"
            " rates instead of the counter"
        )
    gaps = np.diff(counter.times_s)
    if (gaps <= 0).any():
        index = int(np.flatnonzero(gaps <= 0)[0])
        raise InputError(
            f"{counter.source or counter.name}: the clock goes from {counter.times_s[index]:.0f} s to"
            f" {counter.times_s[index + 1]:.0f} s: sort the samples and leave out repeated ones"
        )
    return Series(counter.name, f"{counter.unit}/s", counter.times_s[1:], steps / gaps, counter.labels, counter.source)
