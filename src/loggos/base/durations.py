"""Reads and writes lengths of time, for people."""

from __future__ import annotations

import re
from fractions import Fraction
from typing import Final

_UNIT_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
NUMBER: Final = r"(\d{1,15}(?:\.\d{1,15})?|\.\d{1,15})"
AMOUNT: Final = re.compile(rf"{NUMBER}\s*([a-z]*)\s*", re.ASCII)  # a number and its unit
DURATION_HINT: Final = 'write it like "500ms", "30s", "5m", "1h30m" or "2d"'
_UNITS_S: Final = (("d", 86_400), ("h", 3_600), ("min", 60))


def duration_in_ms(text: str) -> Fraction | None:
    """Return the milliseconds in a text such as "1.5s" or "1h30m", or None if it is not a duration with a unit."""
    parts = AMOUNT.findall(text)
    if not parts or AMOUNT.sub("", text.strip()) or any(unit not in _UNIT_MS for _, unit in parts):
        return None
    return sum((Fraction(number) * _UNIT_MS[unit] for number, unit in parts), Fraction())


def duration(ms: float) -> str:
    """Return a length of time in its largest unit that gives at least two, such as "90 s" or "3 h"."""
    seconds = int(max(ms, 0) // 1000)
    unit, size = _unit_for(seconds)
    return f"{seconds // size} {unit}"


def time_left(ms: float) -> str:
    """Like `duration`, but rounded to the nearest unit, so that a period of 3 days that has just begun is "3 d"."""
    seconds = max(ms, 0) / 1000
    unit, size = _unit_for(seconds)
    return f"{round(seconds / size)} {unit}"


def _unit_for(seconds: float) -> tuple[str, int]:
    return next((each for each in _UNITS_S if seconds >= 2 * each[1]), ("s", 1))
