"""Parses blocks of unquoted CSV rows with pandas, which is much faster for large files.

If a cell is not a number, the caller falls back to the general table reader, which reports the line and the problem.
"""

from __future__ import annotations

import csv
from collections.abc import Sequence
from io import StringIO

import numpy as np

from loggos.planner.types import Floats


def parse_plain_columns(
    text: str, delimiter: str, text_columns: Sequence[int], numeric_columns: Sequence[int]
) -> tuple[dict[int, list[str]], dict[int, Floats]] | None:
    """Parse unquoted CSV text with pandas, and return two dicts by column index: the text columns and the numeric columns.

    Empty numeric cells become NaN. Returns None if a numeric cell is invalid.
    """
    import pandas  # slow to import

    indices = sorted({*text_columns, *numeric_columns})
    try:
        frame = pandas.read_csv(
            StringIO(text),
            sep=delimiter,
            header=None,
            usecols=indices,
            quoting=csv.QUOTE_NONE,
            keep_default_na=False,
            na_values={index: [""] for index in numeric_columns},
            dtype={index: float if index in numeric_columns else str for index in indices},
        )
    except ValueError:
        return None
    values = {index: np.asarray(frame[index], dtype=np.float64) for index in numeric_columns}
    return {index: frame[index].tolist() for index in text_columns}, values
