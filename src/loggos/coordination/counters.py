"""The counters of the coordination service. Counting is a single addition, because it is on the path of every request."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from loggos.node.metrics import BUCKETS, Histogram

REQUEST_CLASSES: Final = ("reads", "pings", "syncs", "auths", "watch_requests", "other_requests")


@dataclass(slots=True)
class Counters:
    """Counts since the start or the last reset, for srvr, mntr and /metrics. Latency is from a request's arrival to its reply."""

    packets_received: int = 0
    packets_sent: int = 0
    bytes_received: int = 0
    bytes_sent: int = 0
    writes: int = 0
    events_sent: int = 0
    connections_accepted: int = 0
    connections_refused: int = 0
    connections_closed: int = 0
    sessions_created: int = 0
    sessions_resumed: int = 0
    sessions_refused: int = 0
    sessions_ended: int = 0
    bad_frames: int = 0
    authentications_failed: int = 0
    overloads: int = 0
    interruptions: int = 0
    latency_count: int = 0
    latency_total_s: float = 0.0
    latency_min_s: float = 0.0
    latency_max_s: float = 0.0
    latency_buckets: list[int] = field(default_factory=lambda: [0] * 64)  # powers of two from 1 us; excludes immediate reads
    requests: dict[str, int] = field(default_factory=lambda: dict.fromkeys(REQUEST_CLASSES, 0))  # all but writes

    def record_latency(self, seconds: float, count: int) -> None:
        """Record `count` requests that took `seconds` each."""
        if not self.latency_count or seconds < self.latency_min_s:
            self.latency_min_s = seconds
        if seconds > self.latency_max_s:
            self.latency_max_s = seconds
        self.latency_count += count
        self.latency_total_s += seconds * count
        self.latency_buckets[int(seconds * 1e6).bit_length()] += count

    def reset(self) -> None:
        """Reset the packet counts, latencies and failed authentications, as ZooKeeper's srst does."""
        self.packets_received = self.packets_sent = self.authentications_failed = self.latency_count = 0
        self.latency_total_s = self.latency_min_s = self.latency_max_s = 0.0
        self.latency_buckets = [0] * len(self.latency_buckets)

    def latencies(self) -> Histogram:
        """Return the latency histogram of all requests. A read that was answered immediately counts as 0 s."""
        histogram = Histogram()
        counts = self.latency_buckets
        histogram.counts = [*counts[: BUCKETS - 1], sum(counts[BUCKETS - 1 :])]
        histogram.counts[0] += self.latency_count - sum(counts)
        histogram.total, histogram.maximum = self.latency_total_s, self.latency_max_s
        return histogram

    def requests_by_kind(self) -> Mapping[str, float]:
        """Return the number of client requests by kind (write, read, ping and so on), for the Prometheus label `kind`."""
        kinds = {name.removesuffix("s").removesuffix("_request"): float(count) for name, count in self.requests.items()}
        return {"write": float(self.writes), **kinds}
