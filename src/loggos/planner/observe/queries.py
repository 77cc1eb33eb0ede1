"""Derives the unit of a time series from the PromQL or Datadog query that a monitoring export uses as the series' name.

The capacity planner uses this to convert the user's data into requests per second. A query states a unit only if every part of it
is known to keep or to set the unit. With arithmetic or an unknown function, the unit is unknown.

Sources: Prometheus, "Query functions" and "Recording rules"; Datadog, "Metric Type Modifiers" and "Rollup".
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from loggos.planner.observe.promql_windows import windows_s
from loggos.planner.observe.units import COUNT, rate_unit

# Strings, selectors such as {job="web"}, and groupings such as "by (host)". None of them affects the unit.
_FILTERS: Final = re.compile(r'"(?:[^"\\]|\\.)*"|\{(?:"(?:[^"\\]|\\.)*"|[^{}"])*\}|\b(?:by|without)\s*\([^()]*\)')
_CALL: Final = re.compile(r"(\w+)\s*\(")
# Matches a metric's name: an identifier that is neither followed by "(" nor part of a range such as [5m].
_METRIC: Final = re.compile(r"(?<![\w\[])[A-Za-z_][\w.:]*+(?!\s*\()")
_NAME_LABEL: Final = re.compile(r'__name__="([^"]*)"')
_DATADOG_AGGREGATOR: Final = re.compile(r"\b(?:sum|avg|min|max):")
_DATADOG_METHOD: Final = re.compile(r"\.\w+\([^()]*\)")  # as in ".as_count()"
_ARITHMETIC: Final = re.compile(r"[*/%^]")
_SUM_ROLLUP: Final = re.compile(r"\.rollup\(\s*sum")
_OTHER_ROLLUP: Final = re.compile(r"\.rollup\(\s*(?!sum|\d)")  # Matches a Datadog rollup with another method than the sum.
_SUBQUERY_RANGE: Final = re.compile(r"\[[^][:]*:[^][]*\]")  # as in "[1h:5m]"
# The end of a recording rule's name, as in "job:requests:rate5m".
_RECORDED_RATE: Final = re.compile(r":(?:\w+_)?i?rate(?:\d+[smhd])?(?::sum)?$")
# Matches avg, min or max as an aggregation, in Datadog's or PromQL's syntax.
_OF_ONE_HOST: Final = re.compile(r"(?:avg|min|max)\s*(?::|\(|by\b|without\b)")
# The unit that each function gives to its result. The first match counts, so Datadog's per_… come before as_count(), which they
# may enclose.
_SETS_UNIT: Final = {
    "per_second": "1/s", "per_minute": "1/min", "per_hour": "1/h", "as_rate": "1/s", "as_count": COUNT, "rate": "1/s",
    "irate": "1/s",
}  # fmt: skip
# The result of these functions has the unit of their argument.
_KEEPS_UNIT: Final = frozenset((
    "sum", "avg", "min", "max", "topk", "avg_over_time", "min_over_time", "max_over_time", "quantile_over_time", "round", "ceil",
    "floor", "abs", "clamp_min", "vector", "label_replace", "histogram_count", "rollup", "fill", "default_zero",
))  # fmt: skip
FUNCTIONS: Final = frozenset((*_SETS_UNIT, *_KEEPS_UNIT, "increase", "histogram_quantile"))


class Query(NamedTuple):
    """What a query says about its result.

    `unit` is "" if the query leaves it open. `is_raw` is true if the values are in the metrics' own unit. `is_of_one_host` is
    true for an average or an extreme over several series, which is less than their sum.
    """

    metrics: list[str]
    unit: str
    is_raw: bool
    is_of_one_host: bool


def parse_query(text: str) -> Query | None:
    """Return what a query says about its result, or None if the text is an ordinary name."""
    has_call = any(f"{name}(" in text for name in FUNCTIONS)
    if not has_call and "{" not in text and not _RECORDED_RATE.search(text):
        return None
    bare = _FILTERS.sub(" ", text)
    calls = set(_CALL.findall(bare))
    metrics = _metrics(text, bare, calls)
    # histogram_quantile marks a text as a query, but its result is a quantile such as a latency, whose unit is unknown.
    has_known_calls = calls <= FUNCTIONS - {"histogram_quantile"}
    is_understood = has_known_calls and not _ARITHMETIC.search(bare) and not _OTHER_ROLLUP.search(bare)
    unit = _unit(bare, calls, metrics) if is_understood else ""
    is_summed_over_time = _SUM_ROLLUP.search(bare) is not None
    is_raw = is_understood and calls <= _KEEPS_UNIT and not unit and not is_summed_over_time
    return Query(metrics, unit, is_raw, is_of_one_host=_OF_ONE_HOST.match(text) is not None)


def _metrics(text: str, bare: str, calls: set[str]) -> list[str]:
    """Return the names of the metrics in a query. `bare` is its text without filters, and `calls` are its functions."""
    operands = _DATADOG_METHOD.sub(" ", _DATADOG_AGGREGATOR.sub("", bare))
    metrics = [name for name in _METRIC.findall(operands) if name not in ("by", "or", "offset")]
    metrics += _NAME_LABEL.findall(text)
    # Both forms return a histogram's number of observations, so they are treated like its metric NAME_count.
    if "histogram_count" in calls or 'le="+Inf"' in text:
        return [f"{name.removesuffix('_bucket')}_count" for name in metrics]
    return metrics


def _unit(bare: str, calls: set[str], metrics: list[str]) -> str:
    """Return the unit that a query's functions or recorded rates give to its result, or "" if they give none."""
    if "increase" in calls:  # increase() counts the events in its window, so that window is the period of the rate.
        windows = set(windows_s(_SUBQUERY_RANGE.sub("", bare)))
        is_uniform = len(windows) == 1 and not calls & _SETS_UNIT.keys()
        return rate_unit(windows.pop()) if is_uniform else ""
    if metrics and all(map(_RECORDED_RATE.search, metrics)):
        return "1/s"
    return next((unit for name, unit in _SETS_UNIT.items() if name in calls), "")
