"""Counters and histograms of a node, cheap enough for the hot path, rendered as OpenMetrics only when somebody asks.

A histogram is an array of counts with bounds that double, so observing is one bit_length and one addition. Names
follow Prometheus: a unit at the end, `_total` on counters. Knows nothing of HTTP.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

BUCKETS: Final = 28  # upper bounds 1 us, 2 us, 4 us … about 134 s


class Histogram:
    """Durations in seconds; buckets double from one microsecond."""

    __slots__ = ("counts", "help", "maximum", "name", "total")

    def __init__(self, name: str, help_text: str) -> None:
        self.name, self.help = name, help_text
        self.counts = [0] * BUCKETS
        self.total = 0.0
        self.maximum = 0.0

    def observe(self, seconds: float) -> None:
        bucket = int(seconds * 1e6).bit_length()
        self.counts[bucket if bucket < BUCKETS else BUCKETS - 1] += 1
        self.total += seconds
        if seconds > self.maximum:
            self.maximum = seconds

    @property
    def count(self) -> int:
        return sum(self.counts)

    def quantile(self, q: float) -> float:
        """The upper bound of the bucket that holds the q-quantile, in seconds; 0 when empty."""
        wanted = q * self.count
        seen = 0
        for bucket, count in enumerate(self.counts):
            seen += count
            if count and seen >= wanted:
                return min((1 << bucket) / 1e6, self.maximum)
        return 0.0


class Metric(msgspec.Struct, frozen=True, array_like=True):
    """One figure as it was read. `values`: by the label's value, if it has a label. `counts`: of a histogram, by bucket."""

    kind: str  # counter, gauge or histogram
    name: str
    help: str
    values: dict[str, float]
    label: str = ""
    counts: tuple[int, ...] = ()


class MetricSet:
    """Figures of one service, to be read when somebody asks. Their names begin with `loggos_` and `prefix`."""

    def __init__(self, prefix: str = "") -> None:
        self._prefix = f"loggos_{prefix}"
        self.counters: dict[str, int] = {}
        self._gauges: dict[str, tuple[str, Callable[[], float]]] = {}
        self._counters: dict[str, tuple[str, Callable[[], float]]] = {}
        self._counters_by: dict[str, tuple[str, str, Callable[[], Mapping[str, float]]]] = {}
        self._histograms: list[Callable[[], Histogram]] = []

    def count(self, name: str, by: int = 1) -> None:
        self.counters[name] = self.counters.get(name, 0) + by

    def gauge(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        self._gauges[name] = (help_text, read)

    def counter(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        """`name` without `_total`."""
        self._counters[name] = (help_text, read)

    def counters_by(self, label: str, name: str, help_text: str, read: Callable[[], Mapping[str, float]]) -> None:
        """One counter for each value of a label."""
        self._counters_by[name] = (label, help_text, read)

    def histogram(self, read: Callable[[], Histogram]) -> None:
        """It has its whole name."""
        self._histograms.append(read)

    def read(self) -> Iterator[Metric]:
        """All of them, now."""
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
    """All figures of one node. `further`: what its other processes have said."""

    def __init__(self) -> None:
        super().__init__()
        self.loop_turn = Histogram("loggos_loop_turn_seconds", "Work done by the replica in one turn of the loop")
        self.fdatasync = Histogram("loggos_fdatasync_seconds", "One journal batch: write and fdatasync")
        self.histogram(lambda: self.loop_turn)
        self.histogram(lambda: self.fdatasync)
        self.child_metrics: Callable[[], Iterable[Metric]] = tuple

    def collect(self) -> Iterator[Any]:
        """Metric families, as prometheus_client's registries want them of a collector."""
        yield from map(_family, self.read())
        yield from map(_family, self.child_metrics())

    def render(self, *others: Any, as_text: bool = False) -> bytes:
        """The OpenMetrics text exposition, or Prometheus' older one, with what other collectors have to say."""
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
