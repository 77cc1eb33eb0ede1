"""What load generators write: a row for each request (JMeter, hey), a row for each measurement (k6), or a summary (hey, wrk).

Locust's history is a table as any other. Source: Apache JMeter, "Listeners", CSV log format; k6, "CSV" and "JSON" output; the
help of hey -o csv; what wrk prints.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np

from loggos.base.errors import InputError
from loggos.base.limits import OBSERVE_LINE_BYTES_MAX
from loggos.lib.tabular import number_formats
from loggos.lib.tabular.sheet import Sheet
from loggos.lib.tabular.text import TextLines
from loggos.planner.observe.dates import parse_timestamp
from loggos.planner.observe.findings import FindingKind, FindingLog, Observation, Severity
from loggos.planner.observe.request_aggregation import REQUESTS, RequestAggregator
from loggos.planner.observe.timecolumn import TimeColumnParser
from loggos.planner.types import Floats, Series

STEP_S: Final = 1.0
JMETER: Final = ("timestamp", "elapsed", "label")  # columns as _key has them, the time first
HEY: Final = ("offset", "responsetime", "statuscode")
K6: Final = ("timestamp", "metricname", "metricvalue")
_BLOCK: Final = 8192
_RATE: Final = re.compile(r"^\s*Requests/sec:\s+([\d.]+)\s*$", re.MULTILINE)
_AVERAGE: Final = re.compile(r"^\s*(?:Average:\s+([\d.]+) secs|Latency\s+([\d.]+)(us|ms|s)\b)", re.MULTILINE)
_SECONDS: Final = {"us": 1e-6, "ms": 1e-3, "s": 1.0}


def reader_for_header(names: Sequence[str]) -> Callable[[Path], Observation] | None:
    """Who reads a table with this heading; None: it is no load generator's."""
    keys = [_column_key(name) for name in names]
    for wanted, read in ((K6, read_k6_table), (HEY, read_hey), (JMETER, read_jmeter)):
        if all(key in keys for key in wanted):
            return read
    return None


def _column_key(name: str) -> str:
    """Of a column, however people write its words: "Response Time" is response-time."""
    return re.sub(r"[\W_]", "", name.lower())


def read_jmeter(path: Path) -> Observation:
    """Samples: when each began, how many milliseconds it took, whether it succeeded."""
    requests, finding_log = RequestAggregator(str(path), STEP_S), FindingLog()
    for when, table in _read_blocks(path, JMETER, finding_log):
        success = table.cells("success")
        failed = np.array([cell.strip().lower() == "false" for cell in success], dtype=bool) if success else None
        requests.add(when, failed, table.numbers("elapsed") / 1_000)
    return requests.observation(finding_log)


def read_k6_table(path: Path) -> Observation:
    """Of all measurements, those of HTTP requests: how many, how long, how many failed."""
    requests, finding_log = RequestAggregator(str(path), STEP_S), FindingLog()
    for when, table in _read_blocks(path, K6, finding_log):
        _add_k6(requests, np.array(table.cells("metricname")), when, table.numbers("metricvalue"))
    return requests.observation(finding_log)


def _add_k6(requests: RequestAggregator, names: Any, when: Floats, values: Floats) -> None:
    """A request is one http_req_duration (in ms); http_req_failed is 1 for one that failed."""
    timed, failed = names == "http_req_duration", (names == "http_req_failed") & (values > 0)
    requests.add(when[timed], None, values[timed] / 1_000)
    requests.add_failures(when[failed])


def read_hey(path: Path) -> Observation:
    """Requests by the seconds after the start at which each was sent."""
    requests, finding_log = RequestAggregator(str(path), STEP_S), FindingLog()
    for when, table in _read_blocks(path, HEY, finding_log, unit="s"):
        status = table.numbers("statuscode")
        requests.add(when, ~((status >= 200) & (status < 500)), table.numbers("responsetime"))
    return requests.observation(finding_log)


class _Table(NamedTuple):
    """Some rows, as columns by their keys."""

    columns: dict[str, tuple[str, ...]]
    marks: number_formats.NumberFormat

    def cells(self, key: str) -> tuple[str, ...]:
        """Nothing: there is no such column."""
        return self.columns.get(key, ())

    def numbers(self, key: str) -> Floats:
        return np.frombuffer(number_formats.parse_column(self.cells(key), self.marks).values)


def _read_blocks(
    path: Path, needed: Sequence[str], finding_log: FindingLog, unit: str | None = None
) -> Iterator[tuple[Floats, _Table]]:
    """Of a table, block by block: its times, and all columns; rows that lack one that is needed are left out. `unit`: of the
    times, if it is known."""
    sheet = Sheet(iter(TextLines(path, OBSERVE_LINE_BYTES_MAX)), str(path))
    keys = [_column_key(name) for name in sheet.names]
    place, width, least = keys.index(needed[0]), len(keys), 1 + max(keys.index(key) for key in needed)
    cells = [row[place] for row in sheet.first.rows if place < len(row)]
    times = TimeColumnParser(cells, sheet.marks, str(path), finding_log, unit=unit)
    for lines, rows in sheet.blocks():
        if cut := [line for line, row in zip(lines, rows, strict=True) if len(row) < least]:
            finding_log.add(
                FindingKind.BAD_LINE, Severity.WARNING, f"{len(cut)} row(s) from here on are cut: left out", f"{path}:{cut[0]}"
            )
            lines = [line for line, row in zip(lines, rows, strict=True) if len(row) >= least]
        rows = [row if len(row) == width else [*row[:width], *[""] * (width - len(row))] for row in rows if len(row) >= least]
        if rows:
            columns = dict(zip(keys, zip(*rows, strict=True), strict=True))
            yield times.read(columns[needed[0]], lines), _Table(columns, sheet.marks)


# --- k6's lines of JSON ------------------------------------------------------------------------------------------------------


class _Data(msgspec.Struct):
    time: str = ""
    value: float = 0.0


class _Line(msgspec.Struct):
    type: str = ""
    metric: str = ""
    data: _Data = msgspec.field(default_factory=_Data)


def is_k6_json(first_lines: Sequence[str]) -> bool:
    first = next((line.replace(" ", "") for line in first_lines if line.startswith("{")), "")
    return '"metric"' in first and ('"type":"Metric"' in first or '"type":"Point"' in first)


def read_k6_json(path: Path) -> Observation:
    """The same measurements, a line of JSON each."""
    requests, finding_log = RequestAggregator(str(path), STEP_S), FindingLog()
    lines, decode = TextLines(path, OBSERVE_LINE_BYTES_MAX), msgspec.json.Decoder(_Line, strict=False).decode
    number = 0
    while block := list(islice(lines, _BLOCK)):
        points = []
        for line in block:
            number += 1
            try:
                found = decode(line)
            except msgspec.DecodeError as error:
                finding_log.add(FindingKind.BAD_LINE, Severity.WARNING, f"{error}: left out", f"{path}:{number}")
                continue
            if found.type == "Point":
                points.append((found.metric, _seconds(found.data.time), found.data.value))
        if points:
            names, times, values = zip(*points, strict=True)
            _add_k6(requests, np.array(names), np.array(times), np.array(values))
    return requests.observation(finding_log)


def _seconds(text: str) -> float:
    moment = parse_timestamp(text, None)
    return float("nan") if moment is None else moment.seconds


# --- summaries ---------------------------------------------------------------------------------------------------------------


def is_summary(first_lines: Sequence[str]) -> bool:
    return _RATE.search("".join(first_lines)) is not None


def read_summary(text: str, source: str) -> Observation:
    """One point: the rate of the whole run, and the mean latency. InputError: neither hey nor wrk has written it."""
    rate, average = _RATE.search(text), _AVERAGE.search(text)
    if rate is None:
        raise InputError(f"{source} names no rate of requests (Requests/sec: …)")
    finding_log = FindingLog()
    advice = "to fit a law, write the load and the rate of several runs into a table, for `loggos plan fit`"
    finding_log.add(FindingKind.TOO_FEW, Severity.NOTE, "one run of a load generator is one point", source, advice)
    at = np.zeros(1)
    found = [Series(REQUESTS, "1/s", at, np.array([float(rate[1])]), {}, source)]
    if average is not None:
        seconds = float(average[1]) if average[1] else float(average[2]) * _SECONDS[average[3]]
        found.append(Series("latency", "s", at, np.array([seconds]), {}, source))
    return Observation(tuple(found), finding_log.findings())
