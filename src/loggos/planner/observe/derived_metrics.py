"""Derives planning inputs from exported metrics: arrival rate, utilisation, concurrency, latency and variability.

Everything is computed per scrape interval from counter increases, so counter resets do no harm. A quantile from a histogram is
only as precise as its bucket: the value is interpolated as in Prometheus, and the interval is the bucket.

Sources: Prometheus, "Querying functions", histogram_quantile(), and bucketQuantile in promql/quantile.go; Lazowska et al.,
Quantitative System Performance, ch. 3, for Little's law and the utilisation law.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from loggos.base.errors import InputError
from loggos.planner.observe.cleaning import Cleaned, counter_rate, increases
from loggos.planner.observe.findings import Finding, FindingKind, FindingLog, Severity, format_time, series_label
from loggos.planner.observe.prometheus_text import parse_metric_value
from loggos.planner.types import Estimate, Floats, Series

_Z = 1.959964  # the standard normal quantile for a 95 % interval


class Quantiles(NamedTuple):
    """A histogram's quantile as time series: the interpolated `value`, and the edges `low` and `high` of its bucket.

    `high` is infinite where the quantile is in the +Inf bucket.
    """

    value: Series
    low: Series
    high: Series
    findings: tuple[Finding, ...]


def arrival_rate(requests: Series) -> Cleaned:
    """Return the requests per second between consecutive samples of a request counter."""
    rate, findings = counter_rate(requests)
    return Cleaned(Series("arrival rate", "1/s", rate.times_s, rate.values, rate.labels, rate.source), findings)


def utilisation(busy_seconds: Series, servers: float = 1.0) -> Cleaned:
    """Return the fraction of time that each of `servers` cores or workers was busy, from a counter of their total busy seconds.

    A utilisation above 1 is reported as a data quality problem. Raises InputError if `servers` is not positive.
    """
    if not (math.isfinite(servers) and servers > 0):
        raise InputError(f"{servers} servers; utilisation needs more than 0: count cores or workers")
    rate, findings = counter_rate(busy_seconds)
    finding_log = FindingLog()
    finding_log.extend(findings)
    values = rate.values / servers
    above = np.flatnonzero(values > 1.02)
    if len(above):
        first = format_time(float(rate.times_s[int(above[0])]))
        what = f"{series_label(rate.name, rate.labels)}: utilisation is above 100 % in {len(above):,} step(s), first at {first}"
        advice = f"are there more than {servers:g} servers, or is the counter not in seconds?"
        finding_log.add(FindingKind.SATURATED, Severity.SERIOUS, what, advice=advice)
    return Cleaned(Series("utilisation", "1", rate.times_s, values, rate.labels, rate.source), finding_log.findings())


def in_flight(latency_sum: Series) -> Cleaned:
    """Return the mean number of concurrent requests over time, by Little's law, from a counter of total latency in seconds.

    Requests are counted when they end, so the scrape interval should be much longer than the latency.
    """
    rate, findings = counter_rate(latency_sum)
    return Cleaned(Series("in flight", "1", rate.times_s, rate.values, rate.labels, rate.source), findings)


def mean_latency(latency_sum: Series, requests: Series) -> Cleaned:
    """Return the mean latency in each scrape interval, from a Prometheus histogram's _sum and _count counters.

    Intervals without requests are dropped. Raises InputError if the counters have no interval in common.
    """
    total, found_total = increases(latency_sum)
    count, found_count = increases(requests)
    times, at_total, at_count = np.intersect1d(total.times_s, count.times_s, return_indices=True)
    if not len(times):
        raise InputError(f"{latency_sum.name} and {requests.name} share no two scrapes; take both from the same scrapes")
    counts = count.values[at_count]
    totals = total.values[at_total]
    served = counts > 0
    finding_log = FindingLog()
    finding_log.extend((*found_total, *found_count))
    if not served.all():
        what = f"{int((~served).sum()):,} of {len(times):,} steps had no request: no mean there"
        finding_log.add(FindingKind.MISSING, Severity.NOTE, what)
    values = totals[served] / counts[served]
    series = Series("mean latency", latency_sum.unit or "s", times[served], values, latency_sum.labels, latency_sum.source)
    return Cleaned(series, finding_log.findings())


def bucket_quantile(q: float, bounds: Sequence[float], cumulative: Sequence[float]) -> Estimate | None:
    """Interpolate the quantile `q` from cumulative histogram buckets. The result's `low` and `high` are the edges of its bucket.

    Above the last finite bound, the value is that bound and `high` is infinite. Returns None if there are no observations or only
    the +Inf bucket. Raises InputError if `q` is outside 0 to 1, the +Inf bucket is missing, or the bounds or counts are out of
    order.
    """
    if not 0 <= q <= 1:
        raise InputError(f"invalid quantile {q}: it must be between 0 and 1")
    edges = np.asarray(bounds, dtype=np.float64)
    counts = np.asarray(cumulative, dtype=np.float64)
    if len(edges) != len(counts) or not len(edges) or edges[-1] != math.inf:
        raise InputError('the last bucket must be le="+Inf", with a count for each bound; select all buckets of the histogram')
    are_bounds_invalid = np.isnan(edges).any() or (np.diff(edges) <= 0).any()
    are_counts_invalid = (np.diff(counts) < 0).any() or not (counts >= 0).all()
    if are_bounds_invalid or are_counts_invalid:
        raise InputError("bucket bounds must grow, and cumulative counts must not fall; are two histograms mixed up?")
    total = float(counts[-1])
    if total == 0 or len(edges) < 2:
        return None
    rank = q * total
    bucket = int(np.searchsorted(counts[:-1], rank, side="left"))
    if bucket == len(edges) - 1:
        last = float(edges[-2])
        return Estimate(last, last, math.inf, 1.0)
    high = float(edges[bucket])
    if bucket == 0 and high <= 0:
        return Estimate(high, -math.inf, high, 1.0)
    low, below = (0.0, 0.0) if bucket == 0 else (float(edges[bucket - 1]), float(counts[bucket - 1]))
    inside = float(counts[bucket]) - below
    value = low + (high - low) * ((rank - below) / inside) if inside > 0 else low
    return Estimate(value, low, high, 1.0)


def histogram_quantile(q: float, buckets: Sequence[Series]) -> Quantiles:
    """Return the quantile `q` for each scrape interval, from a Prometheus histogram's bucket counters (labelled `le`).

    Series with the same bound, such as those of several instances, are summed. Only times that all buckets share are used. Raises
    InputError if a series has no `le`, the buckets share no times, or the +Inf bucket is missing.
    """
    finding_log = FindingLog()
    bounds, times, cumulative = _bucket_increases(buckets, finding_log)
    found: list[tuple[float, Estimate]] = []
    for i in range(len(times)):
        counts = np.maximum.accumulate(cumulative[:, i])
        if (counts > cumulative[:, i] * (1 + 1e-9) + 1e-9).any():
            what = "bucket counts fall towards larger bounds: raised to the one before"
            finding_log.add(
                FindingKind.BUCKETS,
                Severity.WARNING,
                what,
                format_time(float(times[i])),
                "the scrape was not taken at one moment",
            )
        estimate = bucket_quantile(q, bounds, [float(count) for count in counts])
        if estimate is not None:
            found.append((float(times[i]), estimate))
    if len(found) < len(times):
        what = f"{len(times) - len(found):,} of {len(times):,} steps had no observation: no quantile there"
        finding_log.add(FindingKind.MISSING, Severity.NOTE, what)
    if open_above := sum(math.isinf(estimate.high) for _, estimate in found):
        what = f"in {open_above:,} of {len(found):,} steps the quantile is above the last bound, {bounds[-2]:g}"
        finding_log.add(
            FindingKind.BUCKETS, Severity.SERIOUS, what, advice="it is at least that; add larger buckets to the histogram"
        )
    at = np.array([time_s for time_s, _ in found])
    unit = buckets[0].unit
    labels = {key: value for key, value in buckets[0].labels.items() if key != "le"}
    name = f"{buckets[0].name.removesuffix('_bucket')} quantile {q:g}"
    value, low, high = (
        Series(name, unit, at, np.array([float(estimate[i]) for _, estimate in found]), labels, buckets[0].source)
        for i in range(3)
    )
    return Quantiles(value, low, high, finding_log.findings())


def _bucket_increases(buckets: Sequence[Series], finding_log: FindingLog) -> tuple[list[float], Floats, Floats]:
    """Return a histogram's sorted bucket bounds, the scrape times that all buckets share, and the counters' increases.

    The increases have a row per bound and a column per time.
    """
    if not buckets:
        raise InputError("no buckets; select the series of a histogram that end in _bucket")
    grown: dict[float, list[Series]] = {}
    for bucket in buckets:
        bound = parse_metric_value(bucket.labels.get("le", ""))
        if bound is None or math.isnan(bound):
            raise InputError(f"{series_label(bucket.name, bucket.labels)} has no bound le; select the series that end in _bucket")
        series, findings = increases(bucket)
        finding_log.extend(finding for finding in findings if bound == math.inf)  # all buckets reset together: report it once
        grown.setdefault(bound, []).append(series)
    if math.inf not in grown:
        raise InputError(f'{buckets[0].name} has no bucket le="+Inf"; select all buckets of the histogram')
    bounds = sorted(grown)
    times = grown[bounds[0]][0].times_s
    for bound in bounds:
        for series in grown[bound]:
            times = np.intersect1d(times, series.times_s, assume_unique=True)
    if not len(times):
        raise InputError(f"the buckets of {buckets[0].name} share no two scrapes; take all from the same scrapes")
    totals = np.zeros((len(bounds), len(times)))
    for row, bound in enumerate(bounds):
        for series in grown[bound]:
            totals[row] += series.values[np.searchsorted(series.times_s, times)]
    return bounds, times, totals


def squared_variation(count: float, total: float, total_of_squares: float) -> float:
    """Return the squared coefficient of variation (variance / mean²) from the count, sum and sum of squares of some values.

    Raises InputError for fewer than two values, a mean that is not positive, or inconsistent sums.
    """
    if count < 2 or total <= 0:
        raise InputError(f"{count:g} values that sum to {total:g}; variation needs at least two, and a mean above 0")
    mean = total / count
    variance = (total_of_squares - count * mean * mean) / (count - 1)
    if variance < -1e-9 * mean * mean * count:
        raise InputError(
            f"a sum of squares of {total_of_squares:g} is less than {count * mean * mean:g}, which {count:g} values have at least"
        )
    return max(0.0, variance) / (mean * mean)


def sample_squared_variation(samples: Floats) -> Estimate:
    """Estimate the squared coefficient of variation of samples, such as service times or interarrival times.

    The 95 % interval comes from the delta method on its logarithm. Raises InputError if there are fewer than 10 values, one is
    negative, or all are 0.
    """
    values = np.asarray(samples, dtype=np.float64)
    if len(values) < 10 or not np.isfinite(values).all() or (values < 0).any():
        raise InputError(f"{len(values)} values; variation needs at least 10, all finite and none below 0: measure longer")
    mean = float(values.mean())
    if mean == 0:
        raise InputError("all values are 0; variation needs a mean above 0: is the clock too coarse?")
    scaled = values / mean
    deviation = scaled - 1.0
    value = float((deviation**2).sum() / (len(values) - 1))
    if value == 0:
        return Estimate(0.0, 0.0, 0.0)
    influence = deviation**2 - value - 2 * value * deviation
    error = math.sqrt(float((influence**2).mean()) / len(values)) / value
    return Estimate(value, value * math.exp(-_Z * error), value * math.exp(_Z * error))


def bucket_squared_variation(bounds: Sequence[float], cumulative: Sequence[float], total: float) -> Estimate:
    """Estimate the squared coefficient of variation (variance / mean²) from cumulative histogram buckets and the sum `total`.

    The estimate assumes a uniform distribution within each bucket. Its `low` and `high` put all values at the lower or the upper
    edge of their bucket, so `high` is infinite if any are in the +Inf bucket. Raises InputError for invalid buckets, fewer than
    two observations, or values that are not positive.
    """
    bucket_quantile(0.5, bounds, cumulative)
    counts = np.diff(np.concatenate(([0.0], np.asarray(cumulative, dtype=np.float64))))
    edges = np.asarray(bounds, dtype=np.float64)
    observed = float(counts.sum())
    if observed < 2 or total <= 0 or (edges[0] <= 0 and counts[0] > 0):
        raise InputError(f"{observed:g} values that sum to {total:g}; variation needs two values at least, all above 0")
    lower = np.concatenate(([0.0], np.maximum(edges[:-1], 0.0)))
    is_used = counts > 0
    starts = lower[is_used]
    ends = edges[is_used]
    share = counts[is_used] / observed
    mean = total / observed
    finite_ends = np.where(np.isinf(ends), starts, ends)
    mean_square_low = float((share * starts * starts).sum())
    mean_square = float((share * (starts * starts + starts * finite_ends + finite_ends * finite_ends) / 3).sum())
    mean_square_high = math.inf if np.isinf(ends).any() else float((share * ends * ends).sum())
    low, value, high = (max(0.0, square / mean**2 - 1.0) for square in (mean_square_low, mean_square, mean_square_high))
    return Estimate(value, low, high, 1.0)
