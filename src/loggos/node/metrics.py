"""A node's counters, gauges and histograms. They are cheap to update, and are rendered as OpenMetrics only on request.

A histogram is an array of counts whose bucket bounds double, so an observation costs one bit_length and one addition. Names
follow Prometheus's conventions: the unit comes last, and counters end in `_total`. This module does not serve HTTP.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

BUCKETS: Final = 28  # upper bounds 1 us, 2 us, 4 us … about 134 s


class Histogram:
    """A histogram of durations in seconds. Its bucket bounds double, starting at one microsecond."""

    __slots__ = ("counts", "help", "maximum", "name", "total")

    def __init__(self, name: str, help_text: str) -> None:
        self.name, self.help = name, help_text
        self.counts = [0] * BUCKETS
        self.total = 0.0
        self.maximum = 0.0

    def observe(self, seconds: float) -> None:
        """Record one duration."""
        bucket = int(seconds * 1e6).bit_length()
        self.counts[bucket if bucket < BUCKETS else BUCKETS - 1] += 1
        self.total += seconds
        if seconds > self.maximum:
            self.maximum = seconds

    @property
    def count(self) -> int:
        """The number of observations."""
        return sum(self.counts)

    def quantile(self, q: float) -> float:
        """Return the upper bound, in seconds, of the bucket that holds the q-quantile, or 0 if there are no observations."""
        wanted = q * self.count
        seen = 0
        for bucket, count in enumerate(self.counts):
            seen += count
            if count and seen >= wanted:
                return min((1 << bucket) / 1e6, self.maximum)
        return 0.0


class Metric(msgspec.Struct, frozen=True, array_like=True):
    """One reading of a metric. `values` is keyed by the label's value, or by "". `counts` holds a histogram's buckets."""

    kind: str  # counter, gauge or histogram
    name: str
    help: str
    values: dict[str, float]
    label: str = ""
    counts: tuple[int, ...] = ()


class MetricSet:
    """The metrics of one service, read on demand. Their names begin with `loggos_` and `prefix`."""

    def __init__(self, prefix: str = "") -> None:
        self._prefix = f"loggos_{prefix}"
        self.counters: dict[str, int] = {}
        self._gauges: dict[str, tuple[str, Callable[[], float]]] = {}
        self._counters: dict[str, tuple[str, Callable[[], float]]] = {}
        self._counters_by: dict[str, tuple[str, str, Callable[[], Mapping[str, float]]]] = {}
        self._histograms: list[Callable[[], Histogram]] = []

    def count(self, name: str, by: int = 1) -> None:
        """Increment a counter, creating it on first use."""
        self.counters[name] = self.counters.get(name, 0) + by

    def gauge(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        """Register a gauge whose value `read` returns."""
        self._gauges[name] = (help_text, read)

    def counter(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        """Register a counter whose value `read` returns. `name` omits the `_total` suffix."""
        self._counters[name] = (help_text, read)

    def counters_by(self, label: str, name: str, help_text: str, read: Callable[[], Mapping[str, float]]) -> None:
        """Register a counter with one label. `read` returns a value for each value of the label."""
        self._counters_by[name] = (label, help_text, read)

    def histogram(self, read: Callable[[], Histogram]) -> None:
        """Register the histogram that `read` returns. Its name is used without the prefix."""
        self._histograms.append(read)

    def read(self) -> Iterator[Metric]:
        """Yield the current reading of every metric."""
        prefix = self._prefix
        for histogram in [read() for read in self._histograms]:
            yield Metric("histogram", histogram.name, histogram.help, {"": histogram.total}, counts=tuple(histogram.counts))
        for name in sorted(self.counters):
            yield Metric("counter", prefix + name, name.replace("_", " "), {"": self.counters[name]})
        for name in sorted(self._counters):
            help_text, read = self._counters[name]
            yield Metric("counter", prefix + name, help_text, {"": read()})
        for name in sorted(self._counters_by):
            label, help_text, read_all = self._counters_by[name]
            yield Metric("counter", prefix + name, help_text, dict(read_all()), label)
        for name in sorted(self._gauges):
            help_text, read = self._gauges[name]
            yield Metric("gauge", prefix + name, help_text, {"": read()})


class Metrics(MetricSet):
    """All metrics of one node. `child_metrics` returns those that its child processes have reported."""

    def __init__(self) -> None:
        super().__init__()
        self.loop_turn = Histogram("loggos_loop_turn_seconds", "Work done by the replica in one turn of the loop")
        self.fdatasync = Histogram("loggos_fdatasync_seconds", "One journal batch: write and fdatasync")
        self.histogram(lambda: self.loop_turn)
        self.histogram(lambda: self.fdatasync)
        self.child_metrics: Callable[[], Iterable[Metric]] = tuple

    def collect(self) -> Iterator[Any]:
        """Yield the metric families, as prometheus_client expects from a collector."""
        yield from map(_family, self.read())
        yield from map(_family, self.child_metrics())

    def render(self, *others: Any, as_text: bool = False) -> bytes:
        """Render these metrics and those of other collectors as OpenMetrics, or with `as_text` in Prometheus's text format."""
        from prometheus_client import CollectorRegistry, exposition
        from prometheus_client.openmetrics import exposition as openmetrics

        registry = CollectorRegistry(auto_describe=False)
        for collector in (self, *others):
            registry.register(collector)
        text: bytes = exposition.generate_latest(registry) if as_text else openmetrics.generate_latest(registry)
        return text


def _family(metric: Metric) -> Any:
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

    if metric.kind == "histogram":
        seen, buckets = 0, []
        for bucket, count in enumerate(metric.counts):
            seen += count
            bound = "+Inf" if bucket == BUCKETS - 1 else repr((1 << bucket) / 1e6)
            buckets.append((bound, float(seen)))
        return HistogramMetricFamily(metric.name, metric.help, buckets=buckets, sum_value=metric.values[""])
    kind = GaugeMetricFamily if metric.kind == "gauge" else CounterMetricFamily
    family = kind(metric.name, metric.help, labels=[metric.label] if metric.label else [])
    for value, read in metric.values.items():
        family.add_metric([value] if metric.label else [], read)
    return family
