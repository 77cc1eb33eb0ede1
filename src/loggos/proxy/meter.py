"""Counts a service's requests, and those of them that miss its objective."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from math import ceil, inf, log2
from typing import Final

from loggos.protocols.service_watch import BUCKETS_PER_DOUBLING, DELAYED_S, HANGING_S, NAMED_STATUSES, Traffic

PATIENCE_S: Final = 0.5  # without a latency, a client that leaves later has given up
CANCEL_S: Final = 0.1  # a client that leaves earlier has changed its mind, and has not waited for a response


class Meter:
    """Counts the requests of one service. A request that succeeds within `good_s` needs only `began` and `ended`."""

    __slots__ = (
        "_abandoned", "_bound_s", "_busy_s", "_counted_s", "_errors", "_hanging", "_latency", "_requests", "_slow", "_statuses",
        "good_s", "in_flight", "left", "has_queue", "refused", "_delayed", "_queued", "_queued_s",
    )  # fmt: skip

    def __init__(self) -> None:
        self.in_flight = 0
        self._requests = 0
        self._errors = 0
        self._slow = 0
        self._abandoned = 0
        self.left = 0
        self._hanging = 0
        self._busy_s = 0.0  # the sum of all end times minus the sum of all start times
        self._counted_s = 0.0  # when the hanging requests were last counted
        self._latency: defaultdict[int, int] = defaultdict(int)
        self._statuses: defaultdict[int, int] = defaultdict(int)
        self.has_queue = False
        self.refused = 0
        self._delayed = 0
        self._queued = 0
        self._queued_s = 0.0  # as `_busy_s`, for the queue
        self.set_bound(0)

    def set_bound(self, latency_ms: int) -> None:
        """Set the objective's latency, or 0 if it has none."""
        self._bound_s = latency_ms / 1000 or inf
        self.good_s = min(self._bound_s, CANCEL_S)

    def began(self, now_s: float) -> None:
        """Count a request as in flight."""
        self.in_flight += 1
        self._busy_s -= now_s

    def ended(self, now_s: float, latency_s: float) -> None:
        """Count a request as finished."""
        self.in_flight -= 1
        self._busy_s += now_s
        self._requests += 1
        self._latency[ceil(BUCKETS_PER_DOUBLING * log2(latency_s * 1e6 + 1))] += 1

    def queued(self, now_s: float) -> None:
        """Count a request as waiting in the queue."""
        self._queued += 1
        self._queued_s -= now_s

    def dequeued(self, now_s: float, wait_s: float) -> None:
        """Count a request that has left the queue, in whatever way."""
        self._queued -= 1
        self._queued_s += now_s
        self._delayed += wait_s >= DELAYED_S

    def failed(self, status: int) -> None:
        """Count a finished request as an error."""
        self._errors += 1
        if status in NAMED_STATUSES:
            self._statuses[status] += 1

    def waited(self, wait_s: float, *, is_answered: bool) -> None:
        """Count a finished request that was no error by how long its client waited for a response to begin."""
        if is_answered:
            self._slow += wait_s > self._bound_s
        elif wait_s > (PATIENCE_S if self._bound_s == inf else self._bound_s):
            self._abandoned += 1
        else:
            self.left += wait_s > CANCEL_S

    def count_hanging(self, now_s: float, waits_s: Iterable[float]) -> None:
        """Count the waiting requests that have begun to hang since the previous call, so that they need no timers."""
        limit_s = HANGING_S if self._bound_s == inf else max(HANGING_S, self._bound_s)
        self._hanging += sum(0 <= wait_s - limit_s < now_s - self._counted_s for wait_s in waits_s)
        self._counted_s = now_s

    def traffic(self, now_s: float) -> Traffic:
        """Return the counts, in which requests in flight have been busy until `now_s`."""
        return Traffic(
            self._requests,
            self._errors,
            max(round((self._busy_s + self.in_flight * now_s) * 1e6), 0),
            dict(self._latency),
            statuses=dict(self._statuses),
            slow=self._slow,
            abandoned=self._abandoned,
            left=self.left,
            hanging=self._hanging,
            is_timed=self._bound_s != inf,
            has_queue=self.has_queue,
            arrived=self._requests + self.in_flight,
            refused=self.refused,
            delayed=self._delayed,
            queued_us=max(round((self._queued_s + self._queued * now_s) * 1e6), 0),
        )
