"""Decides what a time series measures and over which period, from its unit, its name and its values.

The capacity planner needs requests per second, from whatever monitoring export the user supplies. An `Observation` holds the
series of one export. A series' name may be a whole PromQL or Datadog query, which is *raw* if it leaves its metric's unit
unchanged.

The period comes from the unit ("req/min"), the name ("requests per day") or the query ("rate(…)"). If none of them states it, or
two disagree, it is *open*, and the user is asked. A unit that the user has stated overrides the file.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

import numpy as np

from loggos.planner.observe import units
from loggos.planner.observe.findings import Observation, looks_like_gauge
from loggos.planner.observe.queries import Query, parse_query
from loggos.planner.types import Series

# A column with one of these names does not say what it measures. One of the METRIC_LABELS may then name the metric.
GENERIC_NAMES: Final = ("value", "values", "_value", "sum", "average", "minimum", "maximum")
METRIC_LABELS: Final = ("query", "metric", "metric_name", "metricname", "__name__", "series", "_measurement", "_field")

# Words which show that a series is not a number of requests. One of _FAILURES always does. One of _MEASURES does unless the
# series is a rate of requests. One of _SUBJECTS does unless the name also has a word for requests, as "users_api_requests" has.
_FAILURES: Final = frozenset((
    "error", "errors", "failure", "failures", "failed", "timeouts", "throttles", "throttled", "blocked", "rejected", "denied",
    "dropped", "slow",
))  # fmt: skip
_MEASURES: Final = frozenset((
    "cpu", "mem", "memory", "ram", "latency", "duration", "time", "seconds", "milliseconds", "ms", "temperature", "temperatur",
    "ratio", "percent", "percentage", "pct", "utilization", "utilisation", "size", "bytes", "byte", "bits", "kb", "mb", "gb",
    "kib", "mib", "gib", "kbit", "mbit", "gbit", "bps", "kbps", "mbps", "gbps", "cost",
    "dollars", "euros", "active", "concurrent", "flight", "inflight", "pending", "queued", "length", "growth", "change",
))  # fmt: skip
_SUBJECTS: Final = frozenset((
    "connection", "connections", "users", "visitors", "sessions", "threads", "cores", "healthy", "disk", "network", "packets",
    "usage", "depth", "lag", "revenue",
))  # fmt: skip
_BYTES: Final = re.compile(r"[kKMG]i?B\b|\bB/")
# The end of a histogram's count, as in "request_duration_seconds_count".
_OBSERVATIONS: Final = re.compile(r"(?:[_.](?:duration|latency|time|size|seconds|milliseconds|ms|bytes))+[_.]count$")
_STATISTIC: Final = re.compile(r"\b(?:average|avg|mean|median|min|minimum|max|maximum|peak|p\d+|sample ?count|rate)\b")
# Matches words that say that the values are in thousands or millions, such as "k", "mio", "000s" and "x1000".
_SCALED: Final = re.compile(r"\b(?:thousands?|millions?|k|[km]req|mio|x?1?000s?|x ?\d+)\b")
# Matches words for a running total. "mtd" and "ytd" are month and year to date.
_CUMULATIVE: Final = re.compile(r"\b(?:cumulative|running total|to date|[my]td)\b")
_DURATION: Final = re.compile(r"\b\d+[ -]?([a-z]+)")  # Captures the word after a number, as "min" in "5 min".
_COUNT_WORDS: Final = frozenset(("count", "counts", "sum", "number", "anzahl"))
_REQUESTS_PER: Final = re.compile(r"\breq(?:uests?|s)? ?(?:/|per )")
# A header such as "Requests (avg)" has one of these words where a unit would stand.
_BRACKETED_STATISTICS: Final = ("sum", "avg", "average", "mean", "median", "max", "maximum", "peak")
# These units may be rates of requests, but also stand for revolutions, tokens or cycles, and for an advertisement's price.
_AMBIGUOUS_RATES: Final = frozenset(("rpm", "tpm", "cpm", "hz"))
# A series needs this many points to be suspected of being a running total. Fewer may rise throughout by chance.
_POINTS_MIN: Final = 10


class Form(Enum):
    """How a series' values relate to time."""

    RATE = "rate"  # events in a stated period
    COUNT = "count"  # events between two consecutive times
    COUNTER = "counter"  # a running total
    OPEN = "open"  # the data do not show which of these applies


@dataclass(frozen=True, slots=True)
class Quantity:
    """What a series measures. A RATE is divided by `period_s` for events per second.

    `doubt` says why the form is OPEN, and `other` why the series is not a number of requests. Both are fragments that follow the
    series' name in a message to the user, and "" if they do not apply. The caller continues `other` with a verb, so it ends in
    words such as "which". `is_requests` is true if the name or the unit has a word for requests.
    """

    form: Form
    period_s: float = 1.0
    doubt: str = ""
    other: str = ""
    is_requests: bool = False


def title_of(series: Series) -> str:
    """Return the name of what a series measures. For a column such as "value", a column such as "query" may hold that name."""
    if series.name.lower() not in GENERIC_NAMES:
        return series.name
    names = [value for label, value in series.labels.items() if label.lower() in METRIC_LABELS]
    if names and "value" not in series.name.lower():
        names.append(series.name)
    return " ".join(names) or series.name


def has_statistic(name: str) -> bool:
    """Return whether a name has a word such as "average" or "p99", which makes its values something else than a total."""
    return _STATISTIC.search(units.without_period(name)) is not None


def quantity_of(series: Series, observation: Observation) -> Quantity:
    """Return what a series of this observation measures."""
    title = title_of(series)
    query = parse_query(title)
    subject = title if query is None else " ".join(query.metrics)
    is_requests = units.names_requests(subject) or units.names_requests(series.unit)
    # The user has stated this series' unit, so its name and values are not examined.
    if (series.name, title) in observation.stated:
        return replace(_of_unit(series.unit), is_requests=is_requests)
    by_unit = _of_unit(series.unit)
    quantity = _with_form(series, observation, by_unit, query)
    other = by_unit.other or _other_by_name(series, query)
    if quantity.form is Form.COUNT and not is_requests:
        quantity = Quantity(Form.OPEN, doubt="is a count, but its name does not say that it counts requests")
    elif quantity.form is Form.RATE:
        word = _ambiguous_rate(subject, series.unit)
        if word:
            quantity = Quantity(Form.OPEN, doubt=f"is in {word}, but its name does not say that it counts requests")
            is_requests = False
    return replace(quantity, other=other, is_requests=is_requests)


def _ambiguous_rate(name: str, unit: str) -> str:
    """Return a word such as "rpm" if it is the only sign of requests, and the name is about something else, as "fan" is."""
    words = units.words_of(f"{name} {unit}")
    ambiguous = _AMBIGUOUS_RATES.intersection(words)
    neutral = {*ambiguous, *GENERIC_NAMES, *_BRACKETED_STATISTICS}
    subject = " ".join(word for word in words if word not in neutral and len(word) > 1)
    if ambiguous and subject and not units.names_load(subject):
        return min(ambiguous)  # any of them, but always the same
    return ""


def _of_unit(unit: str) -> Quantity:
    """Return what a unit alone says."""
    if period_s := units.rate_period_s(unit):
        return Quantity(Form.RATE, period_s)
    if unit.lower() in (units.COUNT, "#", "number", "sum"):
        return Quantity(Form.COUNT)
    if unit.lower() == units.COUNTER:
        return Quantity(Form.COUNTER)
    if unit.lower() in _BRACKETED_STATISTICS:
        return Quantity(Form.OPEN, doubt="has no unit")
    if units.names_events(unit):
        return Quantity(Form.OPEN, doubt=f"is in {unit}, without a period" if unit.strip("1") else "has no unit")
    return Quantity(Form.OPEN, other=f"is in {unit}, which")


def _with_form(series: Series, observation: Observation, by_unit: Quantity, query: Query | None) -> Quantity:
    """Decide the form: from a rate in the unit, or else from the name or the query, or else from the values."""
    title = title_of(series)
    if series.unit.lower() in _BRACKETED_STATISTICS:
        title += f" {series.unit}"
    by_name = _of_name(title) if query is None else _of_query(query)
    if by_unit.form is Form.RATE:
        # The unit's rate holds, unless a query or an explicit period in the name says something different.
        is_contradicted = by_name.form is not Form.OPEN and (by_name.form, by_name.period_s) != (Form.RATE, by_unit.period_s)
        is_explicit = query is not None or units.period_in_name_s(title) is not None
        if is_contradicted and is_explicit:
            return Quantity(Form.OPEN, doubt=f"is in {series.unit}, but its name says otherwise")
        return by_unit
    # The unit measures something else than events, such as bytes.
    if by_unit.other:
        return Quantity(Form.COUNTER) if _is_counter(series, observation, query) else by_unit
    doubt = _doubt_of_name(title, by_name) if query is None else ""
    if doubt:
        return Quantity(Form.OPEN, doubt=doubt)
    if by_name.form is not Form.OPEN:
        return by_name
    if by_unit.form is Form.COUNTER or (by_unit.form is Form.OPEN and _is_counter(series, observation, query)):
        return Quantity(Form.COUNTER)
    if query is not None or has_statistic(title):
        return Quantity(Form.OPEN, doubt="does not state its period")
    if by_unit.form is Form.COUNT or _is_named_count(series, observation):
        return _of_counts(series)
    return by_unit


def _doubt_of_name(title: str, by_name: Quantity) -> str:
    """Return why the period in a name does not suffice to convert the values, or "" if it does."""
    name = units.spaced(title)
    if _SCALED.search(name):
        return "is scaled, as in 1,000 requests per day, whose unit would be k/d"
    if by_name.form is not Form.RATE:
        return ""
    subject = units.without_period(title).strip()
    if subject and not units.names_load(subject):
        return "is a rate, but its name does not say that it counts requests"
    if _CUMULATIVE.search(name):
        return "may be a running total"
    if "sum" in units.words_of(name):
        return "may be a sum of several rates"
    return ""


def _of_name(title: str) -> Quantity:
    """Return what a name such as "requests per minute" or "daily requests" says."""
    if period_s := units.period_in_name_s(title):
        return Quantity(Form.RATE, period_s)
    periods = [word for word in units.words_of(title) if word in units.PERIOD_WORDS]
    is_total = units.names_requests(title) and not has_statistic(title)  # a "daily peak" is not the total of a day
    return _of_unit(periods[0] if periods and is_total else "")


def _of_query(query: Query) -> Quantity:
    """Return what a query says: the unit that its functions give, or what the metric's name says if the query is raw."""
    if query.is_raw and len(query.metrics) == 1:
        return _of_name(query.metrics[0])
    return _of_unit(query.unit)


def _is_counter(series: Series, observation: Observation, query: Query | None) -> bool:
    """Return whether a series is a running total. A query's result can be one only if the query leaves the values raw."""
    if query is None:
        return observation.is_counter(replace(series, name=title_of(series)))
    is_declared = bool(query.metrics) and all(name.endswith(("_total", "_count")) for name in query.metrics)
    if query.is_raw and is_declared and "." not in "".join(query.metrics):  # Datadog's dotted names are never running totals
        return not looks_like_gauge(series)
    return query.is_raw and observation.is_counter(series)


def _is_named_count(series: Series, observation: Observation) -> bool:
    """Return whether the name says "count" and the values agree: a mean or a rate of such a metric has fractions."""
    # A metric with a declared type comes from Prometheus, whose values are samples, not counts per interval.
    if series.name in observation.metric_types:
        return False
    has_count_word = not _COUNT_WORDS.isdisjoint(units.words_of(title_of(series)))
    return has_count_word and bool(np.all(series.values == np.round(series.values)))


def _of_counts(series: Series) -> Quantity:
    """Return COUNT for a series that is called a count, unless its name or its values raise a doubt."""
    name = units.spaced(title_of(series))
    if any(map(units.unit_seconds, _DURATION.findall(name))):
        return Quantity(Form.OPEN, doubt="may count the requests of another period than that of its rows")
    if "sum" in units.words_of(name):
        return Quantity(Form.COUNT)
    # CloudWatch's `get-metric-data` does not say which statistic it returns, and the average of a request count is always 1.
    if series.values.max(initial=0) == 1:
        return Quantity(Form.OPEN, doubt="is never above 1, like CloudWatch's Average of a count: export its Sum if it is that")
    steps = np.diff(series.values)
    never_falls = len(series.values) >= _POINTS_MIN and steps.min() >= 0 and steps.max() > 0
    if never_falls:
        return Quantity(Form.OPEN, doubt="never falls, so it may be a running total")
    return Quantity(Form.COUNT)


def _other_by_name(series: Series, query: Query | None) -> str:
    """Return `Quantity.other` for a series whose name shows that it is not a number of requests, or else ""."""
    title = title_of(series)
    names = [title] if query is None else query.metrics
    subject = " ".join(_OBSERVATIONS.sub("", name) for name in names)  # a histogram's _count counts what it has timed
    words = units.words_of(units.without_period(subject))
    is_named_rate = not units.REQUEST_RATES.keys().isdisjoint(words) or _REQUESTS_PER.search(units.spaced(subject)) is not None
    is_request_rate = is_named_rate or units.names_requests(series.unit)
    words += units.words_of(units.without_period(series.unit))
    excluded = set(_FAILURES)
    if not is_request_rate:
        excluded |= _MEASURES
    if not is_request_rate and not units.names_requests(subject):
        excluded |= _SUBJECTS
    is_share = "per" in words and not series.labels  # such as RequestCountPerTarget
    is_data = not is_request_rate and _BYTES.search(subject) is not None
    if is_share:
        return "is a share of the load, which"
    is_percentage = "%" in subject
    if is_data or is_percentage or not excluded.isdisjoint(words):
        return "has no unit, and by its name it" if not series.unit else "by its name"
    return ""
