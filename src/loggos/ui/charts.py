"""Time series as static/charts.js draws them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import msgspec

Unit = Literal["", "bytes", "bytes/s", "cores", "/s", "ms", "%"]


@dataclass(frozen=True, slots=True)
class Series:
    """Values by Unix time in seconds. A value of None interrupts the line. `interval` has times, lows and highs."""

    name: str
    points: Sequence[tuple[float, float | None]]
    is_dashed: bool = False
    interval: Sequence[tuple[float, float, float]] = ()


@dataclass(frozen=True, slots=True)
class Chart:
    """Series with one unit."""

    title: str
    unit: Unit
    series: Sequence[Series]

    @property
    def has_data(self) -> bool:
        """Whether there are enough points for a line."""
        return any(len(each.points) > 1 for each in self.series)

    def to_json(self) -> str:
        """Return the chart for the browser, in printable ASCII, because a page's escapes of other characters are not JSON."""
        plain = msgspec.json.decode(msgspec.json.encode(self))  # Unlike `json`, this turns NaN into null.
        return json.dumps(plain, separators=(",", ":"))
