"""Derives from a time series' name and labels which modes of the CPU it covers: the idle time, one busy mode, or all busy ones.

The capacity planner needs the whole CPU use, from whatever monitoring export the user supplies. A *mode* is one of Linux's
categories of CPU time, such as user, system or iowait. A series' *title* is its descriptive name, which may be a whole PromQL or
Datadog query.

Sources: proc_stat(5) for the modes; Prometheus, "Querying basics", for the filters of node_exporter's label `mode`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from loggos.planner.observe.quantities import title_of
from loggos.planner.observe.queries import parse_query
from loggos.planner.observe.units import words_of
from loggos.planner.types import Series

CPU_WORDS: Final = frozenset(("cpu", "cpuutilization", "processor"))
PERCENT_WORDS: Final = frozenset(("percent", "percentage", "pct", "utilization", "utilisation", "util", "cpuutilization"))
# These words say nothing about a mode.
_NEUTRAL_WORDS: Final = CPU_WORDS | PERCENT_WORDS | {"usage", "busy", "time", "value"}
# The modes other than idle, in the spellings of several tools.
_MODES: Final = frozenset(
    ("user", "usr", "system", "sys", "nice", "iowait", "steal", "stolen", "irq", "irqs", "softirq", "guest")
)
_NAMED_IDLE: Final = re.compile(r"\bcpu (?:free|available)\b|\b(?:free|available) cpu\b")
_NAMED_NOT_IDLE: Final = re.compile(r"\bno[nt] idle\b")
_EXCLUDES_IDLE: Final = re.compile(r"""![=~]\s*["'][^"']*idle""")  # as in mode!="idle"
_MODE_FILTER: Final = re.compile(r"""\bmode\s*=\s*["'](\w+)["']""")
_SELECTOR: Final = re.compile(r"\{[^{}]*\}")  # A query's label filters, such as {job="web"}.
# Matches a subtraction from the whole, as in "100 - …" and "(1 - …", but not the hosts in "ip-10-0-1-5" and "web-1 - idle".
_FROM_WHOLE: Final = re.compile(r"(?:(?<![\w.:-])100|(?:^|[(*=])\s*1)(?:\.0+)?\s*%?\s*-")
# Matches a minus after ")" or "*" in a query, as when the idle time is subtracted from the number of cores.
_NEGATION: Final = re.compile(r"[)*]\s*-")


def all_words(series: Series) -> set[str]:
    """Return the words of a series' name and of its labels' values."""
    return set(words_of(" ".join([title_of(series), *series.labels.values()])))


def is_idle(series: Series) -> bool:
    """Return whether a series is the idle share, unlike a query that has subtracted the idle time or has left it out."""
    title = title_of(series)
    phrase = " ".join(words_of(title))
    formula = _SELECTOR.sub("", title)
    is_negated = parse_query(title) is not None and _NEGATION.search(formula) is not None
    subtracts_idle = is_negated or _FROM_WHOLE.search(formula) is not None
    leaves_out_idle = _EXCLUDES_IDLE.search(title) is not None or _NAMED_NOT_IDLE.search(phrase) is not None
    if subtracts_idle or leaves_out_idle:
        return False
    return "idle" in all_words(series) or _NAMED_IDLE.search(phrase) is not None


def is_one_mode(series: Series) -> bool:
    """Return whether a series has only the time in one mode, as "%user" has, and unlike that of a host called "user-api".

    This is also true of a query that leaves out the idle time without adding up the other seven modes, since their average is
    only a seventh of the use.
    """
    title = title_of(series)
    # In Datadog's names, such as "system.cpu.user", "system" is a prefix and not a mode.
    words = set(words_of(_subject(series).replace("system.cpu", "cpu"))) - _NEUTRAL_WORDS
    is_named_mode = bool(words) and words <= _MODES
    is_unsummed = _EXCLUDES_IDLE.search(title) is not None and "sum" not in words_of(title)
    return is_named_mode or is_unsummed or not _MODES.isdisjoint(_labelled_modes(series))


def may_be_inverted(idle: Series, others: Iterable[Series]) -> bool:
    """Return whether a series that seems to be the idle share could be the use instead. `others` are the export's series.

    The result of `100 - rate(…{mode="idle"})` keeps the label mode="idle". So that label is no proof, unless the series also has
    a name, or the export has series of other modes.
    """
    has_name = bool(set(words_of(_subject(idle))) - {"value"})
    has_other_modes = any(not _MODES.isdisjoint(_labelled_modes(each)) for each in others)
    return "idle" in _labelled_modes(idle) and not has_name and not has_other_modes


def iowait_of(idle: Series, others: Iterable[Series]) -> Series | None:
    """Return the iowait series of the same CPU as `idle`, or None unless there is exactly one among `others`.

    Linux counts the time in which a CPU waits for I/O separately, although the CPU is idle then.
    """
    cpu_words = all_words(idle) - _NEUTRAL_WORDS - {"idle"}  # those that identify the host or the core
    waits = [series for series in others if all_words(series) - _NEUTRAL_WORDS == cpu_words | {"iowait"}]
    return waits[0] if len(waits) == 1 else None


def _subject(series: Series) -> str:
    """Return a series' title, or for a query only the names of its metrics."""
    title = title_of(series)
    query = parse_query(title)
    return title if query is None else " ".join(query.metrics)


def _labelled_modes(series: Series) -> list[str]:
    """Return the modes that a series' query filters on, and the value of its label `mode`, which may be ""."""
    return [*_MODE_FILTER.findall(title_of(series)), series.labels.get("mode", "")]
