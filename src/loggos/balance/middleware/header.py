"""Formats and parses load reports in ORCA's text format, which Envoy also reads.

    endpoint-load-metrics: TEXT named_metrics.in_flight=3, named_metrics.latency_s=0.0125

`in_flight` counts the server's requests, except the one whose response carries the header. `latency_s` is the expected latency of
a request that arrives now. The parser also accepts the JSON format and ignores other metrics. A malformed header counts as no
report and is never an error, because the response itself is still valid.

Source: Open Request Cost Aggregation; Envoy's header `endpoint-load-metrics` and the field names of `OrcaLoadReport`.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from typing import Final

from loggos.balance.types import LoadReport

LOAD_HEADER_BYTES_MAX: Final = 4 << 10  # a longer load report is ignored; ours has 60 bytes
HEADER: Final = "endpoint-load-metrics"
PROBE_PATH: Final = "/-/load"  # the default path at which the middleware answers probes
_PREFIX: Final = "named_metrics."
_IN_FLIGHT: Final = "in_flight"
_LATENCY: Final = "latency_s"


def render_report(report: LoadReport) -> str:
    """Return `report` as the value of the `endpoint-load-metrics` header."""
    return f"TEXT {_PREFIX}{_IN_FLIGHT}={report.in_flight}, {_PREFIX}{_LATENCY}={report.latency_s:.6g}"


def parse_report(value: str | None) -> LoadReport | None:
    """Return the `LoadReport` in a value of the `endpoint-load-metrics` header, in the TEXT or JSON format.

    Returns None, and never raises, unless both metrics are present, finite and not negative.
    """
    if value is None or len(value) > LOAD_HEADER_BYTES_MAX:
        return None
    form, _, rest = value.strip().partition(" ")
    if form == "TEXT":
        metrics = _from_text(rest)
    elif form == "JSON":
        metrics = _from_json(rest)
    else:
        return None
    in_flight = metrics.get(_IN_FLIGHT)
    latency_s = metrics.get(_LATENCY)
    if in_flight is None or latency_s is None:
        return None
    if not (math.isfinite(in_flight) and math.isfinite(latency_s)) or in_flight < 0 or latency_s < 0:
        return None
    return LoadReport(int(in_flight), latency_s)


def _from_text(rest: str) -> dict[str, float]:
    """Parse the metrics of a load report header in the text format, `named_metrics.a=1, named_metrics.b=2`, into a dict."""
    metrics = {}
    for pair in rest.split(","):
        name, _, number = pair.strip().partition("=")
        if name.startswith(_PREFIX):
            try:
                metrics[name.removeprefix(_PREFIX)] = float(number)
            except ValueError:
                continue
    return metrics


def _from_json(rest: str) -> dict[str, float]:
    """Parse the metrics of a load report header in the JSON format, `{"named_metrics": {"a": 1, "b": 2}}`, into a dict."""
    try:
        document = json.loads(rest)
    except (ValueError, RecursionError):
        return {}
    named = document.get("named_metrics") if isinstance(document, Mapping) else None
    if not isinstance(named, Mapping):
        return {}
    numbers = {}
    for name, value in named.items():
        if isinstance(value, (int, float)) and not isinstance(value, bool):
            try:
                numbers[name] = float(value)
            except OverflowError:
                continue
    return numbers
