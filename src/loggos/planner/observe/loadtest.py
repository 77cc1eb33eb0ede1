"""Reads the results of a load test: a table of loads (users, threads or nodes) and the throughput at each."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from loggos.base.errors import InputError
from loggos.base.limits import OBSERVE_LINE_BYTES_MAX
from loggos.lib.tabular.sheet import Sheet
from loggos.lib.tabular.text import TextLines
from loggos.planner.fit.points import Points
from loggos.planner.observe.column_detection import split_unit
from loggos.planner.observe.findings import Observation
from loggos.planner.observe.quantities import quantity_of
from loggos.planner.observe.units import period_in_name_s
from loggos.planner.types import Floats, Series


def read_points(path: Path, encoding: str = "") -> Points:
    """Read load test results from a CSV file with a load and its throughput in each row.

    Raises InputError for an invalid row, or if the header names another quantity, such as a latency.
    """
    advice = "save it as text in UTF-8, or name its encoding, as with --encoding cp1252"
    sheet = Sheet(iter(TextLines(path, OBSERVE_LINE_BYTES_MAX, encoding, advice)), str(path))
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
    _check_throughput(sheet, load, value)
    return Points(load, value, source=str(path))


def _check_throughput(sheet: Sheet, load: Floats, value: Floats) -> None:
    """Raise InputError if the header names another quantity in the place of the throughput. Its period does not matter."""
    column = [name for index, name in enumerate(sheet.names) if sheet.first_cells(index)][-1]
    series = Series(*split_unit(column), load, value)
    is_per_time = period_in_name_s(column) is not None or column.rstrip(")]").endswith("ps")  # as in Mbps
    if quantity_of(series, Observation((series,))).other and not is_per_time and "throughput" not in column.lower():
        raise InputError(
            f"{sheet.source}:{sheet.line}: the second column, {column}, is not a throughput: put the load first and the "
            "throughput second, with a header such as users,requests/s"
        )
