"""Adds up the nodes' shares of each series.

A service that moves from one node to another must count once, so its mean is the sum of all nodes' integrals over the time that
the step was sampled. What is bound to a node counts with its own mean, so a node's restart leaves no dip. Quantiles come from the
sum of the histograms. The maximum is the sum of the nodes' maxima, and thus an upper bound. A series of the
busiest replica has the highest of the nodes' values.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import msgspec

from loggos.fleet.history.series import (
    LATENCY,
    NAMED_ONLY,
    QUANTILES,
    UNITS,
    Backlogs,
    Histogram,
    Key,
    Page,
    Sample,
    Scope,
    add_histogram,
)
from loggos.protocols.service_watch import Traffic


class Point(msgspec.Struct, frozen=True):
    """A series in the step that begins at `time_s`, which `nodes` nodes sampled, the longest of them for `covered_s`.

    For a latency, `mean` is the quantile over the step, and `max` is the slowest request.
    """

    time_s: int
    mean: float
    max: float
    nodes: int
    covered_s: float


class Series(msgspec.Struct, frozen=True):
    """The history of one metric of one thing. Steps without data have no point."""

    scope: Scope
    name: str
    metric: str
    unit: str
    points: list[Point]


@dataclass(slots=True)
class _Sum:
    value: float = 0.0  # of the nodes' means if the series is bound to nodes, and otherwise of their integrals
    maximum: float = 0.0
    latency: Histogram = field(default_factory=dict)


class MergedHistory:
    """The sum of the pages that have been added, which are in steps of `step_s`."""

    def __init__(self, step_s: int) -> None:
        self._step_s = step_s
        self._sums: dict[Key, dict[int, _Sum]] = {}
        self._sampled_s: dict[int, list[float]] = {}  # by step, for each node

    def add(self, page: Page) -> None:
        """Add a part of one node's history."""
        sums = [self._sums.setdefault(key, {}) for key in page.keys]
        is_bound = [key.is_bound_to_node for key in page.keys]
        is_highest = [key.is_of_one_replica for key in page.keys]
        for step in page.steps:
            share = min(1.0, self._step_s / step.seconds)  # less than 1 if a clock that was set back sampled the step twice
            self._sampled_s.setdefault(step.time_s, []).append(step.seconds * share)
            for row in step.rows:
                total = sums[row.series].setdefault(step.time_s, _Sum())
                if is_highest[row.series]:
                    total.value = max(total.value, row.total / row.seconds)
                    total.maximum = max(total.maximum, row.maximum)
                    continue
                total.value += row.total / row.seconds if is_bound[row.series] else row.total * share
                total.maximum += row.maximum
                add_histogram(total.latency, row.latency or {})

    def series(self, metrics: Sequence[str]) -> list[Series]:
        """Return the series of `metrics` that have a point, by name and then in the order of `metrics`."""
        found = []
        for scope, name in sorted({key[:2] for key in self._sums}):
            for metric in metrics:
                key = Key(scope, name, metric)
                sums = self._sums.get(key._replace(metric=stored_metric(metric)), {})
                if points := [self._point(key, time_s, sums[time_s]) for time_s in sorted(sums)]:
                    found.append(Series(scope, name, metric, UNITS[scope][metric], points))
        return found

    def _point(self, key: Key, time_s: int, total: _Sum) -> Point:
        sampled_s = self._sampled_s[time_s]
        if key.metric in QUANTILES:
            mean = quantile_s(total.latency, QUANTILES[key.metric])
            return Point(time_s, mean, quantile_s(total.latency, 1.0), len(sampled_s), max(sampled_s))
        mean = total.value if key.is_bound_to_node or key.is_of_one_replica else total.value / max(sampled_s)
        return Point(time_s, mean, total.maximum, len(sampled_s), max(sampled_s))


def stored_metric(metric: str) -> str:
    """Return the metric of the stored series from which `metric` is computed."""
    return LATENCY if metric in QUANTILES else metric


def quantile_s(latency: Histogram, share: float) -> float:
    """Return the upper bound of the bucket that holds a quantile, which is at most 9 % above it."""
    return Traffic(latency=latency).quantile_s(share) or 0.0


def merge_samples(samples: Iterable[Sample]) -> dict[Key, float]:
    """Return the sum of the nodes' samples, with the quantiles of their latencies."""
    values: dict[Key, float] = {}
    latency: dict[str, Histogram] = {}
    for sample in samples:
        for key, value in sample.values.items():
            before = values.get(key, 0.0)
            values[key] = max(before, value) if key.is_of_one_replica else before + value
        for name, histogram in sample.latency.items():
            add_histogram(latency.setdefault(name, {}), histogram)
    for name, histogram in latency.items():
        shares = {metric: share for metric, share in QUANTILES.items() if metric not in NAMED_ONLY}
        values.update({Key("service", name, metric): quantile_s(histogram, share) for metric, share in shares.items()})
    return values


def merge_backlogs(samples: Iterable[Sample]) -> Backlogs:
    """Return the job queues of each Redis. Two nodes report the same Redis only just after its primary has moved."""
    return {redis: queues for sample in samples for redis, queues in sample.backlogs.items()}
