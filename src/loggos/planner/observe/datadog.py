"""Reads a saved JSON response of Datadog's API for metric queries, as input for the capacity planner.

The result is an `Observation`: the time series, with notes on their quality (*findings*). The CSV files that Datadog's dashboards
export are read elsewhere, as ordinary tables.

Source: Datadog API reference, Metrics, "Query timeseries points" (GET /api/v1/query).
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from loggos.base.errors import InputError
from loggos.planner.observe.findings import FindingLog, Observation
from loggos.planner.observe.jsonfile import decode_json, is_json, read_json_document
from loggos.planner.observe.series_builder import SeriesBuilder, SeriesKey

# These JSON keys distinguish Datadog's responses from others.
_OWN_KEYS: Final = re.compile(r'"(?:pointlist|res_type|resp_version)"\s*:')
# The symbol for each of Datadog's names of units.
_UNITS: Final = {"percent": "%", "byte": "B", "second": "s", "millisecond": "ms", "minute": "min", "hour": "h"}


class _Unit(msgspec.Struct):
    name: str = ""


class _Series(msgspec.Struct):
    """One series of a response. `unit` is the unit of the values, followed for a rate by its unit of time: byte, second."""

    metric: str = ""
    expression: str = ""
    scope: str = "*"
    unit: list[_Unit | None] | None = None
    pointlist: list[tuple[float, float | None]] = []  # times are in milliseconds


class _Response(msgspec.Struct):
    series: list[_Series] = []
    error: str | None = None


def is_datadog(first_lines: Sequence[str]) -> bool:
    """Return whether a file with these first lines is a response of Datadog's API."""
    return is_json(first_lines) and _OWN_KEYS.search("".join(first_lines)) is not None


def read_datadog(path: Path, encoding: str = "") -> Observation:
    """Read a saved response into time series that are named by their queries. Raises InputError if it holds no points."""
    finding_log = FindingLog()
    source = str(path)
    builder = SeriesBuilder(source, finding_log)
    response = decode_json(read_json_document(path, encoding), _Response, source, "response of Datadog's API")
    for result in response.series:
        unit = "/".join(_UNITS.get(part.name, part.name) for part in result.unit or () if part is not None)
        name = result.expression or f"{result.metric}{{{result.scope}}}"
        # The series has no labels, because its name includes its scope.
        key = SeriesKey(name, unit, ())
        for time_ms, value in result.pointlist:
            # The final 0 says that the point has no line number for messages.
            builder.add(key, time_ms / 1_000, math.nan if value is None else value, 0)
    series = builder.series()
    if not series:
        raise InputError(f"{source} holds no points: {response.error or 'check the query and its time range'}")
    return Observation(series, finding_log.findings())
