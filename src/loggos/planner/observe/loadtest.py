"""Reads the results of a load test: a table of loads (users, threads or nodes) and the throughput at each."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from loggos.base.errors import InputError
from loggos.base.limits import OBSERVE_LINE_BYTES_MAX
from loggos.lib.tabular.sheet import Sheet
from loggos.lib.tabular.text import TextLines
from loggos.planner.fit.points import Points


def read_points(path: Path) -> Points:
    """Read load test results from a CSV file with a load and its throughput in each row. Raises InputError for an invalid row."""
    sheet = Sheet(iter(TextLines(path, OBSERVE_LINE_BYTES_MAX)), str(path))
    pairs: list[tuple[float, float]] = []
    for lines, rows in sheet.blocks():
        for line, row in zip(lines, rows, strict=True):
            cells = [cell for cell in map(str.strip, row) if cell]
            values = [sheet.marks.number(cell) for cell in cells]
            if len(values) != 2 or values[0] is None or values[1] is None:
                raise InputError(
                    f"{path}:{line}: {sheet.delimiter.join(row)!r} is not two numbers: write a load and its throughput, no unit"
                )
            pairs.append((values[0], values[1]))
    if not pairs:
        raise InputError(f"{path}:{sheet.line}: a header and no rows: write a load and its throughput in each")
    load, value = np.array(pairs).T
    return Points(load, value, source=str(path))
