"""Reads access logs of nginx, Apache and HAProxy, with or without a syslog prefix. Each line is one request.

The time is the text in square brackets, and the status follows the request line or HAProxy's timers. The duration is read only
where it is unambiguous: from HAProxy's timers, or from `rt=`, `request_time=` or `request_time:` in a custom format.

Sources: Apache, "Log Files", Common and Combined Log Format; nginx, ngx_http_log_module; HAProxy 2.8, "HTTP log format".
"""

from __future__ import annotations

import math
import re
from itertools import islice
from pathlib import Path
from typing import Final

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.observe.data_files import data_lines
from loggos.planner.observe.dates import parse_timestamp
from loggos.planner.observe.findings import FindingKind, FindingLog, Observation, Severity
from loggos.planner.observe.request_aggregation import RequestAggregator

STEP_S: Final = 60.0
_TIME: Final = re.compile(r"\[(\d{1,2}/[A-Za-z]{3}/\d{4}:\d{2}:\d{2}:\d{2}(?:\.\d+)?(?: [+-]\d{4})?)\]", re.ASCII)
_STATUS: Final = re.compile(r'" ([1-5]\d\d) ', re.ASCII)
_TIMERS: Final = re.compile(r" -?\d+/-?\d+/-?\d+/-?\d+/\+?(\d+) (-?\d+) ", re.ASCII)
_NAMED: Final = re.compile(r'(?:\brt|request_time)["\']?[=:]\s?["\']?(\d+\.\d+)', re.ASCII)
_BLOCK: Final = 8192
_BAD_SHARE_MAX: Final = 0.5


def is_access_log(first_lines: list[str]) -> bool:
    """Return whether most of these lines are access log entries."""
    lines = [line for line in first_lines if line.strip() and not line.startswith("#")]
    return bool(lines) and sum(_parse_line(line) is not None for line in lines) * 2 > len(lines)


def read_access_log(path: Path, encoding: str = "") -> Observation:
    """Read an HTTP access log into time series of request rate, failures and latency, with one point per minute.

    Raises InputError if most lines are not log entries.
    """
    finding_log = FindingLog()
    source = str(path)
    lines = data_lines(path, encoding)
    requests = RequestAggregator(source, STEP_S)
    memo: dict[str, tuple[float, bool]] = {}
    number = bad = naive = 0
    while block := list(islice(lines, _BLOCK)):
        times = []
        failed = []
        durations_s = []
        for line in block:
            number += 1
            found = _parse_line(line)
            if found is None:
                if line.strip() and not line.startswith("#"):
                    bad += 1
                    what = f"{line[:60].strip()!r} is not a log entry: skipped"
                    finding_log.add(FindingKind.BAD_LINE, Severity.WARNING, what, f"{source}:{number}")
                continue
            text, status, seconds = found
            if text not in memo:
                if len(memo) > _BLOCK:
                    memo.clear()
                moment = parse_timestamp(text, None)
                memo[text] = (math.nan, False) if moment is None else (moment.seconds, moment.offset_s is None)
            time_s, is_naive = memo[text]
            naive += is_naive
            times.append(time_s)
            failed.append(status >= 500 or status < 0)
            durations_s.append(seconds)
        durations = np.array(durations_s)
        requests.add(np.array(times), np.array(failed, dtype=bool), durations if np.isfinite(durations).any() else None)
    if bad > _BAD_SHARE_MAX * number:
        raise InputError(f"{source}: {bad:,} of {number:,} lines are not nginx, Apache or HAProxy log entries")
    if naive:
        what = f"{naive:,} times have no zone: assuming UTC"
        finding_log.add(FindingKind.TIME_ZONE, Severity.NOTE, what, source)
    return requests.observation(finding_log)


def _parse_line(line: str) -> tuple[str, int, float] | None:
    """Return an access log line's timestamp text, HTTP status and duration in seconds (NaN if absent), or None if invalid."""
    when = _TIME.search(line)
    if when is None:
        return None
    if timers := _TIMERS.search(line, when.end()):
        return when[1], int(timers[2]), int(timers[1]) / 1_000
    status = _STATUS.search(line, when.end())
    if status is None:
        return None
    named = _NAMED.search(line, status.end())
    return when[1], int(status[1]), float(named[1]) if named else math.nan
