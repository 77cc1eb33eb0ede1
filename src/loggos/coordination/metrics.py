"""The counters of the coordination service, and their registration as metrics.

Counting is a single addition on the hot path; everything else is computed when the metrics are scraped. Names follow Prometheus's
conventions: the unit comes last, and a value that only grows is a counter.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Protocol

from loggos.node.metrics import BUCKETS, Histogram

if TYPE_CHECKING:
    from loggos.coordination.service import CoordinationService
    from loggos.coordination.zookeeper.server import ZooKeeperServer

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
        histogram = Histogram("loggos_request_latency_seconds", "From a request's arrival to its reply; 0 if answered at once")
        counts = self.latency_buckets
        histogram.counts = [*counts[: BUCKETS - 1], sum(counts[BUCKETS - 1 :])]
        histogram.counts[0] += self.latency_count - sum(counts)
        histogram.total, histogram.maximum = self.latency_total_s, self.latency_max_s
        return histogram

    def requests_by_kind(self) -> Mapping[str, float]:
        """Return the number of requests by the value of the label `kind`."""
        kinds = {name.removesuffix("s").removesuffix("_request"): float(count) for name, count in self.requests.items()}
        return {"write": float(self.writes), **kinds}


class MetricSink(Protocol):
    """A registry of metrics. It calls each `read` function when the metrics are scraped."""

    def gauge(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        """Register a gauge."""

    def counter(self, name: str, help_text: str, read: Callable[[], float]) -> None:
        """Register a counter."""

    def counters_by(self, label: str, name: str, help_text: str, read: Callable[[], Mapping[str, float]]) -> None:
        """Register a counter with one label. `read` returns the counts by label value."""

    def histogram(self, read: Callable[[], Histogram]) -> None:
        """Register a histogram."""


COUNTED: Final = (  # (field of Counters, metric name, help text)
    ("packets_received", "client_packets_received", "Requests and greetings from clients"),
    ("packets_sent", "client_packets_sent", "Replies, events and greetings to clients"),
    ("bytes_received", "client_received_bytes", "Bytes from clients"),
    ("bytes_sent", "client_sent_bytes", "Bytes to clients"),
    ("events_sent", "watch_events_sent", "Events of watches, to clients of this node"),
    ("connections_accepted", "client_connections_accepted", "Connections taken up"),
    ("connections_refused", "client_connections_refused", "Connections over a limit, closed at once"),
    ("connections_closed", "client_connections_closed", "Connections ended, by either side"),
    ("sessions_created", "sessions_created", "Sessions begun at this node"),
    ("sessions_resumed", "sessions_resumed", "Sessions that came back, or moved to this node"),
    ("sessions_refused", "sessions_refused", "Connect requests with an unknown session or a wrong password"),
    ("sessions_ended", "sessions_ended", "Sessions of the cell that were closed or expired"),
    ("bad_frames", "client_bad_frames", "Connections closed because of bytes that are no request"),
    ("authentications_failed", "authentications_failed", "Authentication requests refused"),
    ("overloads", "log_overloads", "Commands that the log did not take at the first try"),
    ("interruptions", "client_interruptions", "Times at which the outcome of what was proposed became unknown"),
)


def register(service: CoordinationService, metrics: MetricSink) -> None:
    """Register the metrics of the coordination service."""
    counters, machine = service.counters, service.machine
    for attribute, name, help_text in COUNTED:
        metrics.counter(name, help_text, lambda attribute=attribute: getattr(counters, attribute))  # type: ignore[misc]
    metrics.counters_by("kind", "requests", "Requests taken", counters.requests_by_kind)
    metrics.histogram(counters.latencies)
    metrics.counter(
        "expiries_proposed", "Sessions whose end this node proposed", lambda: service.session_tracker.expiries_proposed
    )
    metrics.counter("loop_stalls", "Times at which this process stood still for long", lambda: service.session_tracker.stalls)
    metrics.counter("clients_evicted", "Clients disconnected for what they held", lambda: service.budget.evictions)
    metrics.gauge("clients_held_back", "Clients not read from for what they hold", lambda: service.budget.throttled_count)
    metrics.gauge("clients_held_bytes", "Half requests, waiting requests, unread output", lambda: service.budget.total_bytes)
    metrics.gauge("clients", "Sessions with a connection to this node", lambda: len(service.clients))
    metrics.gauge("watches", "Watches of clients of this node", lambda: len(service.watches))
    metrics.gauge("znodes", "Znodes in the tree", lambda: len(machine.tree.nodes))
    metrics.gauge("sessions", "Sessions in the cell", lambda: len(machine.sessions))


def register_server(server: ZooKeeperServer, metrics: MetricSink) -> None:
    """Register the metrics of the ZooKeeper server."""
    metrics.gauge("client_connections", "Connections to this node, with a session or without", lambda: len(server.connections))
    metrics.gauge("requests_outstanding", "Requests taken and not answered yet", server.outstanding)
