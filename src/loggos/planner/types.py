"""Value types that all parts of the planner share: estimates with intervals, and time series."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

Floats = NDArray[np.float64]


class Estimate(NamedTuple):
    """An estimated value with an interval, from `low` to `high`, that contains the true value with probability `level`."""

    value: float
    low: float
    high: float
    level: float = 0.95

    def __str__(self) -> str:
        return f"{self.value:,.4g} [{self.low:,.4g}, {self.high:,.4g}]"


@dataclass(frozen=True, slots=True)
class Series:
    """A time series. `times_s` holds strictly increasing seconds since the epoch, and `values` has the same length."""

    name: str
    unit: str
    times_s: Floats
    values: Floats
    labels: dict[str, str] = field(default_factory=dict)
    source: str = ""  # the file or address it came from, for messages
