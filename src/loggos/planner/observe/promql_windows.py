"""Detects PromQL queries that miss part of the time. For example, `rate(x[5m])` evaluated hourly sees 5 minutes of every 60.

Source: Prometheus, "Querying basics": range vector selectors, time durations and subqueries.
"""

from __future__ import annotations

import re
from typing import Final

from loggos.planner.observe.findings import Finding, FindingKind, Severity, format_duration

_WINDOW: Final = re.compile(r"\[\s*((?:\d+(?:ms|[smhdwy]))+)\s*(:[^\]]*)?\]", re.ASCII)
_PART: Final = re.compile(r"(\d+)(ms|[smhdwy])", re.ASCII)
_SECONDS: Final = {"ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3_600.0, "d": 86_400.0, "w": 604_800.0, "y": 31_536_000.0}


def windows_s(query: str) -> list[float]:
    """Return the length of each range in a PromQL query, such as 300 for [5m]."""
    return [sum(int(count) * _SECONDS[unit] for count, unit in _PART.findall(found[1])) for found in _WINDOW.finditer(query)]


def check_window_coverage(query: str, step_s: float) -> tuple[Finding, ...]:
    """Return a warning if the longest range selector in a PromQL query, such as [5m], is shorter than the query's step.

    Such a query misses the bursts between its windows. The result is a tuple, which is empty if there is no problem.
    """
    windows = windows_s(query)
    if not windows or max(windows) >= 0.99 * step_s:
        return ()
    widest = max(windows)
    what = (
        f"a window of {format_duration(widest)}, evaluated every {format_duration(step_s)},"
        f" sees {widest / step_s:.0%} of the time"
    )
    minutes = f"{step_s / 60:g}m" if step_s % 60 == 0 else f"{step_s:g}s"
    advice = f"bursts between windows are missed: write [{minutes}] for the average load, or use --step-s {widest:g}"
    return (Finding(FindingKind.GAP, Severity.SERIOUS, what, advice=advice),)
