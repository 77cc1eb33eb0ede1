"""Parses blocks of unquoted CSV rows with pandas, which is much faster for large files.

If a cell is not a number, the caller falls back to the general table reader, which reports the line and the problem.
"""

from __future__ import annotations

from collections.abc import Sequence
from io import StringIO

import numpy as np

from loggos.planner.types import Floats


def parse_plain_columns(
    text: str, delimiter: str, texts: Sequence[int], numbers: Sequence[int]
) -> tuple[dict[int, list[str]], dict[int, Floats]] | None:
    """Return the text columns and the numeric columns by index, or None if a numeric cell is invalid. Empty cells become NaN."""
    import pandas  # slow to import

    indices = sorted({*texts, *numbers})
    try:
        frame = pandas.read_csv(
            StringIO(text), sep=delimiter, header=None, usecols=indices, quoting=3, keep_default_na=False,
            na_values={place: [""] for place in numbers}, dtype={place: float if place in numbers else str for place in indices},
        )  # fmt: skip
    except ValueError:
        return None
    found = {place: np.asarray(frame[place], dtype=np.float64) for place in numbers}
    return {place: frame[place].tolist() for place in texts}, found
