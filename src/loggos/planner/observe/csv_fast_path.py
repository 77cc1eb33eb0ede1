"""Many rows of plain cells at once, by pandas' parser: a year of minutes has ten million numbers. What it does not take for a
number goes through loggos.lib.tabular, which says what is wrong with it, and where."""

from __future__ import annotations

from collections.abc import Sequence
from io import StringIO

import numpy as np

from loggos.planner.types import Floats


def parse_plain_columns(
    text: str, delimiter: str, texts: Sequence[int], numbers: Sequence[int]
) -> tuple[dict[int, list[str]], dict[int, Floats]] | None:
    """The columns at these places of lines without quotes, by place; an empty cell is NaN. None: a cell of `numbers` is none."""
    import pandas  # heavy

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
