"""The request counts and latencies of one connection, which the four-letter words and the admin commands report."""

from __future__ import annotations

from typing import Final

from loggos.base.interfaces import Clock
from loggos.coordination.counters import Counters
from loggos.coordination.zookeeper.codec import OP_CREATE_SESSION
from loggos.coordination.zookeeper.requests import CLASS_OF, OTHER

_NEVER_S: Final = float("inf")


class ConnectionStats:
    """The request counts and latencies of one ZooKeeper connection. Recording a request also updates the node-wide totals.

    Every request passes here, so it must stay cheap.
    """

    __slots__ = (
        "_clock",
        "_counters",
        "_connects",
        "_min_s",
        "last_opcode",
        "last_s",
        "last_xid",
        "max_s",
        "received",
        "total_s",
    )

    def __init__(self, clock: Clock, counters: Counters) -> None:
        self._clock = clock
        self._counters = counters
        self.received = self.last_opcode = self.last_xid = self._connects = 0
        self.last_s = self.total_s = self.max_s = 0.0
        self._min_s = _NEVER_S

    def record_connect(self) -> None:
        """Count a client's connect request as a received packet, but leave it out of the average request latency."""
        self.received += 1
        self._connects = 1
        self.last_opcode = OP_CREATE_SESSION
        self._counters.packets_received += 1

    def record_writes(self, count: int) -> None:
        """Count `count` write requests."""
        self.received += count
        counters = self._counters
        counters.writes += count
        counters.packets_received += count

    def record_request(self, opcode: int) -> None:
        """Count one request that is not a write."""
        self.received += 1
        counters = self._counters
        counters.packets_received += 1
        counters.requests[CLASS_OF.get(opcode, OTHER)] += 1

    def record_immediate_read(self, opcode: int, xid: int) -> None:
        """Count a single read that is answered immediately, including its zero latency, in one call."""
        self.last_opcode, self.last_xid = opcode, xid
        self.received += 1
        self._min_s = 0.0
        counters = self._counters
        counters.packets_received += 1
        counters.requests["reads"] += 1
        counters.latency_count += 1
        counters.latency_min_s = 0.0

    def record_latency(self, since_s: float, count: int) -> None:
        """Record the latency of `count` requests that arrived at `since_s` and are being answered."""
        seconds = self._clock.monotonic() - since_s
        self.last_s = seconds
        self.total_s += seconds * count
        if seconds > self.max_s:
            self.max_s = seconds
        if seconds < self._min_s:
            self._min_s = seconds
        self._counters.record_latency(seconds, count)

    def record_zero_latency(self) -> None:
        """Record a latency of 0 s for a request that was answered immediately, which saves reading the clock."""
        self._counters.latency_count += 1
        self._counters.latency_min_s = self._min_s = 0.0

    @property
    def min_s(self) -> float:
        """The lowest request latency on this connection in seconds, or 0 if no request has been answered."""
        return 0.0 if self._min_s == _NEVER_S else self._min_s

    def average_s(self, outstanding: int) -> float:
        """Return the mean latency in seconds of all but the `outstanding` unanswered requests.

        An immediate answer counts as 0 s.
        """
        return self.total_s / max(self.received - self._connects - outstanding, 1)
