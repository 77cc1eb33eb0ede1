"""Parses the units of a server's load: rates such as "req/s", "rpm" and "1/5min", and the words for requests and for periods.

The capacity planner uses this to convert the columns of a monitoring export into requests per second. Besides English, it
recognises some German, French and Spanish words.
"""

from __future__ import annotations

import re
from typing import Final

COUNT: Final = "count"  # the unit of a series in which each value counts the events between two consecutive times
COUNTER: Final = "counter"  # the unit of a running total
# Each unit of a share, with the factor that converts it to percent.
SHARE_UNITS: Final = {"%": 1.0, "percent": 1.0, "pct": 1.0, "ratio": 100.0}

_DAY_S: Final = 86_400.0
_SECONDS_PER_UNIT: Final = {
    "s": 1.0, "sec": 1.0, "second": 1.0, "min": 60.0, "minute": 60.0, "m": 60.0, "h": 3_600.0, "hour": 3_600.0,
    "hr": 3_600.0, "d": _DAY_S, "day": _DAY_S, "w": 7 * _DAY_S, "week": 7 * _DAY_S, "month": 365.25 * _DAY_S / 12,
    "sekunde": 1.0, "stunde": 3_600.0, "std": 3_600.0, "tag": _DAY_S, "seconde": 1.0, "heure": 3_600.0, "jour": _DAY_S,
    "segundo": 1.0, "minuto": 60.0, "hora": 3_600.0, "ms": 0.001, "year": 365.25 * _DAY_S,
}  # fmt: skip
# These three tables map a word for a rate to its period in seconds.
REQUEST_RATES: Final = {"rps": 1.0, "qps": 1.0, "tps": 1.0, "reqps": 1.0, "rpm": 60.0, "qpm": 60.0, "tpm": 60.0, "rph": 3_600.0}
PERIOD_WORDS: Final = {"hourly": 3_600.0, "daily": _DAY_S, "weekly": 7 * _DAY_S, "monthly": _SECONDS_PER_UNIT["month"]}
_RATES: Final = REQUEST_RATES | PERIOD_WORDS | {"hz": 1.0, "ops": 1.0, "cpm": 60.0}
_REQUEST_WORD: Final = re.compile(
    r"\w*requests?|reqs?|hits?|calls?|query|queries|invocations?|(?:page)?views?|anfragen|aufrufe|requêtes|peticiones|solicitudes"
)
# Matches words and symbols for other things that a server handles and counts, such as the "1" of "1/s".
_EVENT_WORD: Final = re.compile(
    r"1|#|[cnr]|counts?|ops?|operations?|events?|evts?|msgs?|messages?|transactions?|trans|txn?|jobs?|tasks?|orders?|pages?"
    r"|responses?|reads?|writes?|rd|wr|io|rec|records?|rows?|items?|http|api"
)
_LOAD_WORDS: Final = ("load", "throughput", "traffic", "arrivals", "rate", "rpc", "grpc")
# Any word of five or more letters, such as "logins", is taken as a kind of event, unless it ends in bytes or bits. The symbols of
# amounts, such as "Mbit" and "EUR", are shorter.
_OTHER_EVENTS: Final = re.compile(r"(?!.*(?:bytes?|bits?)$)[^\W\d]{5,}")
_MULTIPLES: Final = {"k": 1e3, "K": 1e3, "thousand": 1e3, "thousands": 1e3, "M": 1e6, "million": 1e6, "millions": 1e6}
_MULTIPLE: Final = re.compile(r"(thousands?|millions?|[kKM])(?:\b|(?=req))")  # Matches the multiple in "k/d" or "kreq/s".
_PER: Final = r"(?:/|\b(?:per|pro|par|por)\b)\s*(?P<count>\d+)?\s*(?P<unit>[a-z]+)"  # as in "/5min" and "per day"
_RATE: Final = re.compile(rf"(?P<events>.*?){_PER}\.?")  # Matches a whole unit, such as "req/5min".
_RATE_IN_NAME: Final = re.compile(rf"{_PER}(?![\w/])")
# Matches the boundaries between words: an underscore, a capital after a small letter, or the end of an acronym as in
# "HTTPRequests".
_WORD_START: Final = re.compile(r"_|(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z]{2})")


def unit_seconds(unit: str) -> float | None:
    """Return the length of a unit of time, such as "min" or "hours", or None if it is not one."""
    # The exact spelling comes first, because "ms" is not the plural of "m".
    return _SECONDS_PER_UNIT.get(unit) or _SECONDS_PER_UNIT.get(unit.removesuffix("s"))


def spaced(name: str) -> str:
    """Return a name in lower case, with spaces between the words of "RequestCount" and "request_count"."""
    return _WORD_START.sub(" ", name).lower()


def words_of(name: str) -> list[str]:
    """Return the words of a name in lower case."""
    return re.findall(r"\w+", spaced(name))


def names_requests(text: str) -> bool:
    """Return whether a name or a unit has a word for requests, as "RequestCount" and "qps" do."""
    return any(word in REQUEST_RATES or _REQUEST_WORD.fullmatch(word) for word in words_of(text))


def names_load(name: str) -> bool:
    """Return whether a name has a word for requests or for other work of a server, unlike "sales" and "km"."""
    words = words_of(name)
    return names_requests(name) or any(word in _LOAD_WORDS or _EVENT_WORD.fullmatch(word) for word in words)


def names_events(text: str) -> bool:
    """Return whether each word of a unit, if it has any, names something that a server handles, unlike "MB" or "EUR"."""
    return all(_REQUEST_WORD.fullmatch(word) or _EVENT_WORD.fullmatch(word) for word in text.lower().replace(".", " ").split())


def rate_period_s(unit: str) -> float | None:
    """Return the number by which a rate in this unit is divided for events per second, such as 60 for rpm and req/min.

    Returns None if the unit is not a rate of events.
    """
    text = unit.strip()
    factor = 1.0
    if multiple := _MULTIPLE.match(text):
        factor = _MULTIPLES[multiple[1]]
        text = text[multiple.end() :]
    text = text.replace("_", " ").strip().lower()
    if text in _RATES:
        return _RATES[text] / factor
    match = _RATE.fullmatch(text)
    if match is None:
        return None
    events = match["events"]
    if not (names_events(events) or _OTHER_EVENTS.fullmatch(events.strip())):
        return None
    period_s = _period_s(match["count"], match["unit"])
    return period_s / factor if period_s else None


def is_load_unit(unit: str) -> bool:
    """Return whether values in this unit can be converted to requests per second."""
    return unit.lower() in (COUNT, COUNTER) or rate_period_s(unit) is not None


def period_in_name_s(name: str) -> float | None:
    """Return the period in a name such as "requests_per_minute" or "peak rps", or None if it has none."""
    for match in _RATE_IN_NAME.finditer(spaced(name)):
        labels_duration = match[0].startswith("/") and match["unit"] == "ms"  # as in "latency/ms"
        if labels_duration:
            continue
        if period_s := _period_s(match["count"], match["unit"]):
            return period_s
    return next((REQUEST_RATES[word] for word in words_of(name) if word in REQUEST_RATES), None)


def without_period(name: str) -> str:
    """Return a name in the form of `spaced`, without a period such as "per second"."""
    return _RATE_IN_NAME.sub(lambda match: " " if unit_seconds(match["unit"]) else match[0], spaced(name))


def _period_s(count: str | None, unit: str) -> float | None:
    """Return the seconds in a period such as "5" and "min", or None if `unit` is no unit of time. No `count` means 1."""
    seconds = unit_seconds(unit)
    return int(count or 1) * seconds if seconds else None


def rate_unit(period_s: float) -> str:
    """Return the unit of a rate with this period, such as "1/h" or "1/5min"."""
    for name in ("month", "week", "d", "h", "min", "s", "ms"):
        count = period_s / _SECONDS_PER_UNIT[name]
        if count == 1:
            return f"1/{name}"
        if count.is_integer():
            return f"1/{count:g}{name}"
    return f"1/{period_s:g}s"
